"""Schedules of a moving shard that lost or doubled batches in a model, each by its name, with real bridges."""

from __future__ import annotations

from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import encode_table, following
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_TABLES, batch_topic, hello_topic
from edgewater.protocol.wire import Kind, encode_marker, message_header
from stream_jobs.bridge.log_writer import BridgeLog
from tests.kit.moves_world import PARTITIONS, MovesWorld

NAME = "device-0"
SHARD = shard_of(NAME)


class Story:
    """A world without chance: one device, two bridges, moved by hand."""

    def __init__(self) -> None:
        self.world = MovesWorld(0, bridges=2, devices=1)
        self.device = self.world.devices[0]
        self.old = self.world.log.tables()[0].partitions[SHARD]
        self.new = (self.old + 1) % PARTITIONS

    def table(self, partition: int) -> int:
        """The shard shall be in `partition` from now on; the table's number."""
        last = self.world.log.tables()[-1]
        wanted = list(last.partitions)
        wanted[SHARD] = partition
        self.world.log.append(LOG_TABLES, 0, None, encode_table(following(last, wanted)))
        return last.number + 1

    def side(self, index: int) -> BridgeLog:
        """A bridge's side to the log."""
        bridge = self.world.bridges[index]
        assert bridge is not None
        return bridge._bridge_log

    def go(self, *bridges: int, rounds: int = 12, device: bool = True) -> None:
        """Only these bridges run, everything they append lands, and the device talks to them."""
        world = self.world
        world.paused = {0, 1} - set(bridges)
        for _ in range(rounds):
            world.clock.advance(0.15)
            if device and (self.device.trimmed < self.device.accepted or not self.device._nonce):
                world.to_bridges.append((hello_topic(NAME), self.device.connect()))
            while world.to_bridges:
                world._mqtt_to_bridges()
            for index in bridges:
                world.turn(index)
                producer = world.producers[index]
                while producer is not None and producer.waiting:
                    producer.land(world.random, "ok")
                world.turn(index)
            while world.to_devices:
                world._mqtt_to_devices()
            while device and (message := self.device.send(window=8)) is not None:
                world.to_bridges.append((batch_topic(NAME), message))
            world.check_now()

    def markers(self, partition: int) -> list[Kind]:
        """The markers in a partition, those that are void too."""
        values = [record.value for record in self.world.log.all_records.get((LOG_BATCHES, partition), [])]
        return [Kind(value[4]) for value in values if value[4] in (Kind.OUT, Kind.IN)]

    def dedup(self, partition: int) -> PartitionDedup:
        """What the log's records say."""
        self.world.check_now()
        return self.world._oracle[partition]

    def lands(self) -> None:
        """The lake reads all that there is."""
        self.world.workers[0].take_up(list(range(PARTITIONS)))
        while self.world.workers[0].step(self.world.random):
            pass

    def ends_well(self) -> None:
        """Everything lands once, in order."""
        self.world.settle()
        self.world.check_end()
        self.world.close()


def test_a_shard_moves_and_its_device_goes_on() -> None:
    """OUT, IN with the acknowledged seq, then the next seq in the new partition."""
    story = Story()
    story.device.accepted = 3
    story.go(0)
    assert story.device.trimmed == 3
    story.table(story.new)
    story.go(0)
    story.device.accepted = 5
    story.go(0)
    assert (story.markers(story.old), story.markers(story.new)) == ([Kind.OUT], [Kind.IN])
    assert story.dedup(story.new).acknowledged(NAME, story.device.epoch) == 5
    assert story.dedup(story.old).acknowledged(NAME, story.device.epoch) == 3
    story.ends_well()


def test_a_paused_bridge_wakes_after_its_shard_moved_and_the_gap_is_deleted() -> None:
    """A bridge with the old table appends behind a deleted OUT: it publishes nothing and loads its checkpoint again."""
    story = Story()
    story.go(0, 1, device=False)
    story.table(story.new)
    story.go(1, device=False)
    # The rest of the partition is deduplicated, checkpointed and deleted while bridge 0 sleeps with its old table.
    story.side(1).checkpoint(story.world.clock.monotonic_s(), all_changed=True)
    story.go(1, device=False, rounds=3)
    story.lands()
    end = story.world.log.offsets(LOG_BATCHES, story.old)[1]
    story.world.log.start[LOG_BATCHES, story.old] = end
    bridge = story.world.bridges[0]
    assert bridge is not None
    assert bridge._bridge_log.table_number == 1
    story.device.accepted = 1
    bridge.receive(hello_topic(NAME), story.device.connect())
    bridge._work()
    bridge.receive(batch_topic(NAME), story.device.message(1))
    producer = story.world.producers[0]
    assert producer is not None
    assert [request.partition for request in producer.waiting] == [story.old]
    producer.land(story.world.random, "ok")
    story.world.to_devices.clear()
    bridge._work()
    bridge._flush()
    assert bridge._tally.reloads == 1
    assert story.world.to_devices == []
    story.world.check_now()
    story.ends_well()


def test_a_batch_is_sent_again_after_the_move() -> None:
    """Its acknowledged seq was lost on the way; in the new partition it is a duplicate, since IN brought the
    acknowledged seq."""
    story = Story()
    story.device.accepted = 2
    story.go(0)
    story.table(story.new)
    story.go(0)
    bridge = story.world.bridges[0]
    assert bridge is not None
    before = bridge._tally.duplicates
    bridge.receive(batch_topic(NAME), story.device.message(2))
    assert bridge._tally.duplicates == before + 1
    # Also when somebody appends it all the same.
    story.world.log.append(LOG_BATCHES, story.new, b"", story.device.message(2))
    story.go(0)
    story.ends_well()


def test_an_early_bird_writes_before_in() -> None:
    """Somebody who learned the new table first appends to the new partition before IN: void, and sent again later."""
    story = Story()
    story.device.accepted = 1
    story.go(0)
    story.table(story.new)
    story.world.log.append(LOG_BATCHES, story.new, b"", story.device.message(2))
    assert story.dedup(story.new).acknowledged(NAME, story.device.epoch) == 0
    story.device.accepted = 2
    story.go(0)
    assert story.dedup(story.new).acknowledged(NAME, story.device.epoch) == 2
    story.ends_well()


def test_a_marker_twice() -> None:
    """A repeated IN sets no acknowledged seq back, and a late OUT does not void a shard that came back."""
    story = Story()
    story.device.accepted = 1
    story.go(0)
    number = story.table(story.new)
    story.go(0)
    out_offset = story.dedup(story.old).out_offset(SHARD)
    story.device.accepted = 3
    story.go(0)
    again = encode_marker(
        Kind.IN, shard=SHARD, table_number=number, out_partition=story.old, out_offset=out_offset,
        state=story.dedup(story.old).shard_state(SHARD),
    )  # fmt: skip
    story.world.log.append(LOG_BATCHES, story.new, None, again)
    assert story.dedup(story.new).acknowledged(NAME, story.device.epoch) == 3
    story.table(story.old)
    story.go(0)
    story.world.log.append(LOG_BATCHES, story.old, None, encode_marker(Kind.OUT, shard=SHARD, table_number=number))
    assert story.dedup(story.old).owns(NAME)
    story.device.accepted = 4
    story.go(0)
    assert story.dedup(story.old).acknowledged(NAME, story.device.epoch) == 4
    story.ends_well()


def test_two_bridges_move_it_at_once() -> None:
    """Both write both markers; one of each counts."""
    story = Story()
    story.device.accepted = 1
    story.go(0, 1)
    story.table(story.new)
    for index in (0, 1):
        story.world.clock.advance(0.2)
        story.world.turn(index)
    assert [len(p.waiting) for p in story.world.producers if p is not None] == [1, 1]
    story.go(0, 1)
    assert story.markers(story.old) == [Kind.OUT, Kind.OUT]
    assert story.dedup(story.new).owns(NAME)
    story.ends_well()


def test_a_mover_dies_between_out_and_in() -> None:
    """The next bridge finds OUT and state in the old partition's dedup state, also behind its checkpoint, and goes
    on."""
    story = Story()
    story.device.accepted = 2
    story.go(0)
    number = story.table(story.new)
    story.world.clock.advance(0.2)
    story.world.turn(0)
    producer = story.world.producers[0]
    assert producer is not None
    assert message_header(producer.waiting[0].value).kind is Kind.OUT
    producer.land(story.world.random, "ok")
    story.world.kill(0)
    assert not story.dedup(story.old).owns(NAME)
    assert not story.dedup(story.new).owns(NAME)
    story.go(1, device=False)
    assert story.dedup(story.new).table_number(SHARD) == number
    assert story.dedup(story.new).acknowledged(NAME, story.device.epoch) == 2
    story.ends_well()


def test_a_checkpoint_has_out() -> None:
    """A bridge that starts from a checkpoint behind OUT knows that the shard is gone, and where OUT was."""
    story = Story()
    story.device.accepted = 2
    story.go(0)
    story.table(story.new)
    story.go(0)
    story.side(0).checkpoint(story.world.clock.monotonic_s(), all_changed=True)
    story.go(0, rounds=3)
    story.lands()
    story.world.kill(0)
    end = story.world.log.offsets(LOG_BATCHES, story.old)[1]
    story.world.log.start[LOG_BATCHES, story.old] = end
    story.go(1, device=False)
    dedup = story.side(1)._dedups[story.old]
    assert not dedup.owns(NAME)
    assert dedup.out_offset(SHARD) == story.dedup(story.old).out_offset(SHARD) >= 0
    story.ends_well()


def test_a_log_rewound_by_power_loss_gets_its_out_again() -> None:
    """The old partition lost OUT, the new one has IN: OUT is written again, and the worker that waits at IN goes on."""
    story = Story()
    story.device.accepted = 2
    story.go(0)
    story.table(story.new)
    story.go(0)
    story.device.accepted = 3
    story.go(0)
    for index in (0, 1):
        story.world.kill(index)
    records = story.world.log.all_records[LOG_BATCHES, story.old]
    out = story.dedup(story.old).out_offset(SHARD)
    del records[out:]
    for number in range(PARTITIONS):
        story.world.log.all_records.pop(("edgewater.checkpoints", number), None)
    story.world._oracle[story.old] = PartitionDedup(story.old, story.world.log.tables()[0].partitions)
    story.world._states[story.old] = [story.world._oracle[story.old].to_bytes()]
    story.world._checked.clear()
    story.go(1, device=False)
    assert story.markers(story.old) == [Kind.OUT]
    assert not story.dedup(story.old).owns(NAME)
    story.ends_well()


def test_a_log_rewound_behind_a_move_is_read_again_by_the_worker() -> None:
    """Both partitions and the tables are as before the move; the lake knows it. Nothing is written twice, all goes
    on."""
    story = Story()
    story.device.accepted = 2
    story.go(0)
    kept = {key: list(records) for key, records in story.world.log.all_records.items()}
    story.table(story.new)
    story.go(0)
    story.device.accepted = 4
    story.go(0)
    story.lands()
    assert [seq for _, _, seq, _ in story.world.lake.landed] == [1, 2, 3, 4]
    for index in (0, 1):
        story.world.kill(index)
    log, table = story.world.log, story.world.log.tables()[0].partitions
    log.all_records.clear()
    log.all_records.update(kept)
    for number in range(PARTITIONS):
        log.all_records.pop((LOG_CHECKPOINTS, number), None)
        story.world._oracle[number] = PartitionDedup(number, table)
        story.world._states[number] = [story.world._oracle[number].to_bytes()]
    story.world._checked.clear()
    story.world.log_may_be_rewound = True
    story.lands()
    # The device trimmed what the log has lost; it says so, goes on, and is moved once more.
    story.device.accepted = 6
    story.go(1)
    story.table(story.new)
    story.go(1)
    story.device.accepted = 8
    story.go(1)
    story.lands()
    assert [(seq, kind) for _, _, seq, kind in story.world.lake.landed] == [(n, Kind.BATCH) for n in range(1, 9)]
    story.world.close()


def test_devices_are_told_when_in_is_folded() -> None:
    """Without a hello: those refused in between need not wait for their stall time to learn how far they are."""
    story = Story()
    story.device.accepted = 2
    story.go(0)
    bridge = story.world.bridges[0]
    assert bridge is not None
    before = bridge._tally.acknowledgements
    story.table(story.new)
    story.go(0, device=False)
    assert bridge._tally.acknowledgements > before
    story.ends_well()


def test_a_hello_between_out_and_in_is_answered_after_in() -> None:
    """No partition accepts the shard then, so nobody knows its acknowledged seq; the hello waits."""
    story = Story()
    story.device.accepted = 2
    story.go(0)
    story.table(story.new)
    story.world.clock.advance(0.2)
    bridge, producer = story.world.bridges[0], story.world.producers[0]
    assert bridge is not None
    assert producer is not None
    story.world.turn(0)
    producer.land(story.world.random, "ok")
    bridge._work()
    assert not story.side(0)._dedups[story.old].owns(NAME)
    bridge.receive(hello_topic(NAME), story.device.connect())
    story.world.to_devices.clear()
    bridge._work()
    bridge._flush()
    assert story.world.to_devices == []
    assert len(bridge._hellos) == 1
    bridge.receive(batch_topic(NAME), story.device.message(2))
    assert bridge._tally.void == 1
    producer.land(story.world.random, "ok")
    bridge._work()
    bridge._flush()
    assert not len(bridge._hellos)
    assert len(story.world.to_devices) == 1
    story.ends_well()

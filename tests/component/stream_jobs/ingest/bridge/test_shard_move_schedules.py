"""Replay, with real bridges, the shard-move schedules that lost or duplicated batches in a model."""

from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import encode_table, next_shard_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_TABLES, batch_topic, hello_topic
from edgewater.protocol.wire import Kind, encode_marker, parse_message_header
from stream_jobs.ingest.bridge.log_writer import BridgeLogWriter
from tests.support.fakes.shard_move_harness import PARTITIONS, ShardMoveHarness

NAME = "device-0"
SHARD = shard_of(NAME)


class MoveScenario:
    """A deterministic harness with one device and two bridges, which the test advances by hand."""

    def __init__(self) -> None:
        self.harness = ShardMoveHarness(0, bridges=2, devices=1)
        self.device = self.harness.devices[0]
        self.old = self.harness.log.tables()[0].partitions[SHARD]
        self.new = (self.old + 1) % PARTITIONS

    def table(self, partition: int) -> int:
        """Write a table that assigns the shard to `partition`, and return the table's number."""
        last = self.harness.log.tables()[-1]
        wanted = list(last.partitions)
        wanted[SHARD] = partition
        self.harness.log.append(LOG_TABLES, 0, None, encode_table(next_shard_table(last, wanted)))
        return last.number + 1

    def side(self, index: int) -> BridgeLogWriter:
        """Return a bridge's log writer."""
        bridge = self.harness.bridges[index]
        assert bridge is not None
        return bridge._bridge_log

    def go(self, *bridges: int, rounds: int = 12, device: bool = True) -> None:
        """Run only these bridges, completing all their appends and letting the device talk to them."""
        harness = self.harness
        harness.paused = {0, 1} - set(bridges)
        for _ in range(rounds):
            harness.clock.advance(0.15)
            if device:
                harness.send_hellos()
            harness.deliver_to_bridges()
            for index in bridges:
                harness.turn(index)
                producer = harness.producers[index]
                if producer is not None:
                    producer.complete_all(harness.random)
                harness.turn(index)
            harness.deliver_to_devices()
            if device:
                harness.send_batches()
            harness.check_now()

    def markers(self, partition: int) -> list[Kind]:
        """Return the markers in a partition, including fenced ones."""
        values = [record.value for record in self.harness.log.part(LOG_BATCHES, partition).records]
        return [Kind(value[4]) for value in values if value[4] in (Kind.OUT, Kind.IN)]

    def dedup(self, partition: int) -> PartitionDedup:
        """Return the deduplication state that follows from the partition's records."""
        self.harness.check_now()
        return self.harness.log.deduplicate(partition)

    def ends_well(self) -> None:
        """Assert that every batch reaches the lake once and in order."""
        self.harness.settle()
        self.harness.check_end()
        self.harness.close()


def test_device_continues_in_the_new_partition_after_a_move() -> None:
    scenario = MoveScenario()
    scenario.device.accepted = 3
    scenario.go(0)
    assert scenario.device.trimmed == 3
    scenario.table(scenario.new)
    scenario.go(0)
    scenario.device.accepted = 5
    scenario.go(0)
    assert (scenario.markers(scenario.old), scenario.markers(scenario.new)) == ([Kind.OUT], [Kind.IN])
    assert scenario.dedup(scenario.new).acknowledged(NAME, scenario.device.epoch) == 5
    assert scenario.dedup(scenario.old).acknowledged(NAME, scenario.device.epoch) == 3
    scenario.ends_well()


def test_paused_bridge_restores_its_state_after_the_out_marker_was_deleted() -> None:
    scenario = MoveScenario()
    scenario.go(0, 1, device=False)
    scenario.table(scenario.new)
    scenario.go(1, device=False)
    # The rest of the partition is deduplicated, checkpointed and deleted while bridge 0 sleeps with its old table.
    scenario.side(1).write_due_checkpoints(scenario.harness.clock.monotonic_s(), all_changed=True)
    scenario.go(1, device=False, rounds=3)
    scenario.harness.run_worker()
    end = scenario.harness.log.part(LOG_BATCHES, scenario.old).synced
    scenario.harness.log.delete_before(LOG_BATCHES, scenario.old, end)
    bridge = scenario.harness.bridges[0]
    assert bridge is not None
    assert bridge._bridge_log.table_number == 1
    scenario.device.accepted = 1
    bridge.receive([(hello_topic(NAME), scenario.device.connect())])
    bridge._process_results()
    bridge.receive([(batch_topic(NAME), scenario.device.message(1))])
    producer = scenario.harness.producers[0]
    assert producer is not None
    assert [request.partition for request in producer.waiting] == [scenario.old]
    producer.complete_next(scenario.harness.random)
    scenario.harness.to_devices.clear()
    bridge._process_results()
    bridge._flush()
    assert bridge._counters.reloads == 1
    assert scenario.harness.to_devices == []
    scenario.harness.check_now()
    scenario.ends_well()


def test_batch_resent_after_a_move_is_a_duplicate() -> None:
    """The IN marker carries the acknowledged seq to the new partition."""
    scenario = MoveScenario()
    scenario.device.accepted = 2
    scenario.go(0)
    scenario.table(scenario.new)
    scenario.go(0)
    bridge = scenario.harness.bridges[0]
    assert bridge is not None
    before = bridge._counters.duplicates
    bridge.receive([(batch_topic(NAME), scenario.device.message(2))])
    assert bridge._counters.duplicates == before + 1
    # It is a duplicate even if a bridge appends it anyway.
    scenario.harness.log.append(LOG_BATCHES, scenario.new, b"", scenario.device.message(2))
    scenario.go(0)
    scenario.ends_well()


def test_batch_appended_before_the_in_marker_is_fenced_and_resent() -> None:
    scenario = MoveScenario()
    scenario.device.accepted = 1
    scenario.go(0)
    scenario.table(scenario.new)
    scenario.harness.log.append(LOG_BATCHES, scenario.new, b"", scenario.device.message(2))
    assert scenario.dedup(scenario.new).acknowledged(NAME, scenario.device.epoch) == 0
    scenario.device.accepted = 2
    scenario.go(0)
    assert scenario.dedup(scenario.new).acknowledged(NAME, scenario.device.epoch) == 2
    scenario.ends_well()


def test_repeated_in_and_late_out_markers_are_fenced() -> None:
    scenario = MoveScenario()
    scenario.device.accepted = 1
    scenario.go(0)
    number = scenario.table(scenario.new)
    scenario.go(0)
    out_offset = scenario.dedup(scenario.old).out_offset(SHARD)
    scenario.device.accepted = 3
    scenario.go(0)
    again = encode_marker(
        Kind.IN, shard=SHARD, table_number=number, out_partition=scenario.old, out_offset=out_offset,
        state=scenario.dedup(scenario.old).shard_state(SHARD),
    )  # fmt: skip
    scenario.harness.log.append(LOG_BATCHES, scenario.new, None, again)
    assert scenario.dedup(scenario.new).acknowledged(NAME, scenario.device.epoch) == 3
    scenario.table(scenario.old)
    scenario.go(0)
    scenario.harness.log.append(
        LOG_BATCHES, scenario.old, None, encode_marker(Kind.OUT, shard=SHARD, table_number=number)
    )
    assert scenario.dedup(scenario.old).owns(NAME)
    scenario.device.accepted = 4
    scenario.go(0)
    assert scenario.dedup(scenario.old).acknowledged(NAME, scenario.device.epoch) == 4
    scenario.ends_well()


def test_only_one_of_each_marker_counts_when_two_bridges_move_a_shard() -> None:
    scenario = MoveScenario()
    scenario.device.accepted = 1
    scenario.go(0, 1)
    scenario.table(scenario.new)
    for index in (0, 1):
        scenario.harness.clock.advance(0.2)
        scenario.harness.turn(index)
    producers = filter(None, scenario.harness.producers)
    assert [[request.topic for request in producer.waiting].count(LOG_BATCHES) for producer in producers] == [1, 1]
    scenario.go(0, 1)
    assert scenario.markers(scenario.old) == [Kind.OUT, Kind.OUT]
    assert scenario.dedup(scenario.new).owns(NAME)
    scenario.ends_well()


def test_next_bridge_finishes_a_move_interrupted_between_out_and_in() -> None:
    scenario = MoveScenario()
    scenario.device.accepted = 2
    scenario.go(0)
    number = scenario.table(scenario.new)
    scenario.harness.clock.advance(0.2)
    scenario.harness.turn(0)
    producer = scenario.harness.producers[0]
    assert producer is not None
    assert parse_message_header(producer.waiting[0].value).kind is Kind.OUT
    producer.complete_next(scenario.harness.random)
    scenario.harness.kill(0)
    assert not scenario.dedup(scenario.old).owns(NAME)
    assert not scenario.dedup(scenario.new).owns(NAME)
    scenario.go(1, device=False)
    assert scenario.dedup(scenario.new).table_number(SHARD) == number
    assert scenario.dedup(scenario.new).acknowledged(NAME, scenario.device.epoch) == 2
    scenario.ends_well()


def test_checkpoint_preserves_the_out_marker() -> None:
    scenario = MoveScenario()
    scenario.device.accepted = 2
    scenario.go(0)
    scenario.table(scenario.new)
    scenario.go(0)
    scenario.side(0).write_due_checkpoints(scenario.harness.clock.monotonic_s(), all_changed=True)
    scenario.go(0, rounds=3)
    scenario.harness.run_worker()
    scenario.harness.kill(0)
    end = scenario.harness.log.part(LOG_BATCHES, scenario.old).synced
    scenario.harness.log.delete_before(LOG_BATCHES, scenario.old, end)
    scenario.go(1, device=False)
    dedup = scenario.side(1)._dedups[scenario.old]
    assert not dedup.owns(NAME)
    assert dedup.out_offset(SHARD) == scenario.dedup(scenario.old).out_offset(SHARD) >= 0
    scenario.ends_well()


def test_out_marker_lost_by_truncation_is_written_again() -> None:
    scenario = MoveScenario()
    scenario.device.accepted = 2
    scenario.go(0)
    scenario.table(scenario.new)
    scenario.go(0)
    scenario.device.accepted = 3
    scenario.go(0)
    for index in (0, 1):
        scenario.harness.kill(index)
    scenario.harness.truncate(scenario.old, scenario.dedup(scenario.old).out_offset(SHARD))
    for number in range(PARTITIONS):
        scenario.harness.log.parts.pop((LOG_CHECKPOINTS, number), None)
    scenario.go(1, device=False)
    assert scenario.markers(scenario.old) == [Kind.OUT]
    assert not scenario.dedup(scenario.old).owns(NAME)
    scenario.ends_well()


def test_worker_writes_nothing_twice_after_truncation_undoes_a_move() -> None:
    scenario = MoveScenario()
    scenario.device.accepted = 2
    scenario.go(0)
    ends = [scenario.harness.log.part(LOG_BATCHES, number).synced for number in range(PARTITIONS)]
    scenario.table(scenario.new)
    scenario.go(0)
    scenario.device.accepted = 4
    scenario.go(0)
    scenario.harness.run_worker()
    assert [seq for _, _, seq, _ in scenario.harness.written] == [1, 2, 3, 4]
    for index in (0, 1):
        scenario.harness.kill(index)
    for number, end in enumerate(ends):
        scenario.harness.truncate(number, end)
        scenario.harness.log.parts.pop((LOG_CHECKPOINTS, number), None)
    scenario.harness.log.truncate(LOG_TABLES, 0, 1)
    scenario.harness.log_may_be_rewound = True
    scenario.harness.run_worker()
    # The device has deleted what the log lost. It reports that in a hello and continues, and the shard is moved again.
    scenario.device.accepted = 6
    scenario.go(1)
    scenario.table(scenario.new)
    scenario.go(1)
    scenario.device.accepted = 8
    scenario.go(1)
    scenario.harness.run_worker()
    assert [(seq, kind) for _, _, seq, kind in scenario.harness.written] == [(n, Kind.BATCH) for n in range(1, 9)]
    scenario.harness.close()


def test_devices_are_acknowledged_without_a_hello_once_in_is_applied() -> None:
    """Devices that were rejected during the move need not wait for their stall timers."""
    scenario = MoveScenario()
    scenario.device.accepted = 2
    scenario.go(0)
    bridge = scenario.harness.bridges[0]
    assert bridge is not None
    before = bridge._counters.acknowledgements
    scenario.table(scenario.new)
    scenario.go(0, device=False)
    assert bridge._counters.acknowledgements > before
    scenario.ends_well()


def test_hello_between_out_and_in_is_answered_after_in() -> None:
    scenario = MoveScenario()
    scenario.device.accepted = 2
    scenario.go(0)
    scenario.table(scenario.new)
    scenario.harness.clock.advance(0.2)
    bridge, producer = scenario.harness.bridges[0], scenario.harness.producers[0]
    assert bridge is not None
    assert producer is not None
    scenario.harness.turn(0)
    producer.complete_next(scenario.harness.random)
    bridge._process_results()
    assert not scenario.side(0)._dedups[scenario.old].owns(NAME)
    bridge.receive([(hello_topic(NAME), scenario.device.connect())])
    scenario.harness.to_devices.clear()
    bridge._process_results()
    bridge._flush()
    assert scenario.harness.to_devices == []
    assert len(bridge._hellos) == 1
    bridge.receive([(batch_topic(NAME), scenario.device.message(2))])
    assert bridge._counters.void == 1
    producer.complete_next(scenario.harness.random)
    bridge._process_results()
    bridge._flush()
    assert not len(bridge._hellos)
    assert len(scenario.harness.to_devices) == 1
    scenario.ends_well()

"""Test the mapping's log writer: numbering, order, failures, a recreated log and shard moves."""

import dataclasses
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.errors import RetryError, StopError
from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Kind, decode_header
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.writing.append_queue import EncodedRecord, LogEntry
from stream_jobs.ingest.mappings.writing.collector import BatchCollector, BatchNumbering
from stream_jobs.ingest.mappings.writing.log_writer import MappingLogWriter
from stream_jobs.ingest.mappings.writing.mapped_batch import MappedBatch, PendingMessage
from tests.support.fakes.mapping_log import MappingLog, at_once

MAPPING = parse_mappings(Path("m.toml"), '[[mappings]]\nname = "m"\npreset = "number"')[0]


class World:
    """A log writer connected to the fake log."""

    def __init__(self) -> None:
        self.log = MappingLog()
        self.clock = ManualClock()
        self.done: list[LogEntry] = []
        self.alarms: list[str] = []
        self.numbers = BatchNumbering(2, iter(range(1, 1000)).__next__)
        settings = MappingSettings(partitions=2)
        self.side = MappingLogWriter(
            settings, self.numbers, self.clock, self.done.append, self.alarms.append,
            connect=self.log.connect, connect_producer=self.log.connect_producer, submit=at_once,
        )  # fmt: skip
        self.turn()

    def turn(self) -> None:
        """Run one iteration as the service's loop would."""
        self.clock.advance(10)
        self.side.tick(self.clock.monotonic_s())
        self.side.send()
        self.side.process_results()
        # Acknowledged appends are completed by the next poll of the shard tables.
        self.side.send()
        self.side.process_results()

    def put(self, device: str) -> None:
        """Queue a batch with one row."""
        collector = BatchCollector(5000)
        collector.add(MAPPING, DecodedItem(device, 1, False, {"x": 1.0}, (), 10), PendingMessage())
        for batch in collector.take_batches(everything=True):
            self.side.put(batch)


@pytest.fixture
def world() -> Iterator[World]:
    """A connected log writer."""
    made = World()
    yield made
    made.side.close()


def test_batches_are_numbered_per_device_and_done_when_durable(world: World) -> None:
    for device in ("a", "b", "a"):
        world.put(device)
    world.turn()
    assert world.done == []
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1), ("a", 2), ("b", 1)]
    assert (len(world.done), world.side.bytes, world.side.pending_count) == (3, 0, 0)


@pytest.mark.parametrize("stored", [False, True])
def test_failed_append_requeues_all_pending_entries_in_order(world: World, stored: bool) -> None:
    for _ in range(3):
        world.put("a")
    world.turn()
    world.log.answer(1, at=1)
    world.log.producer.fail_next(RetryError("no answer"), stored=stored)
    world.turn()
    assert world.done == []
    world.turn()
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1), ("a", 2), ("a", 3)]
    assert [entry.seq for entry in world.done if isinstance(entry, MappedBatch)] == [1, 2, 3]


def test_entries_wait_while_the_log_is_down(world: World) -> None:
    world.put("a")
    world.turn()
    world.log.down = True
    world.log.producer.fail_next(RetryError("gone"))
    world.turn()
    world.put("a")
    world.turn()
    assert world.side.pending_count == 2
    assert world.side.bytes > 0
    world.log.down = False
    world.turn()
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1), ("a", 2)]


def test_reconnects_back_off_while_the_log_is_down(world: World) -> None:
    world.log.down = True
    world.side.disconnect()
    tries, now_s = world.log.tries, world.clock.monotonic_s()
    for _ in range(5):
        world.side.tick(now_s)
    assert world.log.tries == tries + 1
    world.turn()
    assert world.log.tries == tries + 2


@pytest.mark.parametrize("how", ["made anew", "shorter"])
def test_log_that_lost_records_causes_new_sessions_and_an_alert(world: World, how: str) -> None:
    """Otherwise deduplication would wait forever for seqs that the old log had acknowledged."""
    world.put("a")
    world.turn()
    world.log.answer()
    world.turn()
    world.put("a")
    world.turn()
    world.log.producer.fail_next(RetryError("gone"))
    world.log.lose_batches()
    if how == "made anew":
        world.log.topic_id = "two"
    world.turn()
    world.turn()
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1)]
    assert len(world.alarms) == 1


def test_stop_error_of_an_append_is_raised_in_the_loop(world: World) -> None:
    world.put("a")
    world.turn()
    world.log.producer.fail_next(StopError("not allowed"))
    with pytest.raises(StopError, match="not allowed"):
        world.turn()


def test_idle_sessions_beyond_the_limit_are_closed_oldest_first(world: World) -> None:
    for device in ("a", "b", "c"):
        world.put(device)
    world.turn()
    assert world.numbers.close_idle_sessions() == []
    world.log.answer()
    world.turn()
    ((device, value),) = world.numbers.close_idle_sessions()
    header, _ = decode_header(value)
    assert (device, header.kind, header.seq_last) == ("a", Kind.CLOSE, 1)
    world.side.put(EncodedRecord(device, "", value, None))
    world.put("a")
    world.turn()
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1), ("a", 1), ("b", 1), ("c", 1)]
    assert [name for name, _ in world.numbers.close_idle_sessions(everything=True)] == ["b", "c", "a"]
    assert len(world.numbers) == 0


def test_dead_letter_is_partitioned_by_topic_and_ignored_by_deduplication(world: World) -> None:
    world.side.put(EncodedRecord("", "zigbee2mqtt/x", b"\x96 letter", None))
    world.turn()
    world.log.answer()
    world.turn()
    assert len(world.done) == 1
    assert world.log.deduplicated() == []


def test_topic_that_exists_with_fewer_partitions_than_the_setting_gets_every_dead_letter(world: World) -> None:
    world.side._settings = dataclasses.replace(world.side._settings, partitions=64)
    for number in range(20):
        world.side.put(EncodedRecord("", f"plant/{number}", b"\x96 letter", None))
    world.turn()
    assert set(world.log.list_waiting_partitions()) == {0, 1}


def test_batch_goes_to_the_partition_of_its_device(world: World) -> None:
    world.put("kitchen")
    world.turn()
    assert world.log.producer.waiting[0].partition == first_table(2).partitions[shard_of("kitchen")]


SHARD = shard_of("kitchen")
HOME = first_table(2).partitions[SHARD]


def test_appends_wait_for_the_in_marker_and_continue_in_the_new_partition(world: World) -> None:
    world.put("kitchen")
    world.turn()
    world.log.answer()
    world.turn()
    world.log.move(SHARD)
    world.turn()
    for device in ("kitchen", "kitchen", "a"):
        world.put(device)
    world.turn()
    assert world.log.list_waiting_partitions() == [first_table(2).partitions[shard_of("a")]]
    world.log.mark_out(SHARD)
    world.turn()
    world.log.answer()
    world.log.mark_in(SHARD)
    world.turn()
    assert world.log.list_waiting_partitions() == [1 - HOME, 1 - HOME]
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1), ("kitchen", 1), ("kitchen", 2), ("kitchen", 3)]
    assert (len(world.done), world.side.pending_count, world.side.moves) == (4, 0, 1)


@pytest.mark.parametrize("before_out", [True, False])
def test_append_that_races_a_move_is_done_only_once_the_new_partition_has_it(world: World, before_out: bool) -> None:
    """Before OUT, the IN marker covers the append. After OUT, it is fenced and must be repeated."""
    world.put("kitchen")
    world.turn()
    world.log.move(SHARD)
    if before_out:
        world.log.answer()
    world.log.mark_out(SHARD)
    if not before_out:
        world.log.answer()
    world.turn()
    assert world.done == [], "the old partition's answer proves nothing"
    world.log.mark_in(SHARD)
    world.turn()
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("kitchen", 1)]
    assert len(world.done) == 1


def test_shard_returning_to_its_first_partition_is_awaited_again(world: World) -> None:
    for _ in range(2):
        world.log.move(SHARD)
    world.turn()
    world.put("kitchen")
    world.turn()
    assert world.log.producer.waiting == []
    world.log.mark_out(SHARD, table_number=2)
    world.log.mark_in(SHARD, table_number=2)
    world.turn()
    assert world.log.producer.waiting == []
    world.log.mark_out(SHARD)
    world.log.mark_in(SHARD)
    world.turn()
    assert world.log.list_waiting_partitions() == [HOME]
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("kitchen", 1)]


def test_new_process_finds_the_in_marker_before_its_first_append() -> None:
    made = World()
    made.log.move(SHARD)
    made.log.mark_out(SHARD)
    made.log.mark_in(SHARD)
    made.side.disconnect()
    made.turn()
    made.put("kitchen")
    made.turn()
    made.turn()
    assert made.log.list_waiting_partitions() == [1 - HOME]
    made.side.close()


def test_consecutive_offsets_need_no_poll_of_the_shard_tables(world: World) -> None:
    world.put("a")
    world.turn()
    world.log.answer()
    world.turn()
    world.put("a")
    world.side.send()
    world.log.answer()
    world.side.process_results()
    assert len(world.done) == 2
    world.log.append(LOG_BATCHES, first_table(2).partitions[shard_of("a")], None, b"of a bridge")
    world.put("a")
    world.side.send()
    world.log.answer()
    world.side.process_results()
    assert len(world.done) == 2
    world.turn()
    assert len(world.done) == 3


def test_stuck_shard_move_raises_one_alert(world: World) -> None:
    world.log.move(SHARD)
    world.turn()
    world.put("kitchen")
    for _ in range(20):
        world.turn()
    assert len(world.alarms) == 1
    assert f"shard {SHARD} is to move to partition {1 - HOME}" in world.alarms[0]


@pytest.mark.parametrize("number", range(30))
def test_random_moves_and_failures_neither_lose_nor_duplicate_batches(seed: int, number: int) -> None:
    generator = random.Random(seed + number)
    made = World()
    put, steps = 0, ["move", "out", "in"]
    for _ in range(120):
        kind = generator.choice(["put", "put", "answer", "turn", "turn", "fail", "step", "other"])
        if kind == "put":
            put += 1
            made.put("kitchen")
        elif kind == "answer":
            made.log.answer(generator.randint(1, 3))
        elif kind == "fail" and made.log.producer.waiting and generator.random() < 0.2:
            made.log.producer.fail_next(RetryError("no answer"), stored=generator.random() < 0.5)
        elif kind == "other":
            made.log.append(LOG_BATCHES, generator.randrange(2), None, b"of a bridge")
        elif kind == "step":
            step = steps.pop(0)
            steps.append(step)
            {"move": made.log.move, "out": made.log.mark_out, "in": made.log.mark_in}[step](SHARD)
        else:
            made.turn()
    while steps[0] != "move":
        step = steps.pop(0)
        steps.append(step)
        {"out": made.log.mark_out, "in": made.log.mark_in}[step](SHARD)
    for _ in range(6):
        made.turn()
        made.log.answer()
    made.turn()
    assert made.log.deduplicated() == [("kitchen", seq) for seq in range(1, put + 1)]
    assert len(made.done) == put
    made.side.close()

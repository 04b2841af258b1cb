"""Appends of the mapping: numbers, order, failures, a log that was made anew."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from pathlib import Path

import pytest

from edgewater.errors import EdgewaterError, RetryError, StopError
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.shard_tables import Table, first_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_TABLES
from edgewater.protocol.wire import Kind, decode_header, encode_marker
from edgewater.system.clock import ManualClock
from stream_jobs.checkpoints.restore import header_of
from stream_jobs.kafka_client import Done, LogRecord
from stream_jobs.mappings.collector import Batch, Collector, Numbers
from stream_jobs.mappings.config import read_mappings
from stream_jobs.mappings.decode import Item
from stream_jobs.mappings.log_writer import Entry, Letter, LogWriter
from stream_jobs.mappings.pubacks import Taken
from stream_jobs.mappings.settings import MappingSettings

MAPPING = read_mappings(Path("m.toml"), '[[mappings]]\nname = "m"\npreset = "number"')[0]


class FakeLog:
    """A log of 2 partitions in memory, client and producer at once; answers are given by hand."""

    def __init__(self) -> None:
        self.records: list[tuple[int, bytes]] = []
        self.waiting: list[tuple[int, bytes, Done]] = []
        self.topic = "one"
        self.tables: list[Table] = []
        self.down = False
        self.tries = 0

    def connect(self, _settings: object) -> FakeLog:
        """Client or producer."""
        self.tries += 1
        if self.down:
            raise RetryError("the log is down")
        return self

    def ensure_topics(self, partitions: int) -> None:
        """They are there."""

    def ensure_tables(self, partitions: int, producer: object) -> tuple[Table, Table]:
        """Table 1, where there is none."""
        self.tables = self.tables or [first_table(2)]
        return self.tables[0], self.tables[-1]

    def all_tables(self) -> list[Table]:
        """As written by the test."""
        return list(self.tables)

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        """Of batches; there are no checkpoints."""
        assert topic == LOG_BATCHES or start == end
        values = [value for found, value in self.records if found == partition]
        yield from (LogRecord(offset, 1, None, values[offset]) for offset in range(start, end))

    def topic_id(self, topic: str) -> str:
        """As set by the test."""
        return self.topic

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        """From 0 to the end."""
        if topic == LOG_TABLES:
            return 0, len(self.tables)
        if topic == LOG_CHECKPOINTS:
            return 0, 0
        return 0, sum(1 for found, _ in self.records if found == partition)

    def append(self, topic: str, partition: int, key: bytes | None, value: bytes, done: Done) -> None:
        """Waits for `answer` or `fail`."""
        self.waiting.append((partition, bytes(value), done))

    def append_now(self, topic: str, partition: int, key: bytes | None, value: bytes) -> int:
        """Not needed: there is a table."""
        raise AssertionError

    def answer(self, count: int = 1000, at: int = 0) -> None:
        """The next appends succeed."""
        for _ in range(min(count, len(self.waiting) - at)):
            partition, value, done = self.waiting.pop(at)
            self.records.append((partition, value))
            done(self.offsets(LOG_BATCHES, partition)[1] - 1, 1, None)

    def fail(self, error: Exception, *, stored: bool = False) -> None:
        """The next append fails, though it may be in the log."""
        partition, value, done = self.waiting.pop(0)
        if stored:
            self.records.append((partition, value))
        done(-1, -1, error)

    def close(self, timeout_s: float = 0.0) -> None:
        """Appends under way fail, as kafka-python's do."""
        waiting, self.waiting = self.waiting, []
        for _, _, done in waiting:
            done(-1, -1, RetryError("closed"))

    def move(self, shard: int) -> None:
        """The table that moves a shard to the other partition; markers follow by `mark_out` and `mark_in`."""
        owners = list(self.tables[-1].partitions)
        owners[shard] = 1 - owners[shard]
        self.tables.append(Table(1, len(self.tables) + 1, tuple(owners)))

    def mark_out(self, shard: int) -> None:
        """The marker in the partition that gives the shard up by the last table."""
        old = self.tables[-2].partitions[shard]
        self.records.append((old, encode_marker(Kind.OUT, shard=shard, table_number=len(self.tables))))

    def mark_in(self, shard: int) -> None:
        """The marker in the partition that gets it, with the state at OUT."""
        old, new = (table.partitions[shard] for table in self.tables[-2:])
        dedup = PartitionDedup(old, self.tables[0].partitions)
        out = 0
        for offset, value in enumerate(value for at, value in self.records if at == old):
            header, body = header_of(value)
            if dedup.apply(offset, 1, header, bytes(body)).outcome is Outcome.MOVED:
                out = offset
        marker = encode_marker(
            Kind.IN, shard=shard, table_number=len(self.tables), out_offset=out,
            state=dedup.shard_state(shard),
        )  # fmt: skip
        self.records.append((new, marker))

    def deduplicated(self) -> list[tuple[str, int]]:
        """(device, seq) that the dedup state accepts, over both partitions."""
        found = []
        for partition in range(2):
            dedup = PartitionDedup(partition, first_table(2).partitions)
            values = [value for at, value in self.records if at == partition]
            for offset, value in enumerate(values):
                header, body = header_of(value)
                if dedup.apply(offset, 1, header, bytes(body)).outcome is Outcome.ACCEPTED and header is not None:
                    found.append((header.device, header.seq_first))
        return sorted(found)


def at_once(function: Callable[..., object], *arguments: object) -> Future[object]:
    """Instead of a thread."""
    future: Future[object] = Future()
    try:
        future.set_result(function(*arguments))
    except EdgewaterError as error:
        future.set_exception(error)
    return future


class World:
    """A log side over the fake log."""

    def __init__(self) -> None:
        self.log = FakeLog()
        self.clock = ManualClock()
        self.done: list[Entry] = []
        self.alarms: list[str] = []
        self.numbers = Numbers(2, iter(range(1, 1000)).__next__)
        settings = MappingSettings(partitions=2)
        self.side = LogWriter(
            settings, self.numbers, self.clock, self.done.append, self.alarms.append,
            connect=self.log.connect, connect_producer=self.log.connect, submit=at_once,
        )  # fmt: skip
        self.turn()

    def turn(self) -> None:
        """As the service's loop."""
        self.clock.advance(10)
        self.side.tick(self.clock.monotonic_s())
        self.side.send()
        self.side.settle()
        # What was answered is done with the look that follows.
        self.side.send()
        self.side.settle()

    def put(self, device: str) -> None:
        """One batch of one row."""
        collector = Collector(5000)
        collector.add(MAPPING, Item(device, 1, False, {"x": 1.0}, (), 10), Taken(1, 0))
        for batch in collector.take(everything=True):
            self.side.put(batch)


@pytest.fixture
def world() -> Iterator[World]:
    """Connected."""
    made = World()
    yield made
    made.side.close()


def test_batches_are_numbered_for_each_device_and_done_when_the_log_has_them(world: World) -> None:
    """1, 2, 3 ... over each device, and the dedup state accepts all."""
    for device in ("a", "b", "a"):
        world.put(device)
    world.turn()
    assert world.done == []
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1), ("a", 2), ("b", 1)]
    assert (len(world.done), world.side.bytes, world.side.entries) == (3, 0, 0)


@pytest.mark.parametrize("stored", [False, True])
def test_after_a_failed_append_everything_not_done_is_appended_again_in_order(world: World, stored: bool) -> None:
    """Also what the log took behind the failed one, which the dedup state passed over; nothing is written twice."""
    for _ in range(3):
        world.put("a")
    world.turn()
    world.log.answer(1, at=1)
    world.log.fail(RetryError("no answer"), stored=stored)
    world.turn()
    assert world.done == []
    world.turn()
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1), ("a", 2), ("a", 3)]
    assert [entry.seq for entry in world.done if isinstance(entry, Batch)] == [1, 2, 3]


def test_while_the_log_is_down_entries_wait(world: World) -> None:
    """They are counted, and go out when it is back."""
    world.put("a")
    world.turn()
    world.log.down = True
    world.log.fail(RetryError("gone"))
    world.turn()
    world.put("a")
    world.turn()
    assert world.side.entries == 2
    assert world.side.bytes > 0
    world.log.down = False
    world.turn()
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1), ("a", 2)]


def test_a_log_that_is_down_is_asked_now_and_then(world: World) -> None:
    """Not at each turn, of which there may be thousands in a second."""
    world.log.down = True
    world.side.disconnect()
    tries, now_s = world.log.tries, world.clock.monotonic_s()
    for _ in range(5):
        world.side.tick(now_s)
    assert world.log.tries == tries + 1
    world.turn()
    assert world.log.tries == tries + 2


@pytest.mark.parametrize("how", ["made anew", "shorter"])
def test_a_log_that_forgot_records_gets_new_epochs(world: World, how: str) -> None:
    """Otherwise the dedup state would wait for ever for seqs that were acknowledged by the old log; an alarm says
    it."""
    world.put("a")
    world.turn()
    world.log.answer()
    world.turn()
    world.put("a")
    world.turn()
    world.log.fail(RetryError("gone"))
    world.log.records.clear()
    if how == "made anew":
        world.log.topic = "two"
    world.turn()
    world.turn()
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1)]
    assert len(world.alarms) == 1


def test_an_error_that_needs_a_person_ends_the_process(world: World) -> None:
    """It is raised where the loop runs."""
    world.put("a")
    world.turn()
    world.log.fail(StopError("not allowed"))
    with pytest.raises(StopError, match="not allowed"):
        world.turn()


def test_silent_devices_are_closed_when_there_are_too_many(world: World) -> None:
    """The longest silent first, never one with something under way; one that comes back gets a new epoch."""
    for device in ("a", "b", "c"):
        world.put(device)
    world.turn()
    assert world.numbers.closed() == []
    world.log.answer()
    world.turn()
    ((device, value),) = world.numbers.closed()
    header, _ = decode_header(value)
    assert (device, header.kind, header.seq_last) == ("a", Kind.CLOSE, 1)
    world.side.put(Letter(device, "", value, None))
    world.put("a")
    world.turn()
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1), ("a", 1), ("b", 1), ("c", 1)]
    assert [name for name, _ in world.numbers.closed(everything=True)] == ["b", "c", "a"]
    assert len(world.numbers) == 0


def test_a_dead_letter_goes_to_a_partition_by_its_topic_and_folds_to_nothing(world: World) -> None:
    """It has no header; the worker makes it a row of `dead_letters`."""
    world.side.put(Letter("", "zigbee2mqtt/x", b"\x96 letter", None))
    world.turn()
    world.log.answer()
    world.turn()
    assert len(world.done) == 1
    assert world.log.deduplicated() == []


def test_a_batch_goes_to_the_partition_of_its_device(world: World) -> None:
    """The shard table says which."""
    world.put("kitchen")
    world.turn()
    assert world.log.waiting[0][0] == first_table(2).partitions[shard_of("kitchen")]


SHARD = shard_of("kitchen")
HOME = first_table(2).partitions[SHARD]


def test_a_moved_shard_is_waited_for_and_gone_on_with(world: World) -> None:
    """Nothing is appended between table and IN; then the same seqs go to the new partition, each deduplicated once."""
    world.put("kitchen")
    world.turn()
    world.log.answer()
    world.turn()
    world.log.move(SHARD)
    world.turn()
    for device in ("kitchen", "kitchen", "a"):
        world.put(device)
    world.turn()
    assert [partition for partition, _, _ in world.log.waiting] == [first_table(2).partitions[shard_of("a")]]
    world.log.mark_out(SHARD)
    world.turn()
    world.log.answer()
    world.log.mark_in(SHARD)
    world.turn()
    assert [partition for partition, _, _ in world.log.waiting] == [1 - HOME, 1 - HOME]
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("a", 1), ("kitchen", 1), ("kitchen", 2), ("kitchen", 3)]
    assert (len(world.done), world.side.entries, world.side.moves) == (4, 0, 1)


@pytest.mark.parametrize("before_out", [True, False])
def test_an_append_that_races_the_move_is_not_done_before_the_new_partition_has_it(
    world: World, before_out: bool
) -> None:
    """Answered by the old partition, before OUT (then IN covers it) or after (then it is void): it lands once."""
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


def test_back_again_is_a_new_place(world: World) -> None:
    """A shard that comes back to its first partition is waited for like any other."""
    for _ in range(2):
        world.log.move(SHARD)
    world.turn()
    world.put("kitchen")
    world.turn()
    assert world.log.waiting == []
    tables, world.log.tables = world.log.tables, world.log.tables[:2]
    world.log.mark_out(SHARD)
    world.log.mark_in(SHARD)
    world.log.tables = tables
    world.turn()
    assert world.log.waiting == []
    world.log.mark_out(SHARD)
    world.log.mark_in(SHARD)
    world.turn()
    assert [partition for partition, _, _ in world.log.waiting] == [HOME]
    world.log.answer()
    world.turn()
    assert world.log.deduplicated() == [("kitchen", 1)]


def test_a_process_that_starts_later_knows_where_the_shard_is() -> None:
    """It looks for the IN marker before its first append."""
    made = World()
    made.log.move(SHARD)
    made.log.mark_out(SHARD)
    made.log.mark_in(SHARD)
    made.side.disconnect()
    made.turn()
    made.put("kitchen")
    made.turn()
    made.turn()
    assert [partition for partition, _, _ in made.log.waiting] == [1 - HOME]
    made.side.close()


def test_an_append_next_to_what_is_known_needs_no_look(world: World) -> None:
    """Where nobody else appends, no table is read for an answer; where somebody did, one look covers all answers."""
    world.put("a")
    world.turn()
    world.log.answer()
    world.turn()
    world.put("a")
    world.side.send()
    world.log.answer()
    world.side.settle()
    assert len(world.done) == 2
    world.log.records.append((first_table(2).partitions[shard_of("a")], b"of a bridge"))
    world.put("a")
    world.side.send()
    world.log.answer()
    world.side.settle()
    assert len(world.done) == 2
    world.turn()
    assert len(world.done) == 3


def test_a_shard_that_does_not_arrive_is_an_alarm_once(world: World) -> None:
    """It names shard and partition, and what to do."""
    world.log.move(SHARD)
    world.turn()
    world.put("kitchen")
    for _ in range(20):
        world.turn()
    assert len(world.alarms) == 1
    assert f"shard {SHARD} is to move to partition {1 - HOME}" in world.alarms[0]


@pytest.mark.parametrize("number", range(30))
def test_moves_at_random_moments_lose_and_double_nothing(seed: int, number: int) -> None:
    """Batches, answers, failures and the three steps of moves in any order: each batch is deduplicated once, in
    order."""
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
        elif kind == "fail" and made.log.waiting and generator.random() < 0.2:
            made.log.fail(RetryError("no answer"), stored=generator.random() < 0.5)
        elif kind == "other":
            made.log.records.append((generator.randrange(2), b"of a bridge"))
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

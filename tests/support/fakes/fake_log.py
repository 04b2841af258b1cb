"""An in-memory Kafka log, with fakes of `LogClient` and `LogProducer`. It uses none of the embedded server's storage.

Appended records become durable at the next sync. Only then is acks=all answered and can consumers read them. `Rules`
can disable either guarantee. The real server has its own power loss, crash and conformance tests.

`restart` keeps everything appended, `lose_power` keeps at least what was synced, and `truncate` loses synced records
too. Records that retention deletes stay in memory for the checks, but clients cannot read them.
"""

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal

from edgewater.errors import RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, decode_valid_tables, encode_table, first_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.system.clock import ManualClock
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.kafka.client import AppendCallback, KeyedValue, LogChangedError, LogRecord, RunCallback


class Rules:
    """The log's durability guarantees. The simulation disables them to test its own checks."""

    synced_before_acknowledged = True
    synced_before_served = True


@dataclass
class Partition:
    """One partition. A record's index in `records` is its offset."""

    records: list[LogRecord] = field(default_factory=list)
    start: int = 0
    """The offset of the first record that has not been deleted."""
    synced: int = 0
    """The offset after the last durable record."""


@dataclass
class AppendRequest:
    """An append that is in flight."""

    topic: str
    partition: int
    key: bytes | None
    value: bytes
    done: AppendCallback | None
    headers: Sequence[tuple[str, bytes]] = ()
    offset: int = -1
    """The record's offset, or -1 if it has not reached the log yet."""
    time_ms: int = -1

    def fail(self, reason: str) -> None:
        """Report a RetryError to the caller, if it is still waiting."""
        if self.done is not None:
            self.done(-1, -1, RetryError(reason))


@dataclass
class _RunAnswer:
    """The arguments for the callback of a run."""

    done: RunCallback
    start: int
    end: int
    offset: int
    time_ms: int
    error: Exception | None

    def is_continued_by(self, later: _RunAnswer) -> bool:
        next_offset = self.offset + self.end - self.start if self.offset >= 0 else -1
        is_adjacent = later.done is self.done and later.start == self.end and later.offset == next_offset
        return is_adjacent and later.time_ms == self.time_ms and type(later.error) is type(self.error)


class FakeLog:
    """The log server and its disk. It starts with the first shard table for `partitions`."""

    def __init__(
        self,
        clock: ManualClock,
        partitions: int = 1,
        on_append: Callable[[str, int, int, bytes], None] = lambda *_: None,
    ) -> None:
        self.clock = clock
        self.partitions = partitions
        self.topic_id = "topic-1"
        self.parts: dict[tuple[str, int], Partition] = {}
        self.rules = Rules()
        self.starts = 1
        """How often the server has started. Every start breaks all connections."""
        self._on_append = on_append
        self.append(LOG_TABLES, 0, None, encode_table(first_table(partitions)))

    def part(self, topic: str, partition: int = 0) -> Partition:
        """Return a partition, creating it if necessary."""
        return self.parts.setdefault((topic, partition), Partition())

    def records(self, topic: str, partition: int = 0) -> list[LogRecord]:
        """Return the records of a partition that have not been deleted."""
        part = self.part(topic, partition)
        return part.records[part.start :]

    def append(self, topic: str, partition: int, key: bytes | None, value: bytes, *, synced: bool = True) -> LogRecord:
        """Append a record. If `synced`, it and all earlier records of the partition become durable."""
        part = self.part(topic, partition)
        record = LogRecord(len(part.records), self.clock.time_us() // 1000, key, value)
        part.records.append(record)
        self._on_append(topic, partition, record.offset, value)
        if synced:
            part.synced = len(part.records)
        return record

    def sync(self, topic: str, partition: int) -> None:
        """Make all records of a partition durable."""
        part = self.part(topic, partition)
        part.synced = len(part.records)

    def high_watermark(self, part: Partition) -> int:
        """Return the offset after the last record that consumers can read."""
        return part.synced if self.rules.synced_before_served else len(part.records)

    def tables(self) -> list[ShardTable]:
        """Return the shard tables that are durable and valid."""
        part = self.part(LOG_TABLES)
        return decode_valid_tables(record.value for record in part.records[: part.synced])

    def deduplicate(self, partition: int = 0, until: int | None = None) -> PartitionDedup:
        """Return the deduplication state after a partition's records before offset `until`, including deleted ones."""
        dedup = PartitionDedup(partition, self.tables()[0].partitions)
        for record in self.part(LOG_BATCHES, partition).records[:until]:
            header, body = try_decode_header(record.value)
            dedup.apply(record.offset, record.append_time_ms, header, bytes(body))
        return dedup

    def restart(self) -> None:
        """Kill the server and start it again. The page cache survives, so unsynced records are recovered."""
        self.starts += 1
        for part in self.parts.values():
            part.synced = len(part.records)

    def lose_power(self, rng: random.Random) -> int:
        """Cut each partition at a random point after its last durable record. Return the number of records lost."""
        self.starts += 1
        lost = 0
        for part in self.parts.values():
            end = part.synced + rng.randrange(len(part.records) - part.synced + 1)
            lost += len(part.records) - end
            del part.records[end:]
            part.synced = end
        return lost

    def truncate(self, topic: str, partition: int, offset: int) -> None:
        """Lose the records from `offset` on, even durable ones. No connection breaks."""
        part = self.part(topic, partition)
        part.synced = min(part.synced, offset)
        del part.records[offset:]

    def delete_before(self, topic: str, partition: int, offset: int) -> None:
        """Delete the records before `offset`, as Kafka's DeleteRecords does."""
        part = self.part(topic, partition)
        part.start = max(part.start, min(offset, part.synced))


class FakeLogClient:
    """A fake `LogClient`. A request raises RetryError if `fails()` returns True."""

    def __init__(self, log: FakeLog, fails: Callable[[], bool] = lambda: False) -> None:
        self.log = log
        self._fails = fails

    @property
    def connections(self) -> int:
        return self.log.starts

    def _check_reachable(self) -> None:
        if self._fails():
            raise RetryError("the log is out of reach")

    def ensure_topics(self, partitions: int) -> list[str]:
        self._check_reachable()
        return []

    def ensure_tables(self, partitions: int, producer: Any) -> tuple[ShardTable, ShardTable]:
        tables = self.all_tables()
        return tables[0], tables[-1]

    def all_tables(self) -> list[ShardTable]:
        self._check_reachable()
        return self.log.tables()

    def tables(self) -> tuple[ShardTable, ShardTable] | None:
        tables = self.all_tables()
        return tables[0], tables[-1]

    def write_table(self, table: ShardTable, producer: Any) -> bool:
        self._check_reachable()
        self.log.append(LOG_TABLES, 0, None, encode_table(table))
        return self.all_tables()[table.number - 1] == table

    def add_partitions(self, count: int) -> None:
        self._check_reachable()
        self.log.partitions = count

    def partition_count(self, topic: str) -> int:
        self._check_reachable()
        return self.log.partitions

    def topic_id(self, topic: str) -> str:
        self._check_reachable()
        return self.log.topic_id

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        self._check_reachable()
        part = self.log.part(topic, partition)
        return part.start, self.log.high_watermark(part)

    def end(self, topic: str, partition: int) -> int:
        return self.offsets(topic, partition)[1]

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        part = self.log.part(topic, partition)
        for offset in range(start, end):
            self._check_reachable()
            if offset < part.start:
                raise LogChangedError(f"{topic}/{partition} record {offset} is deleted")
            if offset >= self.log.high_watermark(part):
                return
            yield part.records[offset]

    def delete_records(self, topic: str, partition: int, before: int) -> None:
        self._check_reachable()
        self.log.delete_before(topic, partition, before)

    def close(self) -> None:
        pass


class FakeLogProducer:
    """A fake `LogProducer`. Appends stay in `waiting` until the test delivers or loses them.

    The appends of one partition reach the log in order, unless the test picks one with `complete`.
    """

    def __init__(self, log: FakeLog, on_close: Callable[[FakeLogProducer], None] = lambda _: None) -> None:
        self._log = log
        self._on_close = on_close
        self.waiting: list[AppendRequest] = []
        self.backlogged = False
        self._held_answers: list[_RunAnswer] | None = None

    @property
    def connections(self) -> int:
        return self._log.starts

    def append(
        self,
        topic: str,
        partition: int,
        key: bytes | None,
        value: bytes,
        done: AppendCallback,
        headers: Sequence[tuple[str, bytes]] = (),
    ) -> None:
        self.waiting.append(AppendRequest(topic, partition, key, bytes(value), done, headers))

    def append_run(self, topic: str, partition: int, records: Sequence[KeyedValue], done: RunCallback) -> None:
        for number, (key, value) in enumerate(records):
            self.append(topic, partition, key, bytes(value), partial(self._answer_record, done, number))

    def _answer_record(
        self, done: RunCallback, number: int, offset: int, time_ms: int, error: Exception | None
    ) -> None:
        answer = _RunAnswer(done, number, number + 1, offset, time_ms, error)
        if self._held_answers is None:
            done(number, number + 1, offset, time_ms, error)
        elif self._held_answers and self._held_answers[-1].is_continued_by(answer):
            self._held_answers[-1].end += 1
        else:
            self._held_answers.append(answer)

    @contextmanager
    def answering_together(self) -> Iterator[None]:
        """Give adjacent records of a run one result at the end of the block, as if they were in one Kafka batch."""
        answers: list[_RunAnswer] = []
        self._held_answers = answers
        try:
            yield
        finally:
            self._held_answers = None
        for answer in answers:
            answer.done(answer.start, answer.end, answer.offset, answer.time_ms, answer.error)

    def append_now(self, topic: str, partition: int, key: bytes | None, value: bytes) -> int:
        return self._log.append(topic, partition, key, bytes(value)).offset

    def set_backlogged(self, backlogged: bool) -> None:
        self.backlogged = backlogged

    def close(self, timeout_s: float = 0.0) -> None:
        """Fail the appends in flight. They may still reach the log."""
        for request in self.waiting:
            request.fail("closed")
        self.abandon()
        self._on_close(self)

    def abandon(self) -> None:
        """Drop the callbacks of the appends in flight, as when the process dies."""
        for request in self.waiting:
            request.done = None

    def land(self, count_max: int = 1000) -> None:
        """Deliver up to `count_max` appends to the log's page cache, without syncing them."""
        for request in self._list_undelivered()[:count_max]:
            record = self._log.append(request.topic, request.partition, request.key, request.value, synced=False)
            request.offset, request.time_ms = record.offset, record.append_time_ms
        if not self._log.rules.synced_before_acknowledged:
            self.answer("ok")

    def answer(self, how: Literal["ok", "none", "lost"]) -> None:
        """Answer the durable appends with their offsets ("ok"), without offsets ("none") or with an error ("lost")."""
        requests, self.waiting = self.waiting, []
        for request in requests:
            durable = request.offset < self._log.part(request.topic, request.partition).synced
            if request.offset < 0 or (self._log.rules.synced_before_acknowledged and not durable):
                self.waiting.append(request)
            elif request.done is not None:
                if how == "ok":
                    request.done(request.offset, request.time_ms, None)
                elif how == "none":
                    request.done(-1, -1, None)
                else:
                    request.fail("no answer in time")

    def complete_next(self, rng: random.Random | None = None) -> None:
        """Deliver, sync and answer the oldest append, or with `rng` the oldest append of a random partition."""
        self.complete(self._find_next(rng))

    def complete(self, request: AppendRequest) -> None:
        """Deliver, sync and answer one append. It may pass earlier ones, as it can in Kafka while they are retried."""
        self.waiting.remove(request)
        record = self._log.append(request.topic, request.partition, request.key, request.value)
        if request.done is not None:
            request.done(record.offset, record.append_time_ms, None)

    def fail_next(self, error: Exception, *, stored: bool = False) -> None:
        """Fail the oldest append. If `stored`, the log has its record and only the answer was lost."""
        request = self.waiting.pop(0)
        if stored:
            self._log.append(request.topic, request.partition, request.key, request.value)
        if request.done is not None:
            request.done(-1, -1, error)

    def complete_all(self, rng: random.Random | None = None) -> None:
        """Call `complete_next` until no append is in flight."""
        with self.answering_together():
            while self.waiting:
                self.complete_next(rng)

    def lose(self, rng: random.Random) -> None:
        """Fail the oldest undelivered append of a random partition. It never reaches the log."""
        if self._list_undelivered():
            request = self._find_next(rng)
            self.waiting.remove(request)
            request.fail("not delivered")

    def break_connection(self, rng: random.Random) -> None:
        """Fail the delivered appends and about half of the others. The rest are resent on the next connection."""
        resent = []
        for request in self.waiting:
            if request.offset >= 0 or rng.random() < 0.5:
                request.fail("the connection is broken")
            else:
                resent.append(request)
        self.waiting = resent

    def _list_undelivered(self) -> list[AppendRequest]:
        return [request for request in self.waiting if request.offset < 0]

    def _find_next(self, rng: random.Random | None) -> AppendRequest:
        undelivered = self._list_undelivered()
        chosen = rng.choice(undelivered) if rng else undelivered[0]
        return next(r for r in undelivered if (r.topic, r.partition) == (chosen.topic, chosen.partition))

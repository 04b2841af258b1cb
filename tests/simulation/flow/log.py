"""A fake Kafka log with topics, syncing, power loss and retention. It uses none of the embedded server's code.

Appended records become durable at the next sync. Only then is acks=all answered and can consumers read them. `Rules`
can disable either guarantee. The real server has its own power loss, crash and conformance tests.

`killed` keeps everything appended, `power_lost` keeps at least what was synced, and `set_back` loses synced records
too. Every record that was ever durable is remembered for the checks.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any

from edgewater.errors import RetryError
from edgewater.protocol.shard_tables import ShardTable, decode_valid_tables, encode_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.system.clock import ManualClock
from edgewater_server.log_server.maintenance import find_retention_cutoff
from edgewater_server.log_server.settings import LogSettings
from edgewater_server.log_server.topic_config import TopicConfig
from stream_jobs.kafka_client import AppendCallback, LogChangedError, LogRecord

__all__ = ["Client", "Log", "Part", "Producer", "Rules"]

SEGMENT_RECORDS = 4
_DEFAULTS = TopicConfig.from_configs({}, LogSettings())


class Rules:
    """What the log keeps to."""

    synced_before_acknowledged = True
    synced_before_served = True


@dataclass
class Part:
    """One partition: all records that there were and still count, the first kept, the end that is durable."""

    records: list[LogRecord] = field(default_factory=list)
    start: int = 0
    synced: int = 0
    expired: int = 0
    """Records that the user's limit deleted."""


@dataclass
class Request:
    """An append under way."""

    topic: str
    partition: int
    key: bytes | None
    value: bytes
    done: AppendCallback | None
    offset: int = -1
    """Where it is in the page cache; -1: not there yet."""
    time_ms: int = -1


@dataclass
class _Segment:
    """What `find_retention_cutoff` asks of a segment."""

    size: int
    next_offset: int
    max_timestamp: int


class Log:
    """The process and its disk."""

    def __init__(self, clock: ManualClock, partitions: int, note: Callable[..., None]) -> None:
        self.clock, self.partitions = clock, partitions
        self.topic_id = "topic-1"
        self.parts: dict[tuple[str, int], Part] = {}
        self.rules = Rules()
        self.starts = 1
        """How often its process was started: every connection is a new one then."""
        self._note = note

    def part(self, topic: str, partition: int) -> Part:
        """A partition, empty when nobody appended."""
        found = self.parts.get((topic, partition))
        if found is None:
            found = self.parts[topic, partition] = Part()
        return found

    def append(self, topic: str, partition: int, key: bytes | None, value: bytes, *, synced: bool = True) -> LogRecord:
        """At the end; with all before it durable when `synced`."""
        part = self.part(topic, partition)
        record = LogRecord(len(part.records), self.clock.time_us() // 1000, key, value)
        part.records.append(record)
        self._note("log has %s", topic, partition, record.offset, value)
        if synced:
            part.synced = len(part.records)
        return record

    def sync(self, topic: str, partition: int) -> None:
        """A round of group commit."""
        part = self.part(topic, partition)
        part.synced = len(part.records)

    def served(self, part: Part) -> int:
        """The offset up to which it is served."""
        return part.synced if self.rules.synced_before_served else len(part.records)

    def tables(self) -> list[ShardTable]:
        """All that count."""
        part = self.part(LOG_TABLES, 0)
        return decode_valid_tables(record.value for record in part.records[: part.synced])

    def killed(self) -> None:
        """kill -9 and a start: the page cache stays, and recovery takes what is there."""
        self.starts += 1
        for part in self.parts.values():
            part.synced = len(part.records)

    def power_lost(self, lot: random.Random) -> int:
        """What was not synced is gone, or some of it, cut anywhere; how many records."""
        self.starts += 1
        lost = 0
        for part in self.parts.values():
            kept = part.synced + lot.randrange(len(part.records) - part.synced + 1)
            lost += len(part.records) - kept
            del part.records[kept:]
            part.synced = kept
        return lost

    def set_back(self, topic: str, partition: int, offset: int) -> None:
        """A disk that lied: the partition ends where it once ended."""
        part = self.part(topic, partition)
        del part.records[offset:]
        part.synced = min(part.synced, offset)

    def delete_before(self, topic: str, partition: int, offset: int) -> None:
        """DeleteRecords."""
        part = self.part(topic, partition)
        part.start = max(part.start, min(offset, part.synced))

    def expire(self, partition: int, keep_bytes: int, upto: int) -> int:
        """What a user's `retention.bytes` deletes, by the product's own rule, but nothing from `upto` on; how many."""
        part = self.part(LOG_BATCHES, partition)
        segments = []
        for first in range(part.start, part.synced, SEGMENT_RECORDS):
            records = part.records[first : min(first + SEGMENT_RECORDS, part.synced)]
            size = sum(len(record.value) for record in records)
            segments.append(_Segment(size, records[-1].offset + 1, records[-1].append_time_ms))
        config = _retention(keep_bytes)
        now_ms = self.clock.time_us() // 1000
        below = min(upto, find_retention_cutoff(segments, config, synced_offset=part.synced, now_ms=now_ms))  # type: ignore[arg-type]
        gone = max(0, below - part.start)
        part.start += gone
        part.expired += gone
        return gone


def _retention(keep_bytes: int) -> TopicConfig:
    return replace(_DEFAULTS, retention_bytes=keep_bytes, retention_ms=-1)


class Client:
    """What `LogClient` does, for one process; `fails()` says whether a call cannot reach the log."""

    def __init__(self, log: Log, fails: Callable[[], bool]) -> None:
        self._log, self._fails = log, fails

    @property
    def connections(self) -> int:
        """New ones whenever the log was started."""
        return self._log.starts

    def _reach(self) -> None:
        if self._fails():
            raise RetryError("the log is out of reach")

    def ensure_topics(self, partitions: int) -> None:
        """They are there."""
        self._reach()

    def ensure_tables(self, partitions: int, producer: Any) -> tuple[ShardTable, ShardTable]:
        """They are there."""
        tables = self.all_tables()
        return tables[0], tables[-1]

    def all_tables(self) -> list[ShardTable]:
        """As `LogClient.all_tables`."""
        self._reach()
        return self._log.tables()

    def tables(self) -> tuple[ShardTable, ShardTable] | None:
        """As `LogClient.tables`."""
        tables = self.all_tables()
        return tables[0], tables[-1]

    def write_table(self, table: ShardTable, producer: Any) -> bool:
        """As `LogClient.write_table`."""
        self._reach()
        self._log.append(LOG_TABLES, 0, None, encode_table(table))
        return self.all_tables()[table.number - 1] == table

    def partition_count(self, topic: str) -> int:
        """As made."""
        self._reach()
        return self._log.partitions

    def topic_id(self, topic: str) -> str:
        """The topic is never made anew here."""
        self._reach()
        return self._log.topic_id

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        """Of durable records."""
        self._reach()
        part = self._log.part(topic, partition)
        return part.start, self._log.served(part)

    def end(self, topic: str, partition: int) -> int:
        """The offset after the last durable record."""
        return self.offsets(topic, partition)[1]

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        """As `LogClient.read`."""
        part = self._log.part(topic, partition)
        for offset in range(start, end):
            self._reach()
            if offset < part.start:
                raise LogChangedError(f"{topic}/{partition} record {offset} is deleted")
            if offset >= self._log.served(part):
                return
            yield part.records[offset]

    def delete_records(self, topic: str, partition: int, before: int) -> None:
        """As `LogClient.delete_records`."""
        self._reach()
        self._log.delete_before(topic, partition, before)

    def close(self) -> None:
        """Nothing."""


class Producer:
    """What `LogProducer` does: requests of a partition land in order, later; an answer may get lost, a request too."""

    def __init__(self, log: Log, closed: Callable[[Producer], None]) -> None:
        self._log, self._closed = log, closed
        self.waiting: list[Request] = []

    @property
    def connections(self) -> int:
        """New ones whenever the log was started."""
        return self._log.starts

    def append(self, topic: str, partition: int, key: bytes | None, value: bytes, done: AppendCallback) -> None:
        """Under way from now on."""
        self.waiting.append(Request(topic, partition, key, bytes(value), done))

    def append_now(self, topic: str, partition: int, key: bytes | None, value: bytes) -> int:
        """Appended and durable."""
        return self._log.append(topic, partition, key, bytes(value)).offset

    def close(self, timeout_s: float = 0.0) -> None:
        """What is under way fails, and may land all the same."""
        self.deserted(RetryError("closed"))
        self._closed(self)

    def deserted(self, error: Exception | None = None) -> None:
        """Nobody waits for the answers any more."""
        for request in self.waiting:
            if request.done is not None and error is not None:
                request.done(-1, -1, error)
            request.done = None

    def land(self, count_max: int = 1000) -> int:
        """Requests that are not there yet reach the page cache, in their order; how many."""
        landed = 0
        for request in self.waiting:
            if request.offset < 0 and landed < count_max:
                record = self._log.append(
                    request.topic, request.partition, request.key, request.value, synced=False
                )  # fmt: skip
                request.offset, request.time_ms = record.offset, record.append_time_ms
                landed += 1
        if not self._log.rules.synced_before_acknowledged:
            self.answer("ok")
        return landed

    def answer(self, how: str) -> None:
        """Answer what is durable. `how`: ok, none (no offset), lost (an error, though it is there)."""
        answered, self.waiting = self.waiting, []
        for request in answered:
            durable = request.offset < self._log.part(request.topic, request.partition).synced
            if request.offset < 0 or not (durable or not self._log.rules.synced_before_acknowledged):
                self.waiting.append(request)
            elif request.done is not None:
                if how == "ok":
                    request.done(request.offset, request.time_ms, None)
                elif how == "none":
                    request.done(-1, -1, None)
                else:
                    request.done(-1, -1, RetryError("no answer in time"))

    def lose(self, lot: random.Random) -> None:
        """The first request of some partition never reaches the log."""
        waiting = [request for request in self.waiting if request.offset < 0]
        if waiting:
            chosen = lot.choice(waiting)
            place = chosen.topic, chosen.partition
            first = next(r for r in waiting if (r.topic, r.partition) == place)
            self.waiting.remove(first)
            if first.done is not None:
                first.done(-1, -1, RetryError("not delivered"))

    def broken(self, lot: random.Random) -> None:
        """The log was started again: requests are lost, or sent again over the next connection."""
        kept = []
        for request in self.waiting:
            if request.offset >= 0 or lot.random() < 0.5:
                if request.done is not None:
                    request.done(-1, -1, RetryError("the connection is broken"))
            else:
                kept.append(request)
        self.waiting = kept

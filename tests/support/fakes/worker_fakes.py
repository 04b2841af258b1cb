"""An in-memory lake for worker tests, with failures on demand, sample messages and shortcuts for the fake log.

Like the real lake, the fake one rejects a commit that does not name the last transaction of its commit chain.
"""

import zlib
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from edgewater import limits
from edgewater.errors import FencedError, RetryError
from edgewater.protocol import wire
from edgewater.protocol.columns import dictionary_column, float_column, timestamp_column
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import Clock, ManualClock
from stream_jobs.kafka.client import LogRecord
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from tests.support.fakes.fake_log import FakeLog, FakeLogClient

COUNTING_JOB = """
from edgewater import Job

job = Job("counting")

@job.step(stream="readings", table="counts", key="device", state={"rows": 0})
def counts(row, state):
    state["rows"] += 1
    return state
"""
NOW_US = 1_790_000_000_000_000
NAMES = ("cpu", "memory", "disk")


def epoch(number: int = 0) -> int:
    """Return an epoch that was created at NOW_US."""
    return new_epoch(NOW_US, number, 0)


def value_of(device: str, seq: int, row: int) -> float:
    """Return the value of a sample row."""
    return (zlib.crc32(f"{device}/{seq}/{row}".encode()) % 10_000) / 100


def readings_body(device: str, seq: int, rows: int, names: tuple[str, ...] = NAMES) -> bytes:
    """Return the body of a sample batch of `readings`."""
    return wire.encode_columns(
        [
            timestamp_column("ts", array("q", [NOW_US + seq * 1_000_000 + row for row in range(rows)])),
            dictionary_column("name", array("B", [row % len(names) for row in range(rows)]), names),
            float_column("value", array("d", [value_of(device, seq, row) for row in range(rows)])),
        ]
    )


def readings_message(device: str, seq: int, *, rows: int = 3, epoch_id: int | None = None, **fields: Any) -> bytes:
    """Return a sample batch of `readings`, encoded as a device sends it."""
    return wire.encode_batch(
        readings_body(device, seq, rows),
        device=device,
        epoch=epoch() if epoch_id is None else epoch_id,
        seq=seq,
        rows=rows,
        **{"stream": "readings", **fields},
    )


def records_of(partition: int, messages: Sequence[bytes], first_offset: int = 0) -> list[ConsumedRecord]:
    """Wrap messages as consumed records whose append times are one second apart."""
    return [
        ConsumedRecord(partition, first_offset + index, NOW_US // 1000 + (first_offset + index) * 1000, message)
        for index, message in enumerate(messages)
    ]


class MemoryLog(FakeLogClient):
    """A log client with its own `FakeLog`, and shortcuts for the topic of batches."""

    def __init__(self, partitions: int = 1) -> None:
        super().__init__(FakeLog(ManualClock(NOW_US), partitions))
        self.failures = 0
        """How many of the next calls of `topic_id` fail."""
        self._restarted = False

    @property
    def id(self) -> str:
        return self.log.topic_id

    def records(self, partition: int) -> list[LogRecord]:
        return self.log.records(LOG_BATCHES, partition)

    def append(self, partition: int, *messages: bytes, clock: Clock | None = None) -> None:
        """Append messages at the time of `clock`, or else with the times that `records_of` gives them."""
        for message in messages:
            offset = len(self.log.part(LOG_BATCHES, partition).records)
            self.log.clock = clock or ManualClock(NOW_US + offset * 1_000_000)
            self.log.append(LOG_BATCHES, partition, None, message)

    def delete_before(self, partition: int, offset: int) -> None:
        self.log.delete_before(LOG_BATCHES, partition, offset)

    def truncate(self, partition: int, offset: int) -> None:
        self.log.truncate(LOG_BATCHES, partition, offset)

    def restart(self) -> None:
        """Restart the log. Like the real client, this one notices only when it next requests offsets."""
        self._restarted = True

    def topic_id(self, topic: str) -> str:
        if self.failures:
            self.failures -= 1
            raise RetryError("the log does not answer")
        return super().topic_id(topic)

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        if self._restarted:
            self._restarted = False
            self.log.restart()
        return super().offsets(topic, partition)


@dataclass(frozen=True, kw_only=True)
class Link:
    """A position update for one partition. `read_position` returns it with `transaction` filled in."""

    job: str
    partition: int
    origin_transaction: int
    offset: int
    topic_id: str
    last_record_crc: int
    state: bytes
    transaction: int = 0


@dataclass
class MemoryLake:
    """An in-memory lake. Each error in `prepare_errors`, `decide_errors` and `apply_errors` is raised once."""

    heads: dict[tuple[str, int], Link] = field(default_factory=dict)
    tables: dict[str, list[Any]] = field(default_factory=dict)
    transactions: int = 0
    applied: int = 0
    closed: int = 0
    prepare_errors: list[Exception] = field(default_factory=list)
    decide_errors: list[Exception] = field(default_factory=list)
    apply_errors: list[Exception] = field(default_factory=list)

    def read_position(self, job: str, partition: int) -> Link | None:
        return self.heads.get((job, partition))

    def list_positions(self) -> Mapping[tuple[str, int], Link]:
        return self.heads

    def prepare(self, appends: Mapping[str, Any], links: Sequence[Any], *, with_minutes: bool = False) -> Any:
        if self.prepare_errors:
            raise self.prepare_errors.pop(0)
        return dict(appends), list(links)

    def commit(self, prepared: Any) -> int:
        """Commit atomically and return the transaction number. Raise FencedError if a position is stale."""
        if self.decide_errors:
            raise self.decide_errors.pop(0)
        appends, links = prepared
        for link in links:
            last = self.read_position(link.job, link.partition)
            at = last.transaction if last else 0
            if link.origin_transaction != at:
                raise FencedError(f"partition {link.partition} is at {at}, not at {link.origin_transaction}")
        self.transactions += 1
        for link in links:
            self.heads[link.job, link.partition] = Link(**{**link.__dict__, "transaction": self.transactions})
        for table, rows in appends.items():
            self.tables.setdefault(table, []).append(rows)
        return self.transactions

    def publish(self) -> int:
        """Make all committed transactions visible."""
        if self.apply_errors:
            raise self.apply_errors.pop(0)
        self.applied = self.transactions
        return self.applied

    def expose_uncommitted(self, appends: Mapping[str, Any], links: Sequence[Any]) -> bool:
        """Return False, because this lake never exposes uncommitted rows."""
        return False

    def flush_uncommitted(self, chains: Any = None) -> int:
        return 0

    def rows(self, table: str) -> list[dict[str, Any]]:
        return [row for part in self.tables.get(table, []) for row in part.to_pylist()]

    def close(self) -> None:
        self.closed += 1

    def row_count(self, table: str) -> int:
        return sum(part.num_rows for part in self.tables.get(table, []))

    def identities(self) -> list[tuple[str, int, int, int, float]]:
        """Return (device, epoch, seq, row, value) of all readings, sorted."""
        return sorted((r["device"], r["epoch"], r["seq"], r["row"], r["value"]) for r in self.rows("readings"))


def expected_rows(batches: Sequence[tuple[str, int, int]]) -> list[tuple[str, int, int, int, float]]:
    """Return what `identities` must return for these (device, seq, rows) batches of epoch 0."""
    return sorted(
        (device, epoch(), seq, row, value_of(device, seq, row)) for device, seq, rows in batches for row in range(rows)
    )


ALL_MINE = tuple(0 for _ in range(limits.SHARDS))
"""A shard table that gives everything to partition 0."""

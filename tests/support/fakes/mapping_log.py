"""An in-memory message log for the log writer of mappings."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future

from edgewater.errors import EdgewaterError, RetryError
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, first_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_TABLES
from edgewater.protocol.wire import Header, Kind, encode_marker
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.kafka_client import AppendCallback, KeyedValue, LogRecord, RunCallback


class FakeLog:
    """An in-memory log with two partitions that is both client and producer. The test completes its appends."""

    def __init__(self) -> None:
        self.records: list[tuple[int, bytes]] = []
        self.waiting: list[tuple[int, bytes, AppendCallback]] = []
        self.topic = "one"
        self.tables: list[ShardTable] = []
        self.down = False
        self.tries = 0

    def connect(self, _settings: object) -> FakeLog:
        """Return this object as the client or producer."""
        self.tries += 1
        if self.down:
            raise RetryError("the log is down")
        return self

    def ensure_topics(self, partitions: int) -> list[str]:
        """Do nothing, because the topics always exist."""
        return []

    def partition_count(self, topic: str) -> int:
        return 2

    def ensure_tables(self, partitions: int, producer: object) -> tuple[ShardTable, ShardTable]:
        """Write table 1 if there is none."""
        self.tables = self.tables or [first_table(2)]
        return self.tables[0], self.tables[-1]

    def all_tables(self) -> list[ShardTable]:
        return list(self.tables)

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        """Read batch records. There are no checkpoints."""
        assert topic == LOG_BATCHES or start == end
        values = [value for found, value in self.records if found == partition]
        yield from (LogRecord(offset, 1, None, values[offset]) for offset in range(start, end))

    def topic_id(self, topic: str) -> str:
        return self.topic

    def end(self, topic: str, partition: int) -> int:
        return self.offsets(topic, partition)[1]

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        if topic == LOG_TABLES:
            return 0, len(self.tables)
        if topic == LOG_CHECKPOINTS:
            return 0, 0
        return 0, sum(1 for found, _ in self.records if found == partition)

    def append(self, topic: str, partition: int, key: bytes | None, value: bytes, done: AppendCallback) -> None:
        """Queue the append until the test calls `answer()` or `fail()`."""
        self.waiting.append((partition, bytes(value), done))

    def append_run(self, topic: str, partition: int, records: Sequence[KeyedValue], done: RunCallback) -> None:
        """Never called, because only bridges append runs."""
        raise AssertionError

    def append_now(self, topic: str, partition: int, key: bytes | None, value: bytes) -> int:
        """Never called, because a shard table always exists."""
        raise AssertionError

    def answer(self, count: int = 1000, at: int = 0) -> None:
        """Complete the next appends successfully."""
        for _ in range(min(count, len(self.waiting) - at)):
            partition, value, done = self.waiting.pop(at)
            self.records.append((partition, value))
            done(self.offsets(LOG_BATCHES, partition)[1] - 1, 1, None)

    def fail(self, error: Exception, *, stored: bool = False) -> None:
        """Fail the next append, although its record may be in the log."""
        partition, value, done = self.waiting.pop(0)
        if stored:
            self.records.append((partition, value))
        done(-1, -1, error)

    def close(self, timeout_s: float = 0.0) -> None:
        """Fail the appends in flight, as kafka-python does."""
        waiting, self.waiting = self.waiting, []
        for _, _, done in waiting:
            done(-1, -1, RetryError("closed"))

    def move(self, shard: int) -> None:
        """Write a table that moves a shard to the other partition. `mark_out()` and `mark_in()` write the markers."""
        owners = list(self.tables[-1].partitions)
        owners[shard] = 1 - owners[shard]
        self.tables.append(ShardTable(1, len(self.tables) + 1, tuple(owners)))

    def mark_out(self, shard: int) -> None:
        """Append the OUT marker for the last table to the shard's old partition."""
        old = self.tables[-2].partitions[shard]
        self.records.append((old, encode_marker(Kind.OUT, shard=shard, table_number=len(self.tables))))

    def mark_in(self, shard: int) -> None:
        """Append the IN marker, with the state as of OUT, to the shard's new partition."""
        old, new = (table.partitions[shard] for table in self.tables[-2:])
        dedup = PartitionDedup(old, self.tables[0].partitions)
        out = 0
        for offset, value in enumerate(value for at, value in self.records if at == old):
            header, body = try_decode_header(value)
            if dedup.apply(offset, 1, header, bytes(body)).outcome is Outcome.MOVED:
                out = offset
        marker = encode_marker(
            Kind.IN, shard=shard, table_number=len(self.tables), out_offset=out,
            state=dedup.shard_state(shard),
        )  # fmt: skip
        self.records.append((new, marker))

    def deduplicated(self) -> list[tuple[str, int]]:
        """Return the (device, seq) pairs that deduplication accepts in both partitions."""
        return sorted((header.device, header.seq_first) for header, _ in self.list_accepted())

    def list_accepted(self) -> list[tuple[Header, bytes]]:
        accepted = []
        for partition in range(2):
            dedup = PartitionDedup(partition, first_table(2).partitions)
            values = [value for at, value in self.records if at == partition]
            for offset, value in enumerate(values):
                header, body = try_decode_header(value)
                if dedup.apply(offset, 1, header, bytes(body)).outcome is Outcome.ACCEPTED and header is not None:
                    accepted.append((header, bytes(body)))
        return accepted


def at_once(function: Callable[..., object], *arguments: object) -> Future[object]:
    """Run the function immediately instead of in a thread."""
    future: Future[object] = Future()
    try:
        future.set_result(function(*arguments))
    except EdgewaterError as error:
        future.set_exception(error)
    return future

"""Test helpers for running compaction step by step on a real store with a fake clock."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from edgewater_server.brokers.log_server.batch_records import iter_records
from edgewater_server.brokers.log_server.batches import HEADER_BYTES, parse_header
from edgewater_server.brokers.log_server.group_commit import GroupCommitter
from edgewater_server.brokers.log_server.maintenance import LogMaintenance
from edgewater_server.brokers.log_server.partition import LogPartition
from edgewater_server.brokers.log_server.settings import LogSettings
from edgewater_server.brokers.log_server.store import LogStore
from stream_jobs.kafka.compression import decompress_records

from .log_records import make_batch, sync

COMPACTED = {"cleanup.policy": "compact", "segment.bytes": "4096", "min.cleanable.dirty.ratio": "0"}
Kept = dict[int, tuple[bytes | None, bytes | None]]
"""Offset -> (key, value)."""


class Clock:
    """A clock that advances only when the test moves it."""

    def __init__(self) -> None:
        self.ms = 1_000_000

    def time_us(self) -> int:
        return self.ms * 1000

    def monotonic_s(self) -> float:
        return self.ms / 1000


class World:
    """A store with a single-partition topic `t`, and its maintenance."""

    def __init__(self, store: LogStore, upkeep: LogMaintenance, loop: asyncio.AbstractEventLoop, clock: Clock) -> None:
        self.store, self.upkeep, self.loop, self.clock = store, upkeep, loop, clock

    @property
    def partition(self) -> LogPartition:
        return self.store.topics["t"].partitions[0]

    def put(self, *records: tuple[bytes | None, bytes | None], attributes: int = 0, producer: int = -1) -> int:
        """Append and sync one batch of (key, value) pairs, and return its first offset."""
        keys, values = zip(*records, strict=True)
        sequence = self.partition.next_offset if producer >= 0 else -1
        times = [self.clock.ms] * len(values)
        batch = make_batch(
            values,
            keys=keys,
            attributes=attributes,
            producer=producer,
            epoch=min(0, producer),
            sequence=sequence,
            timestamps=times,
        )
        _, appended = self.store.append("t", 0, batch, self.clock.ms)
        sync(self.partition)
        return appended.base_offset

    def roll(self) -> None:
        """Close the active segment, so that it can be compacted."""
        self.partition.roll()
        sync(self.partition)
        sync(self.partition)

    def look(self) -> None:
        """Run maintenance once."""
        self.loop.run_until_complete(self.upkeep.run_once())
        sync(self.partition)


@contextmanager
def world_in(directory: Path, configs: dict[str, str] | None = None, **settings: object) -> Iterator[World]:
    """Open a store in `directory`, creating the topic if needed."""
    loop, clock = asyncio.new_event_loop(), Clock()
    durability = GroupCommitter(loop)
    known = LogSettings(dir=directory, **{"compaction_bytes_per_s": 1 << 40, **settings})  # type: ignore[arg-type]
    try:
        with LogStore(known, durability) as store:
            if "t" not in store.topics:
                store.create_topic("t", 1, COMPACTED if configs is None else configs)
            for partition in store.topics["t"].partitions:
                partition.mark_dirty = lambda _: None  # rounds are run by hand
            upkeep = LogMaintenance(store, known, clock)
            yield World(store, upkeep, loop, clock)
            upkeep.close()
    finally:
        durability.stop()
        loop.close()


def read_all(partition: LogPartition, start: int = 0) -> Kept:
    """Read all records from `start`, asserting that batches arrive in order and only once."""
    found: Kept = {}
    offset = max(start, partition.log_start_offset)
    while offset < partition.synced_offset:
        data = partition.read(offset, 3000, whole_first=True)
        assert data, f"nothing at {offset}, below the end {partition.synced_offset}"
        position = 0
        while position < len(data):
            header = parse_header(data, position)
            batch = data[position : position + header.size]
            for record in iter_records(
                header.records, decompress_records(header.compression, batch[HEADER_BYTES:], 1 << 24)
            ):
                at = header.base_offset + record.offset_delta
                if at >= start:
                    assert at not in found
                    found[at] = (record.key, None if record.tombstone else _value(batch, header.compression, record))
            assert header.next_offset > offset, "a reader always goes on"
            offset = header.next_offset
            position += header.size
    return found


def _value(batch: bytes, compression: int, record: object) -> bytes:
    """Extract the value of a record built by `make_batch`, which has no headers."""
    payload = decompress_records(compression, batch[HEADER_BYTES:], 1 << 24)
    text = payload[record.start : record.end - 1]  # type: ignore[attr-defined]
    return text.rsplit(b"|", 1)[-1]

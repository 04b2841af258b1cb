"""Log compaction for one partition: keep only the latest record of each key.

This module decides what to compact and writes the new files. A pass has four steps:

    1. `select_segments` picks the closed segments, if enough of their bytes were written since the last pass.
    2. `build_offset_map` reads the new records and maps a 16-byte digest of each key to its latest offset.
    3. `rewrite` copies each group of adjacent segments into one new, synced file, without the superseded records.
       `maintenance.py` then renames that file, which replaces the group.
    4. Everything below `end_offset` is now clean. Keys that did not fit into the map are left for the next pass.

Offsets never change. A batch that loses all its records is dropped, but its header stays if the producer table refers
to it or if it is the last batch of the file. A tombstone (a record without a value) stays for delete.retention.ms after
the pass that removed its predecessors; the deadline is stored in its batch (KIP-534). Records without a key stay; they
exist if the topic was not always compacted.

A batch that cannot be decoded, because it is malformed or its codec is not installed, is counted and left unchanged.
Tombstones after it stay too, because it may contain their keys.

Guarantees: old files are removed only after the rename. Recovery removes any file that a crash leaves behind.

Limits: memory holds `keys_max` digests (about 200 bytes each), one batch and one scan buffer. `CompactionThrottle`
limits the bytes per second.
"""

import contextlib
import os
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import takewhile
from pathlib import Path

from edgewater.errors import DecodeError, RetryError
from edgewater.system.crash_points import crash_point
from edgewater.system.files.durable_folders import sync_folder

from .batch_records import build_empty_batch, decompress_payload, filter_batch, iter_records
from .batches import BatchHeader, parse_header
from .index import SparseIndex
from .segment import CLEANED_SUFFIX, LogSegment
from .segment_summary import load_summary, store_summary
from .topic_config import TopicConfig

_WRITE_BUFFER_BYTES = 1 << 20
_DIGEST_BYTES = 16


class CompactionStoppedError(RetryError):
    """The server is shutting down or the partition was closed. The pass is abandoned and starts over later."""


class CompactionDiskSpaceError(RetryError):
    """There is not enough free disk space for the new file. The remaining space is left for appends."""


class CompactionThrottle:
    """Limits compaction I/O to `bytes_per_s` by sleeping."""

    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._stop = threading.Event()
        self._free_at_s = 0.0

    def stop(self) -> None:
        """Make current and future calls of `consume()` raise CompactionStoppedError. Any thread may call this."""
        self._stop.set()

    def consume(self, count: int) -> None:
        """Account for `count` bytes, and sleep until the rate limit allows them."""
        now_s = time.monotonic()
        self._free_at_s = max(self._free_at_s, now_s) + count / self._bytes_per_s
        if self._stop.wait(max(0.0, self._free_at_s - now_s)):
            raise CompactionStoppedError("the log is shutting down")


@dataclass(kw_only=True)
class CompactionCounters:
    """Compaction totals, for one pass or since the server started."""

    passes: int = 0
    records_removed: int = 0
    bytes_removed: int = 0
    batches_undecodable: int = 0
    """Batches that could not be decoded and were left unchanged. Every pass that meets one counts it again."""


@dataclass(kw_only=True)
class CompactionPass:
    """The inputs and running results of one pass over a partition, which proceeds in offset order."""

    segments: list[LogSegment]
    clean_offset: int
    now_ms: int
    delete_retention_ms: int
    remembered: frozenset[int]
    """The base offsets of the batches whose headers the producer table needs."""
    horizon_ms: int = 0
    """The earliest delete horizon of the remaining tombstones, or 0 if there is none."""
    counts: CompactionCounters = field(default_factory=CompactionCounters)

    def record_horizon(self, horizon_ms: int) -> None:
        """Record the delete horizon of a batch that is retained."""
        if horizon_ms and not self.counts.batches_undecodable:
            self.horizon_ms = min(self.horizon_ms or horizon_ms, horizon_ms)


@dataclass(frozen=True)
class OffsetMap:
    """Maps the digest of each key to its latest offset. The map is complete for offsets below `end_offset`."""

    by_key: dict[bytes, int]
    end_offset: int

    def is_latest(self, offset: int, key: bytes) -> bool:
        """Return True if the map has no later record with this key."""
        return self.by_key.get(_hash_key(key), -1) <= offset


@dataclass(frozen=True, kw_only=True)
class CompactedSegment:
    """A complete compacted file at `temporary`. Once renamed, it becomes `segment` and replaces `old`."""

    segment: LogSegment
    temporary: Path
    old: list[LogSegment]

    def discard(self) -> None:
        """Delete the new file and its summary."""
        self.temporary.unlink(missing_ok=True)
        self.segment.summary_path.unlink(missing_ok=True)

    def finish_replacement(self) -> None:
        """Make the rename durable, then delete the old files."""
        sync_folder(self.segment.path.parent)
        for segment in self.old:
            segment.path.unlink(missing_ok=True)
            crash_point("log.compaction.removing")
            segment.summary_path.unlink(missing_ok=True)


def _hash_key(key: bytes) -> bytes:
    return blake2b(key, digest_size=_DIGEST_BYTES).digest()


def select_segments(
    finished: Sequence[LogSegment], config: TopicConfig, *, clean_offset: int, horizon_ms: int, now_ms: int
) -> list[LogSegment]:
    """Return the segments to compact now, or an empty list if no pass is due.

    A pass is due if the share of uncompacted bytes exceeds min.cleanable.dirty.ratio, if the first uncompacted record
    is older than max.compaction.lag.ms, or if a delete horizon has passed. Selection stops at the first segment with a
    record younger than min.compaction.lag.ms.
    """
    youngest_ms = now_ms - config.min_compaction_lag_ms
    eligible = list(
        takewhile(lambda segment: not config.min_compaction_lag_ms or segment.max_timestamp <= youngest_ms, finished)
    )
    dirty = [segment for segment in eligible if segment.next_offset > clean_offset]
    if 0 < horizon_ms <= now_ms:
        return eligible
    if not dirty:
        return []
    dirty_bytes = sum(segment.size for segment in dirty)
    all_bytes = sum(segment.size for segment in eligible)
    overdue = 0 <= dirty[0].first_timestamp() < now_ms - config.max_compaction_lag_ms
    return eligible if overdue or dirty_bytes > config.min_dirty_ratio * all_bytes else []


def group_segments(segments: Sequence[LogSegment], end_offset: int, segment_bytes: int) -> Iterator[list[LogSegment]]:
    """Split the segments that start below `end_offset` into groups of at most `segment_bytes`, or of one segment."""
    group: list[LogSegment] = []
    for segment in segments:
        if segment.base_offset >= end_offset:
            break
        if group and sum(member.size for member in group) + segment.size > segment_bytes:
            yield group
            group = []
        group.append(segment)
    if group:
        yield group


def _read_batches(
    segment: LogSegment, throttle: CompactionThrottle, next_offset: int = 0
) -> Iterator[tuple[BatchHeader, bytes]]:
    """Yield the batches of a closed segment that end above `next_offset`. Raise DecodeError if the file is corrupt."""
    descriptor = os.open(segment.path, os.O_RDONLY | os.O_CLOEXEC)
    end = 0
    try:
        for position, header in segment.scan(descriptor, 0, segment.size):
            throttle.consume(header.size)
            if header.next_offset > next_offset:
                yield header, os.pread(descriptor, header.size, position)
            end = position + header.size
    finally:
        os.close(descriptor)
    if end < segment.size:
        raise DecodeError(f"{segment.path} is damaged at byte {end}; it is left as it is")


def build_offset_map(current_pass: CompactionPass, keys_max: int, throttle: CompactionThrottle) -> OffsetMap:
    """Map each uncompacted key to its latest offset. Batches are read whole, so the last one may exceed `keys_max`."""
    by_key: dict[bytes, int] = {}
    end_offset = current_pass.clean_offset
    for segment in current_pass.segments:
        if segment.next_offset <= current_pass.clean_offset:
            continue
        for header, batch in _read_batches(segment, throttle, current_pass.clean_offset):
            if len(by_key) >= keys_max:
                return OffsetMap(by_key, end_offset)
            with contextlib.suppress(DecodeError):  # `rewrite` counts it
                for record in iter_records(header.records, decompress_payload(header, batch)):
                    if record.key is not None:
                        by_key[_hash_key(record.key)] = header.base_offset + record.offset_delta
            end_offset = header.next_offset
        end_offset = max(end_offset, segment.next_offset)
    return OffsetMap(by_key, end_offset)


class _SegmentWriter:
    """Writes the compacted file for one group of segments."""

    def __init__(self, group: Sequence[LogSegment]) -> None:
        first = group[0]
        generation = max(segment.generation for segment in group) + 1
        self.segment = LogSegment(first.path.parent, first.base_offset, SparseIndex(), generation=generation)
        self.temporary = self.segment.path.with_suffix(CLEANED_SUFFIX)
        self._file = self.temporary.open("wb", buffering=_WRITE_BUFFER_BYTES)

    def write(self, batch: bytes, throttle: CompactionThrottle) -> None:
        throttle.consume(len(batch))
        self._file.write(batch)
        self.segment.register_batch(parse_header(batch))

    def finish(self) -> None:
        """Sync and close."""
        self._file.flush()
        os.fsync(self._file.fileno())
        self._file.close()
        self.segment.synced_size = self.segment.size

    def abandon(self) -> None:
        """Close and delete the file. The caller reports the error that caused this."""
        with contextlib.suppress(OSError):
            self._file.close()
        self.temporary.unlink(missing_ok=True)
        self.segment.summary_path.unlink(missing_ok=True)


def rewrite(
    current_pass: CompactionPass, group: list[LogSegment], offset_map: OffsetMap, throttle: CompactionThrottle
) -> CompactedSegment | None:
    """Write the compacted file for one group. Return None if it would be the same as the existing file.

    On OSError (such as a full disk) or DecodeError, no file is left behind.
    """
    writer = _SegmentWriter(group)
    try:
        changed = _copy_retained_batches(current_pass, group, offset_map, writer, throttle)
        if not changed and len(group) == 1:
            writer.abandon()
            return None
        writer.finish()
        _write_group_summary(writer.segment, group[-1])
        sync_folder(writer.segment.path.parent)
    except BaseException:
        writer.abandon()
        raise
    crash_point("log.compaction.written")
    current_pass.counts.bytes_removed += sum(segment.size for segment in group) - writer.segment.size
    writer.segment.drop_index()
    return CompactedSegment(segment=writer.segment, temporary=writer.temporary, old=group)


def rewrite_as_last_batch(segment: LogSegment, batch: bytes, throttle: CompactionThrottle) -> CompactedSegment:
    """Write a replacement for `segment` that has only `batch`, its last one. On OSError, no file is left behind."""
    writer = _SegmentWriter([segment])
    try:
        writer.write(batch, throttle)
        writer.finish()
        _write_group_summary(writer.segment, segment)
        sync_folder(segment.path.parent)
    except BaseException:
        writer.abandon()
        raise
    return CompactedSegment(segment=writer.segment, temporary=writer.temporary, old=[segment])


def _copy_retained_batches(
    current_pass: CompactionPass,
    group: list[LogSegment],
    offset_map: OffsetMap,
    writer: _SegmentWriter,
    throttle: CompactionThrottle,
) -> bool:
    """Write the retained batches of the group, and return True if any batch changed."""
    changed = False
    dropped: BatchHeader | None = None
    for segment in group:
        for header, batch in _read_batches(segment, throttle):
            retained = (
                batch
                if header.base_offset >= offset_map.end_offset
                else _compact_batch(current_pass, header, batch, offset_map)
            )
            if not retained and header.base_offset in current_pass.remembered:
                retained = build_empty_batch(header)

            if retained:
                writer.write(retained, throttle)
            dropped = None if retained else header
            changed = changed or retained != batch

    if dropped is not None:
        # The last batch keeps its header, so that the file still ends where the next segment starts.
        writer.write(build_empty_batch(dropped), throttle)
    if writer.segment.next_offset != group[-1].next_offset:
        message = f"{writer.temporary} ends at {writer.segment.next_offset}, not at {group[-1].next_offset}"
        raise DecodeError(message)
    return changed


def _compact_batch(current_pass: CompactionPass, header: BatchHeader, batch: bytes, offset_map: OffsetMap) -> bytes:
    """Return the batch without its superseded records, or b"" if no record remains."""
    if not header.records:
        return b""
    after_undecodable = current_pass.counts.batches_undecodable > 0
    try:
        filtered = filter_batch(
            header,
            batch,
            offset_map.is_latest,
            horizon_ms=0 if after_undecodable else current_pass.now_ms + current_pass.delete_retention_ms,
            now_ms=0 if after_undecodable else current_pass.now_ms,
        )
    except DecodeError:
        current_pass.counts.batches_undecodable += 1
        return batch
    current_pass.counts.records_removed += header.records - filtered.records
    current_pass.record_horizon(filtered.horizon_ms)
    return filtered.batch


def _write_group_summary(segment: LogSegment, last: LogSegment) -> None:
    """Write the new file's summary, with the producer table from the summary of `last`, the group's last segment.

    Write nothing if `last` has no complete summary. The file is synced, because after deletions it may be the only
    trace of some producers.
    """
    summary = load_summary(last.summary_path, last.base_offset, last.size)
    if summary is not None and summary.size == last.size:
        store_summary(segment.summary_path, segment.build_summary(summary.producers), sync=True)

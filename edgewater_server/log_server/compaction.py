"""Compaction of one partition: of each key the last record stays. What to do is decided here, and files are written.

    1. `choose`: the finished segments from the first on, if enough of their bytes came after the last pass.
    2. `last_offsets`: read what is new, and note the last offset of each key (a 16-byte digest), up to `keys_max` keys.
    3. For each group of neighbours that fit into one segment: `rewrite` them without the records whose keys come again
       later, into a new file, synced, with its seal. `maintenance.py` then renames it, which replaces the group.
    4. When all groups are through, everything below `end_offset` is clean. Keys that did not fit are the next pass's.

Offsets never change. A batch that loses all its records goes, unless the producer table remembers it or it is the last
of its file: then its header stays. Tombstones (records without a value) stay for delete.retention.ms after the pass
that removed what was before them; the time stands in their batch (KIP-534). A batch that cannot be decoded, because its
codec is not installed or a producer wrote nonsense, stays as it is and is counted; tombstones behind one stay too,
since nobody knows what is in it. Records without a key, in a topic that was not always compacted, stay.

**Delivery**: files are only added here; a crash leaves files that recovery removes. **Bounds**: in memory are
`keys_max` digests (about 200 bytes each), one batch, and one window of a scan; `Pace` bounds bytes a second.
"""

from __future__ import annotations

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
from edgewater.system.durable_folders import sync_folder

from .batch_records import empty_batch, filter_batch, payload_of, records_of
from .batches import Header, parse_header
from .index import SparseIndex
from .segment import CLEANED, Segment
from .segment_summary import load_seal, store_seal
from .topic_config import TopicConfig

__all__ = [
    "Cleaned",
    "Counts",
    "LastOffsets",
    "NoRoomError",
    "Pace",
    "Pass",
    "StoppedError",
    "choose",
    "groups",
    "last_offsets",
    "rewrite",
]

_WRITE_BUFFER_BYTES = 1 << 20
_DIGEST_BYTES = 16


class StoppedError(RetryError):
    """The log ends, or the partition is closed: the pass is given up, and begins anew another time."""


class NoRoomError(RetryError):
    """The disk has no room for the new file; appends need what there is."""


class Pace:
    """Sleeps so that not more than `bytes_per_s` are spent; StoppedError once it was told to stop."""

    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._stop = threading.Event()
        self._free_at_s = 0.0

    def stop(self) -> None:
        """End whoever spends, from any thread."""
        self._stop.set()

    def spend(self, count: int) -> None:
        """Count these bytes, and wait until they are allowed."""
        now_s = time.monotonic()
        self._free_at_s = max(self._free_at_s, now_s) + count / self._bytes_per_s
        if self._stop.wait(max(0.0, self._free_at_s - now_s)):
            raise StoppedError("the log ends")


@dataclass(kw_only=True)
class Counts:
    """What compaction has done since the start."""

    passes: int = 0
    records_removed: int = 0
    bytes_removed: int = 0
    batches_undecodable: int = 0
    """Batches that the last pass of each partition left as they are, added up over passes."""


@dataclass(kw_only=True)
class Pass:
    """One pass over a partition: what it found so far, in the order of offsets."""

    segments: list[Segment]
    clean_offset: int
    now_ms: int
    delete_retention_ms: int
    remembered: frozenset[int]
    """Base offsets of batches whose headers the producer table needs."""
    horizon_ms: int = 0
    """When the next tombstones may go; 0: none wait."""
    counts: Counts = field(default_factory=Counts)

    def note_horizon(self, horizon_ms: int) -> None:
        """A batch with tombstones stays."""
        if horizon_ms and not self.counts.batches_undecodable:
            self.horizon_ms = min(self.horizon_ms or horizon_ms, horizon_ms)


@dataclass(frozen=True)
class LastOffsets:
    """Digest of each key -> its last offset; complete for the offsets below `end_offset`."""

    by_key: dict[bytes, int]
    end_offset: int

    def keeps(self, offset: int, key: bytes) -> bool:
        """Whether no later record of this key is known."""
        return self.by_key.get(_digest(key), -1) <= offset


@dataclass(frozen=True, kw_only=True)
class Cleaned:
    """A finished file, not yet in place: `segment` is what it will be, `temporary` where its bytes are."""

    segment: Segment
    temporary: Path
    old: list[Segment]

    def discard(self) -> None:
        """It is not wanted."""
        self.temporary.unlink(missing_ok=True)
        self.segment.seal_path.unlink(missing_ok=True)

    def settle(self) -> None:
        """It was renamed: make that durable, then remove the old files."""
        sync_folder(self.segment.path.parent)
        for segment in self.old:
            segment.path.unlink(missing_ok=True)
            crash_point("log.compaction.removing")
            segment.seal_path.unlink(missing_ok=True)


def _digest(key: bytes) -> bytes:
    return blake2b(key, digest_size=_DIGEST_BYTES).digest()


def choose(
    finished: Sequence[Segment], config: TopicConfig, *, clean_offset: int, horizon_ms: int, now_ms: int
) -> list[Segment]:
    """The segments that a pass is to look at now; none while it is not worth it.

    It is when new bytes are more than min.cleanable.dirty.ratio of all, when the first new record is older than
    max.compaction.lag.ms, or when tombstones may go. Segments with a record younger than min.compaction.lag.ms wait.
    """
    youngest_ms = now_ms - config.min_compaction_lag_ms
    ripe = list(takewhile(lambda each: not config.min_compaction_lag_ms or each.max_timestamp <= youngest_ms, finished))
    new = [segment for segment in ripe if segment.next_offset > clean_offset]
    if 0 < horizon_ms <= now_ms:
        return ripe
    if not new:
        return []
    new_bytes, all_bytes = (sum(segment.size for segment in each) for each in (new, ripe))
    overdue = 0 <= new[0].first_timestamp() < now_ms - config.max_compaction_lag_ms
    return ripe if overdue or new_bytes > config.min_dirty_ratio * all_bytes else []


def groups(segments: Sequence[Segment], end_offset: int, segment_bytes: int) -> Iterator[list[Segment]]:
    """The segments that begin below `end_offset`, in runs of at most `segment_bytes` (or one) each."""
    group: list[Segment] = []
    for segment in segments:
        if segment.base_offset >= end_offset:
            break
        if group and sum(each.size for each in group) + segment.size > segment_bytes:
            yield group
            group = []
        group.append(segment)
    if group:
        yield group


def _batches(segment: Segment, pace: Pace, next_offset: int = 0) -> Iterator[tuple[Header, bytes]]:
    """Each batch of a finished segment that ends above `next_offset`; DecodeError where the file is damaged."""
    descriptor = os.open(segment.path, os.O_RDONLY | os.O_CLOEXEC)
    end = 0
    try:
        for position, header in segment.scan(descriptor, 0, segment.size):
            pace.spend(header.size)
            if header.next_offset > next_offset:
                yield header, os.pread(descriptor, header.size, position)
            end = position + header.size
    finally:
        os.close(descriptor)
    if end < segment.size:
        raise DecodeError(f"{segment.path} is damaged at byte {end}; it is left as it is")


def last_offsets(work: Pass, keys_max: int, pace: Pace) -> LastOffsets:
    """Step 2. A batch is taken as a whole, so there may be more keys than `keys_max` by those of one batch."""
    by_key: dict[bytes, int] = {}
    end_offset = work.clean_offset
    for segment in work.segments:
        if segment.next_offset <= work.clean_offset:
            continue
        for header, batch in _batches(segment, pace, work.clean_offset):
            if len(by_key) >= keys_max:
                return LastOffsets(by_key, end_offset)
            with contextlib.suppress(DecodeError):  # `rewrite` counts it
                for record in records_of(header.records, payload_of(header, batch)):
                    if record.key is not None:
                        by_key[_digest(record.key)] = header.base_offset + record.offset_delta
            end_offset = header.next_offset
        end_offset = max(end_offset, segment.next_offset)
    return LastOffsets(by_key, end_offset)


class _File:
    """The new file of a group while it is written."""

    def __init__(self, group: Sequence[Segment]) -> None:
        first = group[0]
        generation = max(segment.generation for segment in group) + 1
        self.segment = Segment(first.path.parent, first.base_offset, SparseIndex(), generation=generation)
        self.temporary = self.segment.path.with_suffix(CLEANED)
        self._file = self.temporary.open("wb", buffering=_WRITE_BUFFER_BYTES)

    def write(self, batch: bytes, pace: Pace) -> None:
        """Add a batch at the end."""
        pace.spend(len(batch))
        self._file.write(batch)
        self.segment.note(parse_header(batch))

    def finish(self) -> None:
        """Sync and close."""
        self._file.flush()
        os.fsync(self._file.fileno())
        self._file.close()
        self.segment.synced_size = self.segment.size

    def abandon(self) -> None:
        """Close and remove; the error that led here is the caller's."""
        with contextlib.suppress(OSError):
            self._file.close()
        self.temporary.unlink(missing_ok=True)
        self.segment.seal_path.unlink(missing_ok=True)


def rewrite(work: Pass, group: list[Segment], last: LastOffsets, pace: Pace) -> Cleaned | None:
    """Step 3 for one group; None when nothing of it would change. OSError (disk full) and DecodeError leave no file."""
    file = _File(group)
    try:
        changed = _copy(work, group, last, file, pace)
        if not changed and len(group) == 1:
            file.abandon()
            return None
        file.finish()
        _store_seal(file.segment, group[-1])
        sync_folder(file.segment.path.parent)
    except BaseException:
        file.abandon()
        raise
    crash_point("log.compaction.written")
    work.counts.bytes_removed += sum(segment.size for segment in group) - file.segment.size
    file.segment.drop_index()
    return Cleaned(segment=file.segment, temporary=file.temporary, old=group)


def _copy(work: Pass, group: list[Segment], last: LastOffsets, file: _File, pace: Pace) -> bool:
    """Write what stays of the group; whether anything differs."""
    changed = False
    dropped: Header | None = None
    for segment in group:
        for header, batch in _batches(segment, pace):
            left = batch if header.base_offset >= last.end_offset else _filtered(work, header, batch, last)
            if not left and header.base_offset in work.remembered:
                left = empty_batch(header)
            if left:
                file.write(left, pace)
            dropped = None if left else header
            changed = changed or left != batch
    if dropped is not None:
        left = empty_batch(dropped)
        file.write(left, pace)
    if file.segment.next_offset != group[-1].next_offset:
        message = f"{file.temporary} ends at {file.segment.next_offset}, not at {group[-1].next_offset}"
        raise DecodeError(message)
    return changed


def _filtered(work: Pass, header: Header, batch: bytes, last: LastOffsets) -> bytes:
    """What stays of one batch."""
    if not header.records:
        return b""
    unknown = work.counts.batches_undecodable > 0
    try:
        kept = filter_batch(
            header,
            batch,
            last.keeps,
            horizon_ms=0 if unknown else work.now_ms + work.delete_retention_ms,
            now_ms=0 if unknown else work.now_ms,
        )
    except DecodeError:
        work.counts.batches_undecodable += 1
        return batch
    work.counts.records_removed += header.records - kept.records
    work.note_horizon(kept.horizon_ms)
    return kept.batch


def _store_seal(segment: Segment, last: Segment) -> None:
    """The new file's seal, with the producers as of the end of the group; none where that end has none to rely on.

    Synced, since after deletions it may be all that is known of some producers.
    """
    seal = load_seal(last.seal_path, last.base_offset, last.size)
    if seal is not None and seal.size == last.size:
        store_seal(segment.seal_path, segment.seal(seal.producers), sync=True)

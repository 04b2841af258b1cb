"""Crash recovery for a partition's directory: truncate a torn tail, and keep everything that was synced.

Segments are processed in order. A valid summary is trusted for the bytes that it covers. The remaining bytes are
scanned with checksums. A bad or missing batch below the synced offset (`synced_offset.py`) is damage: its bytes stay
for `edgewater repair`, later batches keep their offsets, and appends go to a new segment. Above the synced offset, the
file is truncated at the first bad batch.

Sync rounds proceed in offset order, so segments after a truncation were never acknowledged, unless the synced offset is
outdated. They are therefore not deleted, but renamed to `.cut` and reported. The same happens if the segments end below
the log start offset, because no offset may be assigned twice. If a gap ends at or below the log start offset, the
files before it had been deleted and reappeared after a power loss; they are deleted again.

Compaction replaces segments with one rename: a file of a higher generation supersedes all files whose base offsets lie
within it. Recovery deletes superseded files and unfinished compaction output.

Guarantees: every batch that was acknowledged with acks=all or served to a consumer is recovered. Batches that were
written but not synced may be recovered too; they are synced before anything is served.

Limits: memory holds one summary and one scan buffer, or one damaged segment, at a time.
"""

import contextlib
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from edgewater.system.crash_points import crash_point
from edgewater.system.files.durable_folders import sync_folder
from edgewater.system.operating_system import drop_cached_pages

from .index import SparseIndex
from .producers import ProducerTable
from .segment import CLEANED_SUFFIX, PREALLOCATE_BYTES, LogSegment, SegmentName, parse_segment_name, segment_path
from .segment_summary import load_summary, store_summary
from .synced_offset import load_synced_offset, store_synced_offset

SET_ASIDE = ".cut"


@dataclass
class RecoveredPartition:
    """The result of recovery. The last segment is open. `set_aside` is the number of `.cut` files in the directory."""

    segments: list[LogSegment]
    producers: ProducerTable
    on_scanned: Callable[[], None]
    bytes_cut: int = 0
    set_aside: int = 0
    bytes_scanned: int = 0
    sealed_size: int = 0


def recover_partition(
    directory: Path, log_start_offset: int, on_scanned: Callable[[], None] = lambda: None
) -> RecoveredPartition:
    """Recover the partition in `directory`, creating it if needed. An empty partition starts at `log_start_offset`.

    The caller syncs the parent directory, once for all partitions. New files in `directory` are synced by the first
    sync round. `on_scanned` is called for each batch that no summary covers.
    """
    directory.mkdir(parents=True, exist_ok=True)
    synced_offset = load_synced_offset(directory)
    names = _list_current_segments(directory)
    recovered = RecoveredPartition([], ProducerTable(), on_scanned)
    if not names or names[0].base_offset > log_start_offset:
        # The partition is new, or its first segment is lost. An empty one is then recovered like a truncated one.
        segment_path(directory, log_start_offset).touch(0o640)
        names.insert(0, SegmentName(log_start_offset, generation=0))

    _recover_segments(recovered, directory, names, range(log_start_offset, synced_offset))
    next_offset = _get_next_offset(recovered)
    if next_offset < log_start_offset:
        recovered.segments[-1].close()
        outdated = [SegmentName(segment.base_offset, segment.generation) for segment in recovered.segments]
        _set_aside(recovered, directory, outdated)
        recovered.segments.clear()
        _start_segment(recovered, directory, log_start_offset)
    elif recovered.segments[-1].damage:
        _close_last_segment(recovered)
        _start_segment(recovered, directory, next_offset)
    if next_offset:
        store_synced_offset(directory, next_offset, sync=next_offset != synced_offset)

    # Count the `.cut` files of earlier runs too, because a run may have been killed before it reported them.
    recovered.set_aside = sum(name.endswith(SET_ASIDE) for name in os.listdir(directory))
    return recovered


def _recover_segments(
    recovered: RecoveredPartition, directory: Path, names: list[SegmentName], required: range
) -> None:
    """Recover the named segments. The `required` offsets were synced and have not been deleted."""
    superseded: list[SegmentName] = []
    for number, (base, generation) in enumerate(names):
        if recovered.segments:
            previous = recovered.segments[-1]
            if previous.generation and base < previous.next_offset:
                superseded.append(SegmentName(base, generation))
                continue
            _close_last_segment(recovered)

        segment = _open_segment(recovered, directory, base, generation)
        later = names[number + 1 :]
        if generation:  # A compacted segment supersedes the files that start within it.
            later = [name for name in later if name.base_offset >= segment.next_offset]

        required_end = min(required.stop, later[0].base_offset) if later else required.stop
        if required_end > max(segment.next_offset, required.start):
            segment.next_offset = required_end
            segment.size = segment.examine()
            # The producers' last sequence numbers may be lost. A producer that is unknown may continue with any.
            recovered.producers = ProducerTable()
            _scan_rest(recovered, segment)
        _truncate_tail(recovered, segment)

        if later and segment.next_offset != later[0].base_offset:
            if later[0].base_offset <= required.start:
                _delete_reappeared_segments(recovered)
                continue
            _set_aside(recovered, directory, later)
            break
    crash_point("log.recover.read")
    _remove(directory, superseded)


def _start_segment(recovered: RecoveredPartition, directory: Path, base_offset: int) -> None:
    segment = LogSegment(directory, base_offset)
    segment.open(create=True)
    recovered.segments.append(segment)
    recovered.sealed_size = 0


def _list_current_segments(directory: Path) -> list[SegmentName]:
    """Return the newest generation of each segment, and delete older generations and unfinished files."""
    with os.scandir(directory) as entries:
        names = {entry.name for entry in entries}

    generations: dict[int, int] = {}
    older: list[SegmentName] = []
    for name in names:
        parsed = parse_segment_name(name)
        if parsed is None:
            is_orphaned_summary = name.endswith(".seal") and name.removesuffix(".seal") + ".log" not in names
            if is_orphaned_summary or name.endswith((CLEANED_SUFFIX, ".tmp")):
                crash_point("log.start.unfinished.before")
                (directory / name).unlink(missing_ok=True)
                crash_point("log.start.unfinished.after")
            continue

        base, generation = parsed
        existing = generations.setdefault(base, generation)
        if existing != generation:
            older.append(SegmentName(base, min(existing, generation)))
            generations[base] = max(existing, generation)

    _remove(directory, older)
    return [SegmentName(base, generation) for base, generation in sorted(generations.items())]


def _remove(directory: Path, names: list[SegmentName]) -> None:
    """Delete superseded segments, after syncing the directory so that their replacement is durable."""
    if not names:
        return
    sync_folder(directory)
    for base, generation in names:
        segment = LogSegment(directory, base, generation=generation)
        crash_point("log.start.superseded.before")
        segment.path.unlink(missing_ok=True)
        crash_point("log.start.superseded.after")
        segment.summary_path.unlink(missing_ok=True)


def _close_last_segment(recovered: RecoveredPartition) -> None:
    """Close the segment that was recovered last, first writing its summary if that is missing or incomplete."""
    segment = recovered.segments[-1]
    if recovered.sealed_size < segment.size and not segment.damage:
        # A summary only makes the next start faster, so a full disk must not prevent this one.
        with contextlib.suppress(OSError):
            store_summary(segment.summary_path, segment.build_summary(recovered.producers.to_bytes()))
    segment.close()
    segment.drop_index()


def _delete_reappeared_segments(recovered: RecoveredPartition) -> None:
    """Delete the segments recovered so far. They lie below the log start offset and reappeared after a power loss."""
    for segment in recovered.segments:
        segment.close()
        crash_point("log.start.deleted.before")
        segment.path.unlink()
        crash_point("log.start.deleted.after")
        segment.summary_path.unlink(missing_ok=True)
    recovered.segments.clear()


def _get_next_offset(recovered: RecoveredPartition) -> int:
    return recovered.segments[-1].next_offset


def _open_segment(recovered: RecoveredPartition, directory: Path, base: int, generation: int) -> LogSegment:
    """Open the segment at `base`, read it up to its first bad batch, and add it to `recovered`."""
    segment = LogSegment(directory, base, SparseIndex(), generation=generation)
    size = segment.path.stat().st_size
    summary = load_summary(segment.summary_path, base, size)
    if summary is not None:
        recovered.producers = ProducerTable.from_bytes(summary.producers)
        segment = LogSegment(directory, base, SparseIndex.from_bytes(summary.index), generation=generation)
        segment.size = summary.size
        segment.next_offset = summary.next_offset
        segment.max_timestamp = segment.index.max_timestamp
    segment.open()
    recovered.segments.append(segment)
    recovered.sealed_size = segment.size
    if segment.size < size:
        recovered.bytes_scanned += size - segment.size
        # After a failed sync the page cache can hold what the disk does not: drop it, so that the scan reads the disk.
        drop_cached_pages(segment.descriptor, segment.size)
        _scan_rest(recovered, segment)
    return segment


def _scan_rest(recovered: RecoveredPartition, segment: LogSegment) -> None:
    size = os.fstat(segment.descriptor).st_size
    for _, header in segment.scan(segment.descriptor, segment.size, size, segment.next_offset):
        segment.register_batch(header)
        recovered.producers.record(header)
        recovered.on_scanned()


def _truncate_tail(recovered: RecoveredPartition, segment: LogSegment) -> None:
    """Remove what follows the segment's last batch, and sync what no summary covers."""
    size = os.fstat(segment.descriptor).st_size
    if not _is_zeros(segment.descriptor, segment.size, size):
        crash_point("log.recover.before_cut")
        os.ftruncate(segment.descriptor, segment.size)
        crash_point("log.recover.cut")
        recovered.bytes_cut += size - segment.size
    elif segment.size < size:
        os.ftruncate(segment.descriptor, segment.size)

    if recovered.sealed_size < size:
        os.fsync(segment.descriptor)
        sync_folder(segment.path.parent)
    segment.synced_size = segment.size


def _is_zeros(descriptor: int, start: int, end: int) -> bool:
    """Return True if the range contains only zeros, which is the space that an active segment preallocates."""
    while start < end:
        content = os.pread(descriptor, min(PREALLOCATE_BYTES, end - start), start)
        if not content or content.count(0) < len(content):
            return False
        start += len(content)
    return True


def _set_aside(recovered: RecoveredPartition, directory: Path, names: list[SegmentName]) -> None:
    """Rename the segments to `.cut`, and delete their summaries."""
    for base, generation in names:
        segment = LogSegment(directory, base, generation=generation)
        recovered.bytes_cut += segment.path.stat().st_size
        crash_point("log.start.aside.before")
        segment.summary_path.unlink(missing_ok=True)
        segment.path.rename(segment.path.with_suffix(SET_ASIDE))
        crash_point("log.start.aside.after")
    sync_folder(directory)

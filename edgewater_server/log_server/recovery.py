"""Opening a partition's directory after whatever happened to it: what is whole stays, the rest is cut.

For each segment in order: its seal, where there is one to rely on, speaks for the bytes it covers; what follows is
scanned with checksums up to the first batch that is torn, damaged or out of sequence. The file is cut there. Segments
behind a cut cannot have been acknowledged (a round of syncs goes in order of offsets) unless the disk lost what it had
synced, so they are not deleted but set aside as `.cut` files and reported; likewise segments that end below the
partition's log start, since an offset must never be given twice. Before a gap that ends at or below the log start are
files that had been deleted, and that a loss of power brought back: they go.

Compaction replaces segments by one rename: a file of a higher generation stands for all files whose base offsets lie
within it. What a crash left of those, or of one that was not finished, is removed here.

**Delivery**: every batch that was acknowledged with acks=all, or served to a reader, is found again. Batches that were
written but not yet synced may be found too; they are synced before anything is served.
**Bounds**: one seal and one window of a scan in memory at a time.
"""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass
from pathlib import Path

from edgewater.system.crash_points import crash_point
from edgewater.system.durable_folders import sync_folder

from .index import SparseIndex
from .producers import ProducerTable
from .segment import AHEAD_BYTES, CLEANED, Segment, parse_name
from .segment_summary import load_seal, store_seal

__all__ = ["Recovered", "recover"]

SET_ASIDE = ".cut"


@dataclass
class Recovered:
    """A partition's segments, the last one open; bytes cut off and scanned; how many files lie there set aside."""

    segments: list[Segment]
    producers: ProducerTable
    bytes_cut: int = 0
    set_aside: int = 0
    bytes_scanned: int = 0
    sealed_size: int = 0


def recover(directory: Path, log_start_offset: int) -> Recovered:
    """Open what is in `directory` (created when absent); an empty partition starts at `log_start_offset`.

    The directory's own name is the caller's to sync, once for all that it opens; new names in it are the first round's.
    """
    directory.mkdir(parents=True, exist_ok=True)
    names = _newest(directory)
    found = Recovered([], ProducerTable())
    superseded: list[tuple[int, int]] = []
    for number, (base, generation) in enumerate(names):
        if found.segments:
            before = found.segments[-1]
            if before.generation and base < before.next_offset:
                superseded.append((base, generation))
                continue
            _finish(found)
        whole = _recover_segment(found, directory, base, generation)
        rest = [name for name in names[number + 1 :] if not (generation and name[0] < _next_offset(found))]
        if rest and not (whole and _next_offset(found) == rest[0][0]):
            if rest[0][0] <= log_start_offset:
                _forget(found)
                continue
            _set_aside(found, directory, rest)
            break
    crash_point("log.recover.read")
    _remove(directory, superseded)
    if found.segments and _next_offset(found) < log_start_offset:
        found.segments[-1].close()
        _set_aside(found, directory, [(segment.base_offset, segment.generation) for segment in found.segments])
        found.segments.clear()
    if not found.segments:
        segment = Segment(directory, log_start_offset)
        segment.open(create=True)
        found.segments.append(segment)
    # Also those of earlier starts: one that was killed behind the last of them has told nobody.
    found.set_aside = sum(name.endswith(SET_ASIDE) for name in os.listdir(directory))
    return found


def _newest(directory: Path) -> list[tuple[int, int]]:
    """(base offset, generation) of the segments, the newest generation of each base; older and unfinished files go."""
    found: dict[int, int] = {}
    older: list[tuple[int, int]] = []
    with os.scandir(directory) as entries:
        names = {entry.name for entry in entries}
    for name in names:
        parsed = parse_name(name)
        if parsed is None:
            orphan = name.endswith(".seal") and name[: -len(".seal")] + ".log" not in names
            if orphan or name.endswith((CLEANED, ".tmp")):
                crash_point("log.start.unfinished.before")
                (directory / name).unlink(missing_ok=True)
                crash_point("log.start.unfinished.after")
            continue
        base, generation = parsed
        have = found.setdefault(base, generation)
        if have != generation:
            older.append((base, min(have, generation)))
            found[base] = max(have, generation)
    _remove(directory, older)
    return sorted(found.items())


def _remove(directory: Path, names: list[tuple[int, int]]) -> None:
    """Remove segments that another one stands for; the name of that one is made durable before."""
    if not names:
        return
    sync_folder(directory)
    for base, generation in names:
        segment = Segment(directory, base, generation=generation)
        crash_point("log.start.superseded.before")
        segment.path.unlink(missing_ok=True)
        crash_point("log.start.superseded.after")
        segment.seal_path.unlink(missing_ok=True)


def _finish(found: Recovered) -> None:
    """The segment before the next one is complete: seal it, unless it is, and close it."""
    segment = found.segments[-1]
    if found.sealed_size < segment.size:
        # A seal only saves time on the next start: a full disk does not keep the log from starting.
        with contextlib.suppress(OSError):
            store_seal(segment.seal_path, segment.seal(found.producers.to_bytes()))
    segment.close()
    segment.drop_index()


def _forget(found: Recovered) -> None:
    """All of these lie below the log start and were deleted: a loss of power has brought some of them back."""
    for segment in found.segments:
        segment.close()
        crash_point("log.start.deleted.before")
        segment.path.unlink()
        crash_point("log.start.deleted.after")
        segment.seal_path.unlink(missing_ok=True)
    found.segments.clear()


def _next_offset(found: Recovered) -> int:
    return found.segments[-1].next_offset


def _recover_segment(found: Recovered, directory: Path, base: int, generation: int) -> bool:
    """Add the segment at `base`; False when bytes had to be cut off it."""
    segment = Segment(directory, base, SparseIndex(), generation=generation)
    size = segment.path.stat().st_size
    seal = load_seal(segment.seal_path, base, size)
    if seal is not None:
        found.producers = ProducerTable.from_bytes(seal.producers)
        segment = Segment(directory, base, SparseIndex.from_bytes(seal.index), generation=generation)
        segment.size, segment.next_offset, segment.max_timestamp = (
            seal.size,
            seal.next_offset,
            segment.index.max_timestamp,
        )
    segment.open()
    found.segments.append(segment)
    found.sealed_size = segment.size
    if segment.size < size:
        found.bytes_scanned += size - segment.size
        # After a failed sync the page cache can hold what the disk does not: drop it, so that the scan reads the disk.
        os.posix_fadvise(segment.descriptor, segment.size, 0, os.POSIX_FADV_DONTNEED)
        for _, header in segment.scan(segment.descriptor, segment.size, size, segment.next_offset):
            segment.note(header)
            found.producers.record(header)
        if _is_zeros(segment.descriptor, segment.size, size):
            os.ftruncate(segment.descriptor, segment.size)
            size = segment.size
        if segment.size < size:
            crash_point("log.recover.before_cut")
            os.ftruncate(segment.descriptor, segment.size)
            crash_point("log.recover.cut")
            found.bytes_cut += size - segment.size
        os.fsync(segment.descriptor)
        sync_folder(directory)
    segment.synced_size = segment.size
    return segment.size == size


def _is_zeros(descriptor: int, start: int, end: int) -> bool:
    """Whether nothing was written there: a segment that is written to has room at its end."""
    while start < end:
        content = os.pread(descriptor, min(AHEAD_BYTES, end - start), start)
        if not content or content.count(0) < len(content):
            return False
        start += len(content)
    return True


def _set_aside(found: Recovered, directory: Path, names: list[tuple[int, int]]) -> None:
    for base, generation in names:
        segment = Segment(directory, base, generation=generation)
        found.bytes_cut += segment.path.stat().st_size
        crash_point("log.start.aside.before")
        segment.seal_path.unlink(missing_ok=True)
        segment.path.rename(segment.path.with_suffix(SET_ASIDE))
        crash_point("log.start.aside.after")
    sync_folder(directory)

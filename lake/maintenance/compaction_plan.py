"""Choose the files to compact next: as many of the smallest as possible, but none that is large compared with the rest.

Files are sorted by row count. The longest run of the smallest files is merged in which the largest has at most 1 /
GROWTH of the rows. So each merge multiplies the size of a row's file by at least GROWTH, and a row is rewritten at most
log_GROWTH(rows of the largest file) times, however the files arrived. A rejected run of k files has more than GROWTH /
(GROWTH - 1) times the rows of the run of k - 1, so the number of small files is logarithmic too. In a mergeable table,
compaction also reduces the number of rows.

Limits: one merge reads at most `INPUTS_MAX` files, of which `LARGE_INPUTS_MAX` may be large. It reads at most
`MergeLimits.file_bytes` and `MergeLimits.rows`, and a file that has half of either is left alone.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

__all__ = [
    "FILES_MIN",
    "GROWTH",
    "INPUTS_MAX",
    "LARGE_FILE_ROWS",
    "LARGE_INPUTS_MAX",
    "FileStats",
    "MergeLimits",
    "choose_files_to_merge",
]

FILES_MIN = 8
GROWTH = 4
INPUTS_MAX = 500
LARGE_FILE_ROWS = 32_768
"""A merge keeps a sorted file of this size open. Sorting a smaller one again is cheaper."""
LARGE_INPUTS_MAX = 20
"""More large files do not fit in memory at once, and would take a second pass (see `sorted_runs.py`)."""


@dataclass(frozen=True, slots=True)
class FileStats:
    """A file's size and row count from the Delta log, and the bounds and null count of its time column.

    The bounds are in microseconds since 1970, or None if unknown.
    """

    path: str
    size: int
    rows: int
    low_us: int | None = None
    high_us: int | None = None
    nulls: int = 0


@dataclass(frozen=True, slots=True)
class MergeLimits:
    """The maximum number of file bytes and rows that one merge may read."""

    file_bytes: int
    rows: int


def choose_files_to_merge(files: Iterable[FileStats], limits: MergeLimits) -> tuple[FileStats, ...]:
    """Return the files to merge into one, or an empty tuple if no merge is worthwhile now."""
    small = sorted(
        (file for file in files if file.size * 2 < limits.file_bytes and file.rows * 2 < limits.rows),
        key=lambda file: (file.rows, file.path),
    )
    size = rows = large = best = 0
    for count, file in enumerate(small[:INPUTS_MAX], start=1):
        size += file.size
        rows += file.rows
        large += file.rows >= LARGE_FILE_ROWS
        if size > limits.file_bytes or rows > limits.rows or large > LARGE_INPUTS_MAX:
            break
        if count >= FILES_MIN and file.rows * GROWTH <= rows:
            best = count
    return tuple(small[:best])

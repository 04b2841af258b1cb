"""Choose the files to compact next: as many of the smallest as possible, but none that is large compared with the rest.

Files are sorted by row count. The longest run of the smallest files is merged in which the largest has at most 1 /
GROWTH of the rows. So each merge multiplies the size of a row's file by at least GROWTH, and a row is rewritten at most
log_GROWTH(rows of the largest file) times, however the files arrived. A rejected run of k files has more than GROWTH /
(GROWTH - 1) times the rows of the run of k - 1, so the number of small files is logarithmic too. In a mergeable table,
compaction also reduces the number of rows.

A merged file is sorted by device, so a query about one day reads the times of all its days. A file of `PERIOD_ROWS_MIN`
rows is therefore merged only with files that reach into the same period of `PERIOD_US`. Smaller files merge whatever
their times are, and a row with a stray time only makes its file reach into more periods. So neither leaves more files.

Limits: one merge reads at most `INPUTS_MAX` files, of which `LARGE_INPUTS_MAX` may be large. It reads at most
`MergeLimits.file_bytes` and `MergeLimits.rows`, and a file that has half of either is left alone.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

FILES_MIN = 8
GROWTH = 4
INPUTS_MAX = 500
LARGE_FILE_ROWS = 32_768
"""A merge keeps a sorted file of this size open. Sorting a smaller one again is cheaper."""
LARGE_INPUTS_MAX = 20
"""More large files do not fit in memory at once, and would take a second pass (see `sorted_runs.py`)."""
PERIOD_US = 16 * 86_400_000_000
PERIOD_ROWS_MIN = 131_072
"""This is half a row group. Splitting fewer rows by time would cost a query more in files than it saves in rows."""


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
    candidates = sorted(
        (file for file in files if file.size * 2 < limits.file_bytes and file.rows * 2 < limits.rows),
        key=lambda file: (file.rows, file.path),
    )
    return max((_choose_run(group, limits) for group in _group_by_period(candidates)), key=len)


def _group_by_period(files: Sequence[FileStats]) -> list[list[FileStats]]:
    """Return the groups of files that may be merged with each other, in the order of `files`. Groups overlap."""
    in_any_period = []
    periods = set()
    for file in files:
        if file.rows < PERIOD_ROWS_MIN or file.low_us is None or file.high_us is None:
            in_any_period.append(file)
        else:
            periods |= {file.low_us // PERIOD_US, file.high_us // PERIOD_US}

    numbers = sorted(periods)
    groups: list[list[FileStats]] = [[] for _ in numbers]
    for file in files:
        first = 0 if file.low_us is None else bisect_left(numbers, file.low_us // PERIOD_US)
        end = len(numbers) if file.high_us is None else bisect_right(numbers, file.high_us // PERIOD_US)
        for group in groups[first:end]:
            group.append(file)
    return [in_any_period, *groups]


def _choose_run(files: Sequence[FileStats], limits: MergeLimits) -> tuple[FileStats, ...]:
    """Return the longest run of the first `files` that is worth merging. They are sorted by their row counts."""
    size = rows = large = best = 0
    for count, file in enumerate(files[:INPUTS_MAX], start=1):
        size += file.size
        rows += file.rows
        large += file.rows >= LARGE_FILE_ROWS
        if size > limits.file_bytes or rows > limits.rows or large > LARGE_INPUTS_MAX:
            break
        if count >= FILES_MIN and file.rows * GROWTH <= rows:
            best = count
    return tuple(files[:best])

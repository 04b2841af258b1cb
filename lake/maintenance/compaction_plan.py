"""Which files of a table to merge next: the smallest ones, as many as possible, none that is large beside the rest.

The files are taken in the order of their rows. The longest run of the smallest files is merged in which the largest
holds at most 1 / GROWTH of all rows. So the file that a row is in has at least GROWTH times the rows after each merge,
and a row is rewritten at most log_GROWTH(rows of the largest file) times, however the files came. What is left alone
grows from file to file: a run of k files that is refused has more than GROWTH / (GROWTH - 1) times the rows of the run
of k - 1, so the number of small files is logarithmic too. (In a mergeable table rows become fewer by merging; those
that went are not rewritten again.)

**Delivery**: pure; files that are the same give the same answer. **Bounds**: `INPUTS_MAX` files, `Limits.file_bytes`
and `Limits.rows` of a merge; a file with half of either is left as it is.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

__all__ = ["FILES_MIN", "GROWTH", "INPUTS_MAX", "FileFacts", "Limits", "to_merge"]

FILES_MIN = 8
GROWTH = 4
INPUTS_MAX = 500


@dataclass(frozen=True, slots=True)
class FileFacts:
    """What a table's log says of a file: bytes, rows, and of the time column the lowest and highest value (microseconds
    since 1970 UTC, None: not known) and the number of nulls."""

    path: str
    size: int
    rows: int
    low_us: int | None = None
    high_us: int | None = None
    nulls: int = 0


@dataclass(frozen=True, slots=True)
class Limits:
    """The most that one merge may read, in bytes of its files and in rows."""

    file_bytes: int
    rows: int


def to_merge(files: Iterable[FileFacts], limits: Limits) -> tuple[FileFacts, ...]:
    """The files to merge into one; none when nothing is to be gained now."""
    small = sorted(
        (file for file in files if file.size * 2 < limits.file_bytes and file.rows * 2 < limits.rows),
        key=lambda file: (file.rows, file.path),
    )
    size = rows = best = 0
    for count, file in enumerate(small[:INPUTS_MAX], start=1):
        size += file.size
        rows += file.rows
        if size > limits.file_bytes or rows > limits.rows:
            break
        if count >= FILES_MIN and file.rows * GROWTH <= rows:
            best = count
    return tuple(small[:best])

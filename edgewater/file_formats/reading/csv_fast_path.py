"""Split clean CSV lines directly into columns, without creating an object for each row.

Lines are clean if they all have the same number of cells and each column is either always quoted or never quoted. Other
lines are parsed row by row in `csv_rows.py`, which gives the same result for clean lines.
"""

from __future__ import annotations

import csv
import itertools
from collections.abc import Sequence


def columns_of(lines: Sequence[str], delimiter: str, quote: str, width: int) -> list[Sequence[str]] | None:
    """Return the columns of `lines`, which include their line endings, or None unless they are clean with `width`
    cells.
    """
    if width < 2 or set(map(str.count, lines, itertools.repeat(delimiter))) != {width - 1}:
        return None
    if max(map(len, lines)) > csv.field_size_limit():
        return None  # The csv module rejects cells of that size.
    text = "".join(lines).replace("\r\n", "\n").replace("\r", "\n")
    cells = text.removesuffix("\n").replace("\n", delimiter).split(delimiter)
    columns: list[Sequence[str]] = [cells[index::width] for index in range(width)]
    if quote not in text:
        return columns
    unquoted = [_strip_quotes(column, quote) for column in columns]
    return None if None in unquoted else unquoted  # type: ignore[return-value]  # there is no None


def _strip_quotes(column: Sequence[str], quote: str) -> Sequence[str] | None:
    """Remove the quotes around every cell. Return None if the column has quotes anywhere else."""
    text = "\n".join(column)
    if quote not in text:
        return column
    inner = text[1:-1].replace(f"{quote}\n{quote}", "\n")
    # If there were two quotes per cell and none is left, each cell had exactly one at either end.
    return inner.split("\n") if text.count(quote) == 2 * len(column) and quote not in inner else None

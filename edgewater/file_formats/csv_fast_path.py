"""Lines of a clean CSV as whole columns, without an object for each row.

Clean is what needs no judgement: each line has the same number of cells, and a column has all of its cells in quotes or
none. Everything else is read row by row (`records.py`), which gives the same for clean lines.
"""

from __future__ import annotations

import csv
import itertools
from collections.abc import Sequence

__all__ = ["columns_of"]


def columns_of(lines: Sequence[str], delimiter: str, quote: str, width: int) -> list[Sequence[str]] | None:
    """The columns of lines with their ends; None where it is not certain that they have `width` cells each."""
    if width < 2 or set(map(str.count, lines, itertools.repeat(delimiter))) != {width - 1}:
        return None
    if max(map(len, lines)) > csv.field_size_limit():
        return None  # the csv module refuses cells of that size
    text = "".join(lines).replace("\r\n", "\n").replace("\r", "\n")
    cells = text.removesuffix("\n").replace("\n", delimiter).split(delimiter)
    columns: list[Sequence[str]] = [cells[at::width] for at in range(width)]
    if quote not in text:
        return columns
    unquoted = [_unquoted(column, quote) for column in columns]
    return None if None in unquoted else unquoted  # type: ignore[return-value]  # there is no None


def _unquoted(column: Sequence[str], quote: str) -> Sequence[str] | None:
    """Cells without the quotes around each of them; None where there are others."""
    text = "\n".join(column)
    if quote not in text:
        return column
    inner = text[1:-1].replace(f"{quote}\n{quote}", "\n")
    # Two for each cell, and all of them are gone: so one was at either end of it.
    return inner.split("\n") if text.count(quote) == 2 * len(column) and quote not in inner else None

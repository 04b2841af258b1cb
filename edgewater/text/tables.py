"""Measure, truncate and align text in columns for a terminal. East Asian characters are two columns wide.

Callers pass untrusted text through `escape_text` first.

Limits: a cell is at most `cell_width_max` wide. To fit a table to the terminal, cells are truncated down to
`CELL_WIDTH_MIN`, and then columns are dropped from the right until one remains. The result reports both.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from typing import NamedTuple

from edgewater.text.escaping import escape_text

__all__ = [
    "CELL_WIDTH_MIN",
    "TableText",
    "align_columns",
    "display_width",
    "escape_text",
    "format_table",
    "pad_to_width",
    "truncate_to_width",
]

CELL_WIDTH_MIN = 8
_GAP = "  "
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")


def display_width(text: str) -> int:
    """Return the number of terminal columns that `text` takes. Colour codes take none."""
    if "\x1b" in text:
        text = _COLOUR.sub("", text)
    if text.isascii():
        return len(text)
    return sum(map(_character_width, text))


def _character_width(character: str) -> int:
    if unicodedata.combining(character):
        return 0
    return 2 if unicodedata.east_asian_width(character) in "WF" else 1


def truncate_to_width(text: str, width: int, ellipsis: str = "…") -> str:
    """Truncate `text` to at most `width` columns, marking the cut with `ellipsis`."""
    if display_width(text) <= width:
        return text
    prefix = text[: max(0, width - len(ellipsis))]
    while prefix and display_width(prefix) > width - len(ellipsis):
        prefix = prefix[:-1]
    return (prefix + ellipsis)[:width]


def pad_to_width(text: str, width: int, right: bool = False) -> str:
    """Pad `text` with spaces to `width` columns. If `right` is true, align it to the right."""
    spaces = " " * max(0, width - display_width(text))
    return spaces + text if right else text + spaces


def align_columns(rows: Sequence[Sequence[str]], right: Sequence[bool] = ()) -> list[str]:
    """Return `rows` as lines with aligned columns. `right` says which columns are right-aligned."""
    return _format_rows(rows, [max(map(display_width, column)) for column in zip(*rows, strict=True)], right)


def _format_rows(rows: Sequence[Sequence[str]], widths: Sequence[int], right: Sequence[bool]) -> list[str]:
    right_aligned = [*right, *[False] * len(widths)]
    return [_GAP.join(map(pad_to_width, row, widths, right_aligned)).rstrip() for row in rows]


class TableText(NamedTuple):
    """The lines of a table, the number of columns dropped from the right, and whether any cell was truncated."""

    lines: list[str]
    columns_left_out: int
    cells_cut: bool


def format_table(
    rows: Sequence[Sequence[str]],
    right: Sequence[bool],
    *,
    width: int | None = None,
    whole: Sequence[bool] | None = None,
    cell_width_max: int = 64,
    ellipsis: str = "…",
) -> TableText:
    """Format `rows`, the first of which is the header, as aligned lines that fit in `width` (None: no limit).

    `right` says which columns are right-aligned. `whole` says which must not be truncated to fit, because a truncated
    number would read as a different number.
    """
    full_widths = [max(map(display_width, column)) for column in zip(*rows, strict=True)]
    max_widths = [min(column_width, cell_width_max) for column_width in full_widths]
    widths = max_widths
    if width is not None:
        min_widths = [
            column_width if uncut else min(column_width, CELL_WIDTH_MIN)
            for column_width, uncut in zip(max_widths, whole or [False] * len(max_widths), strict=True)
        ]
        column_count = _count_fitting_columns(min_widths, width)
        widths = _distribute_width(min_widths[:column_count], max_widths[:column_count], width)
    # Zipping with `widths` drops the columns that do not fit.
    lines = _format_rows(
        [
            [truncate_to_width(cell, column_width, ellipsis) for cell, column_width in zip(row, widths, strict=False)]
            for row in rows
        ],
        widths,
        right,
    )
    lines.insert(1, _GAP.join("-" * column_width for column_width in widths))
    cells_cut = any(a > b for a, b in zip(full_widths, widths, strict=False))
    return TableText(lines, len(full_widths) - len(widths), cells_cut)


def _count_fitting_columns(min_widths: Sequence[int], width: int) -> int:
    """Return how many columns fit in `width` at their minimum widths, but at least one."""
    total = 0
    for index, column_width in enumerate(min_widths):
        total += column_width + (len(_GAP) if index else 0)
        if total > width:
            return max(1, index)
    return len(min_widths)


def _distribute_width(min_widths: Sequence[int], max_widths: Sequence[int], width: int) -> list[int]:
    """Return column widths between their minimum and maximum that fit in `width`, widening the narrowest first."""
    widths = [min(column_width, max(1, width)) for column_width in min_widths]
    free = width - sum(widths) - len(_GAP) * (len(widths) - 1)
    growing = [index for index in range(len(widths)) if widths[index] < max_widths[index]]
    while free > 0 and growing:
        narrowest = min(widths[index] for index in growing)
        for index in growing:
            if widths[index] == narrowest and free > 0:
                widths[index] += 1
                free -= 1
        growing = [index for index in growing if widths[index] < max_widths[index]]
    return widths

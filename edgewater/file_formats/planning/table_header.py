"""Find the column names and units among the lines above a table's rows.

Those lines may be titles, pairs of keys and values, headings of groups of columns, names, units and statistics, and a
spreadsheet pads all of them to the table's width. The names are in the line that names the time column.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Sequence
from typing import NamedTuple

from edgewater.file_formats.reading.cell_kinds import classify_cell, count_filled, is_time_heading
from edgewater.file_formats.reading.number_formats import split_unit

Rows = Sequence[Sequence[str]]

_DATE_PATTERN = re.compile(r"[dMy]{1,4}[-/.][dMy]{1,4}[-/.][dMy]{1,4}.*|HH:mm.*", re.IGNORECASE)
"""Matches the date format that SMA inverters declare in the last line of their header."""
_STATISTIC_LABELS = frozenset(
    ["counter", "analog", "avg", "smp", "min", "max", "tot", "std", "wvc", "ts", "rn", "sum", "inst", "mean"]
)
_UNIT = re.compile(r"[(\[].*[)\]]|.{0,8}[°%/²³].{0,8}|deg.*|yr|mo|dy|hr|mn|sec|days|hours|volts?|amps?", re.IGNORECASE)
_UNIT_LABEL = re.compile(r"\W*(units?|einheit(en)?|unités?|utc|gmt|ts|[dmyhs]{2,4}\W[dmyhs\W]+)?\W*", re.IGNORECASE)
_FILLER = re.compile(r"[-=_+: ]*[-=_]{2}[-=_+: ]*|\d+[sdn]")
"""Matches a cell of a horizontal rule, or a column type such as 15s in the RDB files of the USGS."""


class Header(NamedTuple):
    """The names and units of a table's columns. `size` is the number of lines up to the last one that was used."""

    names: list[str]
    units: list[str]
    size: int
    date_pattern: str = ""


def is_filler_row(row: Sequence[str]) -> bool:
    """Return True for a line that separates the header from the rows."""
    cells = [cell.strip() for cell in row if cell.strip()]
    return bool(cells) and all(map(_FILLER.fullmatch, cells))


def read_header(block: Rows, time_columns: Sequence[int], name_row: int | None = None) -> Header:
    """Return the header in `block`, the lines above the rows. `name_row` is the line of the names, if it is known."""
    pattern = next((cell for cell in block[-1] if _DATE_PATTERN.fullmatch(cell)), "")
    if pattern:
        named = [row for row in block[:-1] if not _is_statistic_row(row)]
        names = (named or block)[-1] if name_row is None else block[name_row]
        units = block[-1] if names is not block[-1] and _may_be_units(block[-1]) else ()
        return Header(_stripped(names), [cell.strip() for cell in units], len(block), pattern)
    at = find_name_row(block, time_columns) if name_row is None else name_row
    below = list(itertools.takewhile(_has_only_words, block[at + 1 :]))
    names, used = _add_lower_names(block[at], below, time_columns)
    for groups in reversed(block[:at]):
        merged = _merge_group_headings(groups, names)
        if _count_distinct(merged, time_columns) > _count_distinct(names, time_columns):
            names = merged
    units = below[used] if used < len(below) and _may_be_units(below[used]) else ()
    return Header(_stripped(names), [cell.strip() for cell in units], at + 1 + used + bool(units))


def find_name_row(block: Rows, time_columns: Sequence[int]) -> int:
    """Return the index of the line with the names. Without `time_columns`, any column may be the time."""
    timed = [
        index
        for index, row in enumerate(block)
        if any(map(is_time_heading, _cells_at(row, time_columns)))
        and not (index and _are_units_of(row, block[index - 1], time_columns))
    ]
    if timed:
        # A line such as "Start date,2024-03-13" or "Interval,15" also begins with the name of a time.
        return max(timed, key=lambda index: (_has_only_words(block[index]), index))
    most = max(map(count_filled, block))
    named = [
        index
        for index, row in enumerate(block)
        if _has_only_words(row) and count_filled(row) == most and not _is_unit_row(row, time_columns)
    ]
    return named[-1] if named else 0


def _cells_at(row: Sequence[str], columns: Sequence[int]) -> list[str]:
    return [cell.strip() for index, cell in enumerate(row) if index in columns or not columns]


def _stripped(names: Sequence[str]) -> list[str]:
    return [cell.strip() or cell for cell in names]


def _has_only_words(row: Sequence[str]) -> bool:
    return all(classify_cell(cell) in {"word", "missing"} for cell in row)


def _may_be_units(row: Sequence[str]) -> bool:
    return count_filled(row) > 0 and all(len(cell.strip()) <= 24 for cell in row) and _has_only_words(row)


def _are_mostly_units(row: Sequence[str], time_columns: Sequence[int]) -> bool:
    cells = [cell.strip() for index, cell in enumerate(row) if index not in time_columns and cell.strip()]
    return 2 * sum(bool(split_unit("9" + cell)[1] or _UNIT.fullmatch(cell)) for cell in cells) >= len(cells) > 0


def _is_unit_row(row: Sequence[str], time_columns: Sequence[int]) -> bool:
    is_labelled = bool(time_columns) and all(map(_UNIT_LABEL.fullmatch, _cells_at(row, time_columns)))
    return is_labelled or _are_mostly_units(row, time_columns) or _is_statistic_row(row)


def _are_units_of(row: Sequence[str], above: Sequence[str], time_columns: Sequence[int]) -> bool:
    """Return True if a line such as "Time,°C,%" holds the units of the names above it."""
    labels = _cells_at(above, time_columns)
    is_repeated = [*map(str.lower, labels)] == [*map(str.lower, _cells_at(row, time_columns))]
    if not ((is_repeated or _is_unit_row(row, time_columns)) and _has_only_words(above)):
        return False
    is_named = all(
        name.strip() or not cell.strip() or index in time_columns
        for index, (name, cell) in enumerate(zip(above, row, strict=False))
    )
    return is_named and (any(map(is_time_heading, labels)) or not any(labels))


def _is_statistic_row(row: Sequence[str]) -> bool:
    cells = [cell.strip().lower() for cell in row if cell.strip()]
    return bool(cells) and all(cell in _STATISTIC_LABELS for cell in cells)


def _count_distinct(names: Sequence[str], time_columns: Sequence[int]) -> int:
    return len({name.strip() for index, name in enumerate(names) if index not in time_columns} - {""})


def _add_lower_names(row: Sequence[str], below: Rows, time_columns: Sequence[int]) -> tuple[list[str], int]:
    """Complete missing and repeated names from the lines below. Also return how many of those lines were used."""
    names = list(row)
    for used, lower in enumerate(below):
        pairs = list(itertools.zip_longest(names, lower, fillvalue=""))
        values = [(name.strip(), cell.strip()) for at, (name, cell) in enumerate(pairs) if at not in time_columns]
        if any(cell and not name for name, cell in values):
            merged = _merge_group_headings(names, lower)
        else:
            merged = [f"{name.strip()} {cell.strip()}".strip() for name, cell in pairs]
            is_distinctive = _count_distinct(merged, time_columns) > _count_distinct(names, time_columns)
            if not is_distinctive or _are_mostly_units(lower, time_columns):
                return [name if name.strip() else cell for name, cell in pairs], used
        names = [(name or cell) if at in time_columns else merged[at] for at, (name, cell) in enumerate(pairs)]
    return names, len(below)


def _merge_group_headings(groups: Sequence[str], names: Sequence[str]) -> list[str]:
    """Prefix repeated names with the heading above them: Inside Temp, Outside Temp."""
    heading = ""
    merged = []
    for group, name in itertools.zip_longest(groups, names, fillvalue=""):
        heading = group.strip() or heading
        repeated = name.strip() and names.count(name) > 1
        if repeated:
            merged.append(f"{heading} {name.strip()}")
        elif name.strip():
            merged.append(name)
        else:
            merged.append(group)
    return merged

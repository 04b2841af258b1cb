"""Give each column of strings a type that changes the meaning of none of its cells.

A column becomes numbers, booleans, dates or times only if every cell is one or marks a missing value. Digits with a
leading zero or a plus, and more digits than a number can hold, are identifiers and stay text. Texts lose the
spaces around them, so that a padded key joins.
"""

import contextlib
import re
from collections import Counter
from collections.abc import Collection, Mapping

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError, quote_value
from edgewater.file_formats import FileOptions
from edgewater.file_formats.reading.arrow_cells import ArrowCells
from edgewater.file_formats.reading.number_formats import (
    MISSING_MARKERS,
    analyze_separators,
    cell_shape,
    count_shapes,
    is_number,
    normalize_number,
)
from lake.file_tables.time_columns import TimeColumns

_IDENTIFIER = r"^(0[0-9]+|\+[0-9]{7,})$"
_INTEGER = re.compile(r"[+-]?9+")
_LONG_INTEGER = r"^[+-]?[0-9]{16,}$"
_OTHER_FLOAT = re.compile(r"[+-]?(9+([.,]9*)?e[+-]?9+|inf|infinity)", re.IGNORECASE)
"""Matches shapes such as that of 12E4, which are numbers only beside others."""
_GROUPED = re.compile(r"[+-]?9+([^9.,eE]9{3})+|[+-]?9+([.,]9{3}){2,}")
"""Matches shapes such as those of 123 456 and 192.168.100.200, which are numbers only beside one with a fraction."""


class _Column:
    """A column's cells without surrounding spaces, with null for each missing value."""

    def __init__(self, name: str, original: pa.Array) -> None:
        self.name = name
        self.text = trimmed = pc.utf8_trim_whitespace(original)
        is_missing = pc.is_in(pc.utf8_lower(trimmed), pa.array(["", *MISSING_MARKERS]))
        self.markers = sorted(filter(None, pc.unique(trimmed.filter(is_missing)).to_pylist()))
        self.cells = pc.if_else(is_missing, None, trimmed)
        self.filled = self.cells.drop_null()
        self.shapes = count_shapes(ArrowCells(self.filled)) if len(self.filled) else Counter[str]()
        numbers = [re.sub("[eE].*", "e+9", shape) for shape in self.shapes]
        self.evidence = analyze_separators(shape for shape in numbers if not _GROUPED.fullmatch(shape))
        self.implied = analyze_separators(numbers).proven
        """The decimal separators that the cells imply if they are all numbers."""
        self.is_numeric = any(map(is_number, self.shapes)) and all(map(_is_numeric, self.shapes))

    def find(self, pattern: str) -> str | None:
        """Return the first cell that matches a regular expression."""
        found = self.filled.filter(pc.match_substring_regex(self.filled, pattern))
        return found[0].as_py() if len(found) else None


def _is_numeric(shape: str) -> bool:
    return is_number(shape) or _OTHER_FLOAT.fullmatch(shape) is not None


def convert_columns(
    strings: Mapping[str, pa.Array],
    delimiter: str,
    options: FileOptions,
    text_columns: Collection[str],
    notes: list[str],
    *,
    default_zone: str,
) -> pa.Table:
    """Return the columns with their types, and append to `notes` what a user could have expected otherwise.

    Args:
        strings: The cells of each column, by its name.
        delimiter: The file's delimiter, or "" for a sheet.
        options: The user's decimal separator, order of dates and zone, if any.
        text_columns: The columns that are text whatever they hold, because their table has them as text.
        notes: The list to append to.
        default_zone: The zone of times for which neither the file nor `options` names one.

    Raises:
        RejectError: The user has to choose the order of day and month, or the zone.
    """
    columns = [_Column(name, cells) for name, cells in strings.items()]
    numeric = [column for column in columns if column.is_numeric and column.name not in text_columns]
    proven = {mark for column in numeric for mark in column.evidence.proven}
    cells = {column.name: column.cells for column in columns}
    times = TimeColumns(cells, {column.name: column.shapes for column in columns}, options, default_zone)

    result = {column.name: column.text for column in columns}
    for column in columns:
        stays_text = column.name in text_columns
        own_notes = [] if stays_text else notes
        if column.is_numeric:
            typed = _convert_numbers(column, delimiter, options.decimal, proven, own_notes)
        else:
            try:
                typed = _convert_others(column, times, own_notes)
            except RejectError:
                if not stays_text:
                    raise
                continue  # No answer would change a column that stays text.

        if typed is not None and stays_text:
            notes.append(_describe_kept_text(column.name, typed.type))
        elif typed is not None:
            result[column.name] = typed
            if column.markers:
                notes.append(f"column {quote_value(column.name)}: {', '.join(column.markers)} is stored as null")
    return pa.table(result)


def _describe_kept_text(name: str, kind: pa.DataType) -> str:
    """Say that a column stays text in its table, although the file's cells are all of the type `kind`."""
    if pa.types.is_temporal(kind):
        values = "dates" if pa.types.is_date(kind) else "times"
    else:
        values = "booleans" if pa.types.is_boolean(kind) else "numbers"
    return (
        f"column {quote_value(name)} stays text, because --replace keeps the types of a table; to store its cells as "
        f"{values}, remove the table with `edgewater lake drop`, and load the file again"
    )


def _convert_others(column: _Column, times: TimeColumns, notes: list[str]) -> pa.Array | None:
    shapes = column.shapes
    words = {shape.lower() for shape in shapes}
    if words & {"true", "false"} and words <= {"true", "false", "9"}:
        with contextlib.suppress(pa.ArrowInvalid):  # It has a digit other than 0 and 1.
            return column.cells.cast(pa.bool_())
        return None
    if 2 * sum(count for shape, count in shapes.items() if is_number(shape)) > shapes.total():
        cell = next(cell for cell in pc.unique(column.filled).to_pylist() if not _is_numeric(cell_shape(cell)))
        notes.append(f"column {quote_value(column.name)} is text, because it has {quote_value(cell)}")
        return None
    return times.convert(column.name, notes)


def _convert_numbers(
    column: _Column, delimiter: str, decimal: str, proven: set[str], notes: list[str]
) -> pa.Array | None:
    where = f"column {quote_value(column.name)}"
    identifier = column.find(_IDENTIFIER)
    if identifier is None and all(map(_INTEGER.fullmatch, column.shapes)):
        with contextlib.suppress(pa.ArrowInvalid):  # It has more digits than an integer can hold.
            return pc.utf8_ltrim(column.cells, "+").cast(pa.int64())
    if identifier := identifier or column.find(_LONG_INTEGER):
        notes.append(f"{where} is text, so that {identifier} stays as it is")
        return None
    # A sheet's real numbers always have a point, so the option can only apply to cells that were entered as text.
    if not delimiter and decimal == ",":
        decimal = "" if column.evidence.open | column.evidence.proven == {"."} else decimal
    mark = decimal or _detect_decimal(column, delimiter, proven)
    if mark is None or column.implied - {mark}:
        cell = column.find(r"[0-9][^0-9]")
        advice = "for numbers add --decimal . or --decimal ," if mark is None else "use one decimal separator"
        notes.append(f"{where} is text, because the meaning of {cell} is not clear; {advice}")
        return None
    is_usual = mark == "." and column.evidence.open == {"."} and delimiter != ";"
    if not (decimal or column.evidence.proven or is_usual) and (cell := column.find(r"[.,]")):
        notes.append(f"{where}: {cell} is read as {normalize_number(cell, mark)} (--decimal)")
    if mark == ".":
        with contextlib.suppress(pa.ArrowInvalid):  # It has thousands separators.
            return column.cells.cast(pa.float64())
    encoded = column.cells.dictionary_encode()
    numbers = [float(normalize_number(cell, mark)) for cell in encoded.dictionary.to_pylist()]
    return pa.array(numbers, pa.float64()).take(encoded.indices)


def _detect_decimal(column: _Column, delimiter: str, proven: set[str]) -> str | None:
    """Return a column's decimal separator, or None if it is unknown. `proven` has those of the whole file."""
    evidence = column.evidence
    if evidence.proven:
        return min(evidence.proven)
    if len(evidence.open) > 1 or any(map(_GROUPED.fullmatch, column.shapes)):
        return None
    mark = min(evidence.open, default=".")
    if column.find(r"^[+-]?0[.,]") or (mark == "." and delimiter != ";"):
        return mark
    # Files with decimal commas have points too, as in the version 1.10.
    if proven == {","} or (proven == {"."} and (mark == "." or delimiter == ",")):
        return min(proven)
    return mark if delimiter == ";" else None

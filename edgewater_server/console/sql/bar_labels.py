"""Find the numeric columns that label the bars of a result, such as an hour or a meter's number, and get no bar."""

import re
from collections.abc import Sequence

import pyarrow as pa

from lake.output.output_formats import is_number

from .numeric_keys import is_key_name

type _Rows = Sequence[Sequence[str | None]]

_CALENDAR_PARTS = {
    "year": range(1900, 3000),
    "isoyear": range(1900, 3000),
    "quarter": range(1, 5),
    "month": range(1, 13),
    "week": range(1, 54),
    "day": range(1, 32),
    "dayofmonth": range(1, 32),
    "dayofyear": range(1, 367),
    "dayofweek": range(8),
    "weekday": range(8),
    "dow": range(8),
    "isodow": range(1, 8),
    "hour": range(24),
    "hourofday": range(24),
    "minute": range(60),
}
"""The values tell a part of a time from an amount that is called `month` because it is a month's total."""
_CALENDAR_NAME = re.compile(r"""(?:date_?part\('|")?([a-z]+)(?:["'(].*)?""")
"""An alias such as `hour` or `hour_of_day`, or DuckDB's own name: `"hour"(ts)` or `date_part('hour', ts)`."""


def find_label_columns(schema: pa.Schema, rows: _Rows) -> set[int]:
    """Return the indexes of the labels among the numeric columns. `rows` has the cells as text.

    A label is named like an identifier or a part of a time. Or it is an integer that stands before the values, and is
    needed to tell the rows apart.
    """
    numbers = [index for index, field in enumerate(schema) if is_number(field.type)]
    integers = [index for index in numbers if pa.types.is_integer(schema.field(index).type)]
    names = schema.names
    named = {index for index in numbers if is_key_name(names[index])}
    named.update(index for index in integers if _is_calendar_part(names[index], [row[index] for row in rows]))

    values = [index for index in numbers if index not in named]
    labels = [index for index in range(len(schema)) if index not in values]
    for index in values[:-1]:
        if index not in integers or _tells_apart(labels, rows):
            break
        labels.append(index)
    return set(numbers).intersection(labels) if _tells_apart(labels, rows) else named


def _is_calendar_part(name: str, cells: list[str | None]) -> bool:
    match = _CALENDAR_NAME.fullmatch(name.lower().replace("_of_", "of"))
    if match is None or match[1] not in _CALENDAR_PARTS:
        return False
    numbers = [int(cell) for cell in cells if cell and cell.removeprefix("-").isdecimal()]
    return all(number in _CALENDAR_PARTS[match[1]] for number in numbers)


def _tells_apart(columns: list[int], rows: _Rows) -> bool:
    return len({tuple(row[index] for index in columns) for row in rows}) == len(rows)

"""Find the numeric columns of a result that say what was measured, such as a meter's number, and so are not drawn."""

import math
import re
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from decimal import Decimal

_KEY_NAME = re.compile(r"(?i:(?:^|[^a-z])(?:id|number|nr|serial|channel)|[^a-z]no)$|[a-z](?:Id|ID|Number|No)$")
"""`no` alone is a gas."""


@dataclass(frozen=True, slots=True, eq=False)
class NumberColumn:
    name: str
    values: list[int | float | Decimal | None]


def is_key_name(name: str) -> bool:
    """Return True if a column is named like an identifier.

    >>> [is_key_name(name) for name in ("meter_number", "sensorId", "number_of_stops", "humid")]
    [True, True, False, False]
    """
    return _KEY_NAME.search(name) is not None


def find_numeric_keys(columns: Sequence[NumberColumn], places: Sequence[Hashable]) -> list[NumberColumn]:
    """Return the columns that divide the rows into lines. At least one column remains to be drawn.

    A key has whole numbers that recur. It is named like one, or else it stands before the values and tells apart
    all the rows that have the same place. `places` has each row's time and texts.
    """
    candidates = [column for column in columns if _has_recurring_whole_numbers(column)]
    named = [column for column in candidates if is_key_name(column.name)]
    values = [column for column in columns if column not in named]
    if not values:
        return []

    leading = [column for column in candidates if column in values[:-1]]
    for count in range(len(leading) + 1):
        keys = named + leading[:count]
        if len(set(zip(places, *(key.values for key in keys), strict=True))) == len(places):
            return keys
    return named


def _has_recurring_whole_numbers(column: NumberColumn) -> bool:
    distinct = set(column.values)
    numbers = [value for value in distinct if value is not None]
    is_whole = all(math.isfinite(number) and number == int(number) for number in numbers)
    return bool(numbers) and is_whole and 2 * len(distinct) <= len(column.values)

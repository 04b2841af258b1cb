"""The view `wide`: a row for each device and time, and a column for each reading's name.

    device, ts, temperature, state, mode ...

Its columns come from the data (see `distinct_values`). Where a name was given twice at one time, the later value
counts. A name that is there as number and as text has two columns, `state` and `state_text`; one that would be a column
twice (`ts`, or `Temp` beside `temp`) gets a number: `ts_2`. A reading keeps the column that maintenance has recorded
for it (see `maintenance/column_recorder.py`), and jobs keep the types too (see `derived/pinned_columns.py`).

Limits: with more than NAMES_MAX names, a query may get only some of the columns (see `wide_selection.py`).
"""

import math
import re
from collections.abc import Sequence
from typing import NamedTuple

from edgewater import limits
from edgewater.errors import quote_value
from lake.tables.sql_quoting import quote_identifier, quote_literal

WIDE = "wide"
"""The name of the view. A table of that name hides it."""
NAMES_MAX = 1000
_SINGLE_STAGE_COLUMNS_MAX = 100
_PLACE = (
    f"(coalesce(epoch::HUGEINT, {1 << 63}) * {1 << 63} + coalesce(seq::HUGEINT, {1 << 46}) "
    f'* {limits.BATCH_ROWS_MAX + 1} + coalesce("row", {limits.BATCH_ROWS_MAX}))'
)
"""The order of a device's rows, by epoch, batch and row, as one number: DuckDB compares structs slowly. A transaction
may append rows without these. Null is then the highest value, as for `last` in `readings_1m`.
"""


class WideColumn(NamedTuple):
    """A column of the view, and the reading that it shows. That is empty for `count_column`."""

    name: str
    reading: str
    is_text: bool

    @property
    def source(self) -> tuple[str, bool]:
        """The values that the column shows, whatever its name."""
        return self.reading, self.is_text

    def describe(self) -> str:
        return f"the {'texts' if self.is_text else 'numbers'} of {quote_value(self.reading)}"


def wide_columns(numbers: Sequence[str], texts: Sequence[str], recorded: Sequence[WideColumn] = ()) -> list[WideColumn]:
    """Return a column for each name of `numbers` (in `readings`) and `texts` (in `readings_text`).

    A reading keeps its `recorded` column. That shows its numbers if it has any, and otherwise its texts.
    """
    both = {*numbers} & {*texts}
    readings = [WideColumn(name, name, False) for name in numbers]
    readings += [WideColumn(f"{name}_text" if name in both else name, name, True) for name in texts]

    recorded_by_role = _index_by_role(recorded)
    kept_names = {
        column.source: recorded_by_role[role].name
        for role, column in _index_by_role(readings).items()
        if role in recorded_by_role
    }

    taken = {"device", "ts", *(name.lower() for name in kept_names.values())}
    columns = []
    all_names = {column.name.lower() for column in readings}
    for column in sorted(readings):
        if column.source in kept_names:
            columns.append(column._replace(name=kept_names[column.source]))
            continue
        name = column.name.replace("\0", "")
        number = 2
        # A numbered name must not be the name of another reading, even of one that comes later.
        while name.lower() in taken or (number > 2 and name.lower() in all_names):
            name = f"{column.name}_{number}"
            number += 1
        taken.add(name.lower())
        columns.append(column._replace(name=name))
    return columns


def _index_by_role(columns: Sequence[WideColumn]) -> dict[tuple[str, bool], WideColumn]:
    """Return the columns by their reading, and by whether they are its second column, of texts beside numbers."""
    numbers = {column.reading for column in columns if not column.is_text}
    return {(column.reading, column.is_text and column.reading in numbers): column for column in columns}


def apply_pins(columns: Sequence[WideColumn], pins: Sequence[WideColumn], text: str) -> list[WideColumn]:
    """Return the lake's `columns` for a query with the lower-case SQL `text`, which keeps the columns `pins`.

    No other name gets a new meaning: a reading whose name is pinned to another gets a number that is still free, and a
    pinned reading also has its usual name if the query uses that.
    """
    sources = {column.source for column in (*columns, *pins)}
    numbers = [reading for reading, is_text in sources if not is_text]
    texts = [reading for reading, is_text in sources if is_text]
    usual = wide_columns(numbers, texts, columns)

    pins_by_source: dict[tuple[str, bool], list[WideColumn]] = {}
    for pin in pins:
        pins_by_source.setdefault(pin.source, []).append(pin)
    pinned_names = {pin.name.lower() for pin in pins}
    taken = pinned_names | {column.name.lower() for column in usual}

    result = []
    for column in usual:
        same_source = pins_by_source.get(column.source, [])
        if column.name.lower() not in pinned_names:
            if not same_source or is_named(column, text):
                same_source.append(column)
        elif not same_source:  # The usual name is pinned to another reading.
            number = 2
            while f"{column.name}_{number}".lower() in taken:
                number += 1
            free_name = f"{column.name}_{number}"
            same_source.append(column._replace(name=free_name))
            taken.add(free_name.lower())
        result += sorted(same_source)
    return result


def is_named(column: WideColumn, text: str) -> bool:
    """Return True if the lower-case SQL `text` has the column's name as a word."""
    name = column.name.replace('"', '""').lower()
    return name in text and re.search(rf"(?<!\w){re.escape(name)}(?!\w)", text) is not None


def count_column(columns: Sequence[WideColumn]) -> WideColumn:
    """Return the column that counts a row's values without a column. Its name differs from those of `columns`."""
    name = "values_not_shown"
    taken = {column.name.lower() for column in columns}
    while name in taken:
        name += "_"
    return WideColumn(name, "", False)


def select_readings(columns: Sequence[WideColumn], condition: str = "") -> str:
    """Return a SELECT of the readings that the view pivots. Of two with the same name, the higher `place` counts."""
    where = f" WHERE {condition}" if condition else ""
    rows = f"SELECT device, ts, {_PLACE} AS place, name, value, NULL::VARCHAR AS text FROM readings{where}"  # noqa: S608
    if any(column.is_text or not column.reading for column in columns):
        rows += f" UNION ALL SELECT device, ts, {_PLACE}, name, NULL, value FROM readings_text{where}"  # noqa: S608
    return rows


def wide_sql(columns: Sequence[WideColumn]) -> str:
    """Return the view's SELECT, which reads `readings` and, where there are texts, `readings_text`."""
    rows = select_readings(columns)
    if len(columns) > _SINGLE_STAGE_COLUMNS_MAX:
        return _pivot_in_blocks(columns, rows)

    selected = ["device", "ts"]
    for column in columns:
        if column.reading:
            value = _select_last_value(column, f"name = {_constant(column.reading)}")
        else:
            value = _count_other_names(columns)
        selected.append(f"{value} AS {quote_identifier(column.name)}")
    return f"SELECT {', '.join(selected)} FROM ({rows}) GROUP BY device, ts"  # noqa: S608 - names are quoted


def _pivot_in_blocks(columns: Sequence[WideColumn], rows: str) -> str:
    """Pivot `rows` into one row for each block of names, and then merge the blocks of each device and time.

    A single stage compares each reading with all n names, and these two stages with about 2 * sqrt(n). DuckDB's own
    PIVOT is faster still, but a filter on it does not reach the files.
    """
    readings = dict.fromkeys(column.reading for column in columns if column.reading)
    positions = {reading: position for position, reading in enumerate(readings)}
    block_size = math.isqrt(len(readings))

    aggregates = {}
    selected = ["device", "ts"]
    for column in columns:
        if column.reading:
            block, slot = divmod(positions[column.reading], block_size)
            alias = f"text_{slot}" if column.is_text else f"number_{slot}"
            aggregates[alias] = _select_last_value(column, f"slot = {slot}")
            value = f"any_value(CASE WHEN block = {block} THEN {alias} END)"
        else:
            aggregates["other_names"] = _count_other_names(columns)
            value = "sum(other_names)"
        selected.append(f"{value} AS {quote_identifier(column.name)}")

    names = f"SELECT unnest([{', '.join(map(_constant, readings))}]) AS name, unnest(range({len(readings)})) AS number"
    slots = f"SELECT name, number // {block_size} AS block, number % {block_size} AS slot FROM ({names})"  # noqa: S608
    block_values = ", ".join(f"{aggregate} AS {alias}" for alias, aggregate in aggregates.items())
    blocks = f"""SELECT device, ts, block, {block_values}
        FROM ({rows}) LEFT JOIN ({slots}) USING (name) GROUP BY device, ts, block"""  # noqa: S608 - names are quoted
    return f"SELECT {', '.join(selected)} FROM ({blocks}) GROUP BY device, ts"  # noqa: S608 - names are quoted


def _select_last_value(column: WideColumn, condition: str) -> str:
    # With FILTER in place of CASE, DuckDB copies the inputs of all aggregates for each, which takes quadratic memory.
    source = "text" if column.is_text else "value"
    return f"arg_max({source}, CASE WHEN {condition} THEN place END)"


def _count_other_names(columns: Sequence[WideColumn]) -> str:
    shown = ", ".join(_constant(column.reading) for column in columns)
    return f"(count(DISTINCT name) FILTER (name NOT IN ({shown})))::DOUBLE"


def _constant(name: str) -> str:
    # A device may send any name, and SQL ends at a NUL character.
    return quote_literal(name).replace("\0", "' || chr(0) || '")

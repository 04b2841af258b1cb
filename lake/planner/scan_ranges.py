"""Split the sort of a scan into consecutive ranges of device and time, because DuckDB needs many times the rows' size.

A first query samples the rows, each with a probability proportional to its decoded size, and picks the keys at which
ranges begin. The sizes of files would mislead, since they are compressed. The files' own order does not help either:
each is sorted only by itself, and not by `epoch` and `seq`.

Guarantees: whatever the sample is, each row is in exactly one range, and the ranges have the order of one ORDER BY.

Limits: the selected columns are read once more for the sample. Rows with the same device and time stay in one range.
Each range reads every row group that may have its keys, so the time grows faster than the rows if files are unsorted.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from lake.query.engine import run_query
from lake.query.limits import QueryLimits
from lake.query.relations import SQL_TYPES, Relation
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column

RANGE_BYTES = 48_000_000
_SAMPLES_PER_RANGE = 256
"""With this many, the size of a range varies by about 6 %."""
_ROW_OVERHEAD_BYTES = 48
_VALUE_BYTES = 8
_KEY_TYPES = ("string", "byte", "short", "integer", "long", "date", "timestamp")
"""The types whose values are the same after a cast to text and back."""

_Boundary = tuple[str | None, ...]
"""The first key of a range, with each value as text. A null sorts after all other values."""


@dataclass(frozen=True, slots=True)
class Filter:
    """A condition in SQL, with a value for each `?`."""

    sql: str
    parameters: tuple[object, ...] = ()


@dataclass(frozen=True, slots=True)
class Select:
    """The statement of a scan. If `columns` is None, it selects all."""

    table: str
    columns: Sequence[str] | None
    filters: Sequence[Filter]
    order: Sequence[str]

    @property
    def source_sql(self) -> str:
        """The FROM and WHERE clauses."""
        sql = f"FROM {quote_identifier(self.table)}"
        if self.filters:
            sql += f" WHERE {' AND '.join(condition.sql for condition in self.filters)}"
        return sql

    @property
    def sql(self) -> str:
        selected = "*" if self.columns is None else ", ".join(map(quote_identifier, self.columns))
        sql = f"SELECT {selected} {self.source_sql}"
        if self.order:
            sql += f" ORDER BY {', '.join(map(quote_identifier, self.order))}"
        return sql

    @property
    def parameters(self) -> list[object]:
        return [value for condition in self.filters for value in condition.parameters]


def split_into_ranges(select: Select, relation: Relation, limits: QueryLimits) -> list[Select]:
    """Return statements whose results, one after another, are the result of `select` on the table `relation`."""
    keys = _choose_keys(select, relation)
    if not keys:
        return [select]

    boundaries = _find_boundaries(select, relation, keys, limits)
    ranges = pairwise([None, *boundaries, None])
    return [replace(select, filters=[*select.filters, *_build_range(keys, low, high)]) for low, high in ranges]


def _choose_keys(select: Select, relation: Relation) -> list[Column]:
    """Return the leading sort columns, up to the time, by which the rows can be divided."""
    columns = {column.name: column for column in relation.columns}
    keys = []
    for name in select.order:
        column = columns[name]
        # A filter on a merged value would not spare a range the merging of all other rows.
        if column.type not in _KEY_TYPES or column.fold not in (None, "key"):
            break
        keys.append(column)
        if name != "device":
            break
    return keys


def _find_boundaries(
    select: Select, relation: Relation, keys: Sequence[Column], limits: QueryLimits
) -> list[_Boundary]:
    """Return the first key of each range but the first, in ascending order."""
    columns = list(relation.columns)
    if select.columns is not None:
        names = {*select.columns, *select.order}
        columns = [column for column in columns if column.name in names]
    sizes = [str(_ROW_OVERHEAD_BYTES), *map(_build_size_sql, columns)]

    # The aliases cannot collide with the table's columns, which only the innermost SELECT sees.
    aliases = [f"key_{number}" for number in range(len(keys))]
    selected = ", ".join(f"{quote_identifier(key.name)} AS {alias}" for key, alias in zip(keys, aliases, strict=True))
    order = ", ".join(aliases)
    sample_bytes = RANGE_BYTES // _SAMPLES_PER_RANGE
    sql = f"""
        WITH sizes AS (SELECT {selected}, {_build_sum_sql(sizes)} AS bytes {select.source_sql}),
        samples AS (
            SELECT {order}, sum(greatest(bytes, {sample_bytes})) AS bytes
            FROM sizes WHERE random() * {sample_bytes} < bytes GROUP BY {order}
        ),
        totals AS (SELECT *, sum(bytes) OVER (ORDER BY {order}) AS total FROM samples)
        SELECT {", ".join(f"{alias}::VARCHAR" for alias in aliases)} FROM totals
        WHERE total > bytes AND total // {RANGE_BYTES} > (total - bytes) // {RANGE_BYTES}
        ORDER BY total
    """  # noqa: S608 - names are quoted

    # In other zones, the text of an old time can lack the seconds of its offset.
    result = run_query([relation], sql, select.parameters, replace(limits, timezone="UTC"), keep=True).arrow()
    return list(zip(*(column.to_pylist() for column in result.columns), strict=True))


def _build_size_sql(column: Column) -> str:
    """Return SQL for roughly the bytes that a value of `column` takes in memory."""
    name = quote_identifier(column.name)
    if column.type == "string":
        return f"{_VALUE_BYTES} + coalesce(strlen({name}), 0)"
    if column.type == "binary":
        return f"{_VALUE_BYTES} + coalesce(octet_length({name}), 0)"
    if column.type.startswith("array"):
        return f"{_VALUE_BYTES} * (1 + coalesce(len({name}), 0))"
    return str(_VALUE_BYTES)


def _build_sum_sql(terms: Sequence[str]) -> str:
    """Return the sum as a balanced tree, because a table can have more columns than DuckDB allows levels."""
    if len(terms) == 1:
        return terms[0]
    middle = len(terms) // 2
    return f"({_build_sum_sql(terms[:middle])}) + ({_build_sum_sql(terms[middle:])})"


def _build_range(keys: Sequence[Column], low: _Boundary | None, high: _Boundary | None) -> list[Filter]:
    """Return the filters for the rows from `low` until before `high`. None leaves that end open."""
    filters = []
    if low is not None:
        before_low = _build_before(keys, low)
        filters.append(Filter(f"{before_low.sql} IS NOT TRUE", before_low.parameters))
    if high is None:
        return filters
    filters.append(_build_before(keys, high))

    # These plain comparisons follow from the filters above. Unlike those, they let DuckDB skip row groups.
    for index, key in enumerate(keys):
        first = None if low is None else low[index]
        last = high[index]
        if last is not None:
            filters.append(_compare(key, "<=", last))
            if first is not None:
                filters.append(_compare(key, ">=", first))
        if low is None or first != last:
            break
    return filters


def _build_before(keys: Sequence[Column], boundary: _Boundary) -> Filter:
    """Return a filter that is true for the rows that sort before `boundary`, and false or null for the others."""
    key, value = keys[0], boundary[0]
    if value is None:
        less = Filter(f"({quote_identifier(key.name)} IS NOT NULL)")
        equal = Filter(f"({quote_identifier(key.name)} IS NULL)")
    else:
        less = _compare(key, "<", value)
        equal = _compare(key, "=", value)
    if len(keys) == 1:
        return less

    rest = _build_before(keys[1:], boundary[1:])
    return Filter(f"({less.sql} OR ({equal.sql} AND {rest.sql}))", less.parameters + equal.parameters + rest.parameters)


def _compare(key: Column, operator: str, value: str) -> Filter:
    return Filter(f"({quote_identifier(key.name)} {operator} CAST(? AS {SQL_TYPES[key.type]}))", (value,))

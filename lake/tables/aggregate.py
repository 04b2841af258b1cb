"""Mergeable aggregates: compute partial rows from a batch, and build the SQL that merges them into one row per group.

A writer appends one partial row per group and transaction. Queries merge them, so late data is always included. Each
column's merge rule is stored in its metadata as `edgewater.fold`:

    key                 part of the group
    sum, min, max       of the partial values; nulls are ignored
    mean(n)             mean of partial means weighted by the counts in column n
    m2(n, mean)         sum of squared deviations: the partial ones plus n_i (mean_i - mean)^2 each; Chan,
                        Golub and LeVeque (1979) for any number of parts; variance is m2 / (count - 1)
    first(a, b ...)     the value whose (a, b ...) sorts first;  last(a, b ...)  sorts last

NaN is counted separately and excluded from sums, means, minima and maxima. Infinities are ordinary values: sums and
means follow IEEE 754, and the m2 of a group that has one is NaN. `compaction/arrow_folding.py` repeats these rules.

Guarantees: the result does not depend on how rows are split into batches, except for rounding in sums.

Limits: the cost is one pass over the rows, plus a sort if they are out of order. Memory holds a few arrays of the
batch's length.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.streams import READINGS
from lake.tables.minute_view import MINUTES, floor_to_minute
from lake.tables.schema import READINGS_1M
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column

_KEYS = ["minute", "device", "name"]
_ORDER = ["ts", "epoch", "seq", "row"]
_MERGE_RULE = re.compile(r"(key|sum|min|max|mean|m2|first|last)(?:\(([a-z0-9_]+(?:, [a-z0-9_]+)*)\))?")


@dataclass(frozen=True, slots=True)
class MergeRule:
    """A column's merge rule, such as `m2(count, mean)`. The arguments are the names of columns."""

    function: str
    arguments: tuple[str, ...]


def lacks_minutes(tables: Mapping[str, object]) -> bool:
    """Return True if `tables` has rows for `readings`, but not their partial rows."""
    return READINGS in tables and MINUTES not in tables


def add_minutes(tables: Mapping[str, pa.Table]) -> Mapping[str, pa.Table]:
    """Return `tables` with the partial rows of its readings, unless it has them already."""
    if not lacks_minutes(tables):
        return tables
    partials = partials_from(tables[READINGS])
    return {**tables, MINUTES: partials} if partials.num_rows else tables


def partials_from(readings: pa.Table) -> pa.Table:
    """Aggregate `readings` into partial rows (`schema.READINGS_1M`), one per device, name and minute with a non-null
    value.

    Rows that are marked with an unset clock are skipped, because they would stay in the wrong minute forever.
    """
    if "unset_clock" in readings.column_names and readings["unset_clock"].null_count < readings.num_rows:
        readings = readings.filter(pc.is_null(readings["unset_clock"]))
    # Arrow cannot group by a column whose chunks have different dictionaries.
    rows = readings.select([*_ORDER, "device", "name", "value"]).unify_dictionaries()
    if rows["value"].null_count:
        rows = rows.filter(pc.is_valid(rows["value"]))
    if rows.num_rows == 0:
        return READINGS_1M.empty_table()
    value = rows["value"]
    nan = pc.is_nan(value)
    order = pc.sort_indices(rows, sort_keys=[(name, "ascending") for name in _ORDER])
    groups = (
        pa.table(
            {
                "minute": floor_to_minute(rows["ts"]),
                "device": rows["device"],
                "name": rows["name"],
                "value": pc.if_else(nan, pa.scalar(None, pa.float64()), value) if pc.any(nan).as_py() else value,
                "nan": nan,
                "rank": pc.inverse_permutation(order.cast(pa.int64())),
            }
        )
        .group_by(_KEYS, use_threads=False)
        .aggregate(
            [
                *(("value", name) for name in ("count", "sum", "min", "max", "mean", "variance")),
                ("nan", "sum"),
                ("rank", "min"),
                ("rank", "max"),
            ]
        )
    )
    columns = {
        **{name: groups[name] for name in _KEYS},
        "count": groups["value_count"],
        "nan_count": groups["nan_sum"],
        **{name: groups[f"value_{name}"] for name in ("sum", "min", "max", "mean")},
        "m2": pc.multiply(groups["value_variance"], groups["value_count"].cast(pa.float64())),
        **_take_boundary_columns(rows, order.take(groups["rank_min"]), "first"),
        **_take_boundary_columns(rows, order.take(groups["rank_max"]), "last"),
    }
    return pa.table(
        {field.name: _cast_to_field(columns[field.name], field) for field in READINGS_1M}, schema=READINGS_1M
    )


def _take_boundary_columns(rows: pa.Table, indices: pa.Array, end: str) -> dict[str, pa.ChunkedArray]:
    """Return the readings at `indices` as the columns for each group's `end`, which is "first" or "last"."""
    selected = rows.select([*_ORDER, "value"]).take(indices)
    return {**{f"{end}_{name}": selected[name] for name in _ORDER}, end: selected["value"]}


def _cast_to_field(column: pa.ChunkedArray, field: pa.Field) -> pa.ChunkedArray:
    return column if column.type == field.type else column.cast(field.type)


def is_mergeable(columns: Iterable[Column]) -> bool:
    """Return True if a table with `columns` holds partial rows."""
    return any(column.fold for column in columns)


def build_merge_sql(columns: Iterable[Column], source: str) -> str:
    """Return a SELECT that merges the partial rows of `source` into one row per group.

    Raise RejectError for a missing or unknown merge rule.
    """
    columns = list(columns)
    keys = [column.name for column in columns if column.fold == "key"]
    selected = ", ".join(f"{_build_merge_expression(column)} AS {quote_identifier(column.name)}" for column in columns)
    grouped = f" GROUP BY {', '.join(map(quote_identifier, keys))}" if keys else ""
    return f"SELECT {selected} FROM {source}{grouped}"  # noqa: S608 - names are quoted


def parse_merge_rule(column: Column) -> MergeRule:
    """Return the merge rule of `column`. Raise RejectError if it is missing or unknown."""
    if not column.fold:
        raise RejectError(
            f"column {quote_value(column.name)} has no merge rule, but the table holds partial rows that are merged "
            "when read; write these rows to another table, or give the column a rule in its metadata edgewater.fold"
        )
    match = _MERGE_RULE.fullmatch(column.fold)
    if match is None:
        raise RejectError(
            f"column {quote_value(column.name)} folds by {quote_value(column.fold)}, "
            "which this Edgewater does not know; "
            "upgrade it, or read the table's _partials"
        )
    return MergeRule(match[1], tuple(match[2].split(", ")) if match[2] else ())


def _build_merge_expression(column: Column) -> str:
    merge_rule = parse_merge_rule(column)
    rule = merge_rule.function
    name = quote_identifier(column.name)
    arguments = [quote_identifier(argument) for argument in merge_rule.arguments]
    if rule == "key":
        return name
    if rule == "sum":
        return f"sum({name})::BIGINT" if column.type == "long" else f"sum({name})"
    if rule in ("min", "max"):
        return f"{rule}({name})"
    if rule == "mean":
        (count,) = arguments
        return _mean_sql(name, count)
    if rule == "m2":
        count, mean = arguments
        # The list has one entry per partial row of the group. DuckDB builds it only if the query uses m2.
        parts = f"list({{'n': {count}, 'mean': {mean}, 'm2': {name}}})"
        deviations = f"lambda part: part.m2 + part.n * (part.mean - {_mean_sql(mean, count)}) ** 2"
        # Threads fill the list in any order, which would change the sum's last digit between runs.
        return f"list_sum(list_sort(list_transform({parts}, {deviations})))"
    order = f"({', '.join(arguments)})"
    return f"arg_{'min' if rule == 'first' else 'max'}({name}, {order})"


def _mean_sql(mean: str, count: str) -> str:
    return f"sum({mean} * {count}) / sum({count})"

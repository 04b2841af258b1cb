"""Merge sorted partial rows in Arrow, which takes a fraction of DuckDB's CPU time.

This repeats the merge rules of `aggregate.py`, whose SQL defines them. `test_arrow_folding.py` compares the two.

Guarantees: for rows that `can_fold_in_arrow()` accepts, the result equals that of the SQL, except for rounding in sums.
Among rows that tie for first or last, the earliest wins, as it does in DuckDB with one thread.

Limits: memory holds a few arrays of the rows' length.
"""

import math
from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from lake.compaction.row_order import find_key_starts, sort_rows
from lake.tables.aggregate import MergeRule, parse_merge_rule
from lake.tables.large_values import is_list_type
from lake.transaction_log.records import Column

_GROUP = "edgewater group"
_ROW = "edgewater row"
_INT64_MAX = (1 << 63) - 1


def can_fold_in_arrow(rows: pa.Table, columns: Sequence[Column]) -> bool:
    """Return True if Arrow merges every column as SQL does. Raise RejectError for a missing or unknown merge rule."""
    return all(_can_fold_column(rows, column) for column in columns)


def _can_fold_column(rows: pa.Table, column: Column) -> bool:
    rule = parse_merge_rule(column)
    if not set(rule.arguments) <= set(rows.column_names):
        return False  # SQL finds a column whatever its case, or names the missing one.
    values = rows[column.name]
    arguments = [rows[name] for name in rule.arguments]

    if rule.function in ("key", "min", "max"):
        return not is_list_type(values.type)
    if rule.function == "sum":
        return _can_sum(values)
    if rule.function in ("first", "last"):
        # SQL skips a row whose only sort key is null, but sorts a null among several keys last.
        return bool(arguments) and not any(key.null_count or is_list_type(key.type) for key in arguments)
    count, *means = arguments
    return _can_sum(count) and all(numbers.type == pa.float64() for numbers in (values, *means))


def _can_sum(values: pa.ChunkedArray) -> bool:
    """Return True if a sum has the type of `values`, and cannot overflow. Arrow would wrap around silently."""
    if values.type != pa.int64():
        return bool(values.type == pa.float64())
    bounds = pc.min_max(values).as_py()
    largest: int = max(abs(bounds["min"] or 0), abs(bounds["max"] or 0))
    return largest * len(values) <= _INT64_MAX


def fold_in_arrow(rows: pa.Table, columns: Sequence[Column]) -> pa.Table:
    """Return one row for each key of the sorted `rows`, in order. No first or last value may be null."""
    rules = {column.name: parse_merge_rule(column) for column in columns}
    groups = _Groups(rows, [name for name, rule in rules.items() if rule.function == "key"])
    boundaries = {rule for rule in rules.values() if rule.function in ("first", "last")}
    boundary_rows = {rule: groups.find_boundary_rows(rule) for rule in boundaries}

    merged = []
    for name, rule in rules.items():
        if rule.function == "key":
            merged.append(rows[name].take(groups.starts))
        elif rule in boundary_rows:
            merged.append(rows[name].take(boundary_rows[rule]))
        elif rule.function == "mean":
            merged.append(groups.compute_mean(name, *rule.arguments))
        elif rule.function == "m2":
            merged.append(groups.compute_m2(name, *rule.arguments))
        elif rule.function == "sum":
            merged.append(groups.aggregate(rows[name], "sum"))
        else:
            merged.append(groups.find_extreme(rows[name], rule.function))
    return pa.table(merged, schema=rows.schema)


class _Groups:
    """Sorted rows, grouped by their keys. Each method returns one value for each group, in order."""

    def __init__(self, rows: pa.Table, keys: Sequence[str]) -> None:
        is_start = find_key_starts(rows, keys)
        self.starts = pc.indices_nonzero(is_start)
        self._rows = rows
        self._ends = pc.indices_nonzero(pa.concat_arrays([is_start[1:], pa.array([True])]))
        self._group_of_row = pc.cumulative_sum(is_start.cast(pa.int32()), start=-1)
        self._means: dict[tuple[str, str], pa.ChunkedArray] = {}

    def aggregate(self, values: pa.ChunkedArray, function: str) -> pa.ChunkedArray:
        """Apply one of Arrow's grouped aggregate functions. They ignore nulls."""
        grouped = pa.table({_GROUP: self._group_of_row, "values": values}).group_by(_GROUP, use_threads=False)
        return sort_rows(grouped.aggregate([("values", function)]), [_GROUP])[f"values_{function}"]

    def find_extreme(self, values: pa.ChunkedArray, function: str) -> pa.ChunkedArray:
        """Return the "min" or "max". Arrow would skip NaN, which in SQL is the highest number."""
        if not pa.types.is_floating(values.type) or not pc.any(is_nan := pc.is_nan(values)).as_py():
            return self.aggregate(values, function)

        numbers = self.aggregate(pc.if_else(is_nan, None, values), function)
        nans = pc.if_else(self.aggregate(is_nan, "any"), pa.scalar(math.nan, values.type), None)
        return pc.coalesce(numbers, nans) if function == "min" else pc.coalesce(nans, numbers)

    def compute_mean(self, mean: str, count: str) -> pa.ChunkedArray:
        """Return the mean of the column `mean`, weighted by the column `count`."""
        if (mean, count) not in self._means:
            total = self.aggregate(pc.multiply(self._rows[mean], _to_double(self._rows[count])), "sum")
            self._means[mean, count] = pc.divide(total, _to_double(self.aggregate(self._rows[count], "sum")))
        return self._means[mean, count]

    def compute_m2(self, m2: str, count: str, mean: str) -> pa.ChunkedArray:
        """Return the sum of squared deviations from the group's mean."""
        deviations = pc.subtract(self._rows[mean], self.compute_mean(mean, count).take(self._group_of_row))
        squares = pc.multiply(_to_double(self._rows[count]), pc.multiply(deviations, deviations))
        return self.aggregate(pc.add(self._rows[m2], squares), "sum")

    def find_boundary_rows(self, rule: MergeRule) -> pa.ChunkedArray:
        """Return the index of the row that sorts first or last by the rule's columns."""
        indices = pa.arange(0, self._rows.num_rows)
        sort_keys = {_GROUP: self._group_of_row, **{name: self._rows[name] for name in rule.arguments}}
        ordered = sort_rows(pa.table({**sort_keys, _ROW: indices}), list(sort_keys))
        if rule.function == "first":
            return ordered[_ROW].take(self.starts)

        earliest_ties = pc.cumulative_max(pc.if_else(find_key_starts(ordered, list(sort_keys)), indices, 0))
        return ordered[_ROW].take(earliest_ties.take(self._ends))


def _to_double(numbers: pa.ChunkedArray) -> pa.ChunkedArray:
    return numbers.cast(pa.float64(), safe=False)

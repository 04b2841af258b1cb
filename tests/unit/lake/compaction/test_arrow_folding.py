"""Folding in Arrow against the SQL that defines the merge rules, on generated rows."""

import math
import random

import duckdb
import pyarrow as pa
import pytest

from edgewater.errors import RejectError
from edgewater.limits import MIB
from lake.compaction import partial_folding
from lake.compaction.arrow_folding import can_fold_in_arrow, fold_in_arrow
from lake.compaction.partial_folding import fold_repeated_keys
from lake.compaction.row_order import sort_rows
from lake.tables.aggregate import build_merge_sql
from lake.tables.schema import READINGS_1M, arrow_schema, columns_from_schema
from lake.transaction_log.records import Column

FLOATS = [-math.inf, -2.5, -0.0, 0.0, 0.1, 1.0, 7.25, math.inf, math.nan, -math.nan]
SCALARS = {
    "boolean": [False, True],
    "byte": [-128, 0, 127],
    "short": [-(2**15), 1, 2**15 - 1],
    "integer": [-(2**31), 1, 2**31 - 1],
    "long": [-(2**63), -1, 0, 2**63 - 1],
    "float": FLOATS,
    "double": [*FLOATS, -1.7e308, 1.7e308],
    "string": ["", "a", "a\0", "B", "\uffff", "\U0001f600"],
    "binary": [b"", b"\0", b"\x7f", b"\x80"],
    "date": [-1, 0, 20_000],
    "timestamp": [-1, 0, 1_767_225_600_000_000],
}
ARRAYS = [[], [1.0], [1.0, -2.0], [1.0, math.nan], [1.0, None], [-math.inf], [math.nan]]
KEY = Column("k", "long", "key")
ROWS = 600


def generate_rows(draw, choices):
    """Return the columns and sorted rows with values from `choices`. By default, a group has about three rows."""
    choices = {KEY: range(ROWS // 3), **choices}
    values = {column.name: draw.choices(options, k=ROWS) for column, options in choices.items()}
    return tuple(choices), sort_rows(pa.table(values, arrow_schema(choices)), list_keys(choices))


def list_keys(columns):
    return [column.name for column in columns if column.fold == "key"]


def merge_in_sql(rows, columns):
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.register("partials", rows)
        merged = pa.table(connection.sql(build_merge_sql(columns, "partials")))
    return sort_rows(merged.cast(rows.schema), list_keys(columns))


def assert_same_rows(actual, expected):
    assert actual.schema == expected.schema
    for name in expected.column_names:
        if pa.types.is_floating(expected[name].type):
            assert actual[name].is_null() == expected[name].is_null(), name
            numbers = pytest.approx(expected[name].drop_null().to_pylist(), rel=1e-12, nan_ok=True)
            assert actual[name].drop_null().to_pylist() == numbers, name
        else:
            assert repr(actual[name].to_pylist()) == repr(expected[name].to_pylist()), name


def assert_arrow_folds_like_sql(columns, rows):
    assert can_fold_in_arrow(rows, columns)
    assert_same_rows(fold_in_arrow(rows, columns), merge_in_sql(rows, columns))


def fold(rows, columns):
    return fold_repeated_keys(rows, "t", columns, 64 * MIB)


@pytest.mark.parametrize("kind", SCALARS)
def test_minimum_and_maximum_equal_those_of_sql(kind, seed):
    choices = {Column(rule, kind, rule): [*SCALARS[kind], None] for rule in ("min", "max")}
    assert_arrow_folds_like_sql(*generate_rows(random.Random(seed), choices))


@pytest.mark.parametrize("kind", SCALARS)
def test_keys_form_the_same_groups_as_in_sql(kind, seed):
    choices = {KEY: [None, 1], Column("other", kind, "key"): [*SCALARS[kind], None], Column("n", "long", "sum"): [1]}
    assert_arrow_folds_like_sql(*generate_rows(random.Random(seed), choices))


def test_table_without_keys_folds_to_one_row():
    columns = (Column("n", "long", "sum"),)
    assert fold(pa.table({"n": [1, None, 2]}, arrow_schema(columns)), columns).to_pylist() == [{"n": 3}]


@pytest.mark.parametrize("order", ["a", "a, b", "b, a, b"])
@pytest.mark.parametrize("kind", SCALARS)
def test_first_and_last_values_equal_those_of_sql_despite_ties(kind, order, seed):
    choices = {
        Column("a", kind, "max"): SCALARS[kind],
        Column("b", "long", "min"): [1, 2],
        Column("first", "long", f"first({order})"): range(1000),
        Column("last", "long", f"last({order})"): range(1000),
        Column("array", "array<double>", f"last({order})"): ARRAYS,
    }
    assert_arrow_folds_like_sql(*generate_rows(random.Random(seed), choices))


@pytest.mark.parametrize("numbers", [[-3.5, 0.1, 1e9, 1e9 + 0.3], SCALARS["double"]], ids=["finite", "extreme"])
@pytest.mark.parametrize("count", ["long", "double"])
def test_sums_means_and_m2_equal_those_of_sql(count, numbers, seed):
    choices = {
        Column("n", count, "sum"): [None, 0, 1, 2, 60, 2**40],
        Column("total", "long", "sum"): [None, -(2**53) - 1, 1, 2**53 + 1],
        Column("sum", "double", "sum"): [*numbers, None],
        Column("mean", "double", "mean(n)"): [*numbers, None],
        Column("m2", "double", "m2(n, mean)"): [*numbers, None],
    }
    assert_arrow_folds_like_sql(*generate_rows(random.Random(seed), choices))


def test_minutes_are_folded_without_duckdb(seed, monkeypatch):
    monkeypatch.setattr(partial_folding, "run_query", lambda *_: pytest.fail("DuckDB was used"))
    choices = {KEY: range(3)}
    for column in columns_from_schema(READINGS_1M, "readings_1m"):
        choices[column] = {"double": [-2.5, 0.1, 7.25], "string": ["a", "b"]}.get(column.type, [1, 2])
    columns, rows = generate_rows(random.Random(seed), choices)

    assert_same_rows(fold(rows, columns), merge_in_sql(rows, columns))


@pytest.mark.parametrize(
    "choices",
    [
        {Column("low", "array<float>", "min"): [*ARRAYS, None]},
        {Column("high", "array<double>", "max"): [*ARRAYS, None]},
        {Column("a", "array<double>", "max"): ARRAYS, Column("v", "long", "last(a)"): range(1000)},
        {Column("a", "long", "max"): [1, 2, None], Column("v", "long", "last(a)"): range(1000)},
        {Column("a", "long", "max"): [1, 2, None], Column("v", "long", "last(a, k)"): range(1000)},
        {Column("At", "long", "max"): [1, 2], Column("v", "long", "first(at)"): range(1000)},
        {Column("n", "integer", "max"): [1, 2], Column("mean", "double", "mean(n)"): FLOATS},
        {Column("n", "long", "sum"): [-(2**57), 2**57]},
    ],
    ids=["array min", "array max", "array order", "null order", "null in order", "case", "narrow count", "large sum"],
)
def test_rows_that_arrow_cannot_fold_are_folded_all_the_same(choices, seed):
    columns, rows = generate_rows(random.Random(seed), {KEY: range(ROWS // 30), **choices})

    assert not can_fold_in_arrow(rows, columns)
    assert_same_rows(fold(rows, columns), merge_in_sql(rows, columns))


@pytest.mark.parametrize("numbers", [[2**63 - 1, 1], [-(2**63), -1], [2**62, 2**62]])
def test_sum_that_overflows_is_rejected_instead_of_wrapping_around(numbers):
    columns = (KEY, Column("n", "long", "sum"))
    with pytest.raises(RejectError, match="out of range"):
        fold(pa.table({"k": [1, 1], "n": numbers}, arrow_schema(columns)), columns)

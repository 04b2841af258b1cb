"""Tests of computing partial aggregates and of the SQL that merges them."""

import math

import pyarrow as pa
import pytest

from edgewater.errors import RejectError
from lake.tables.aggregate import build_merge_sql, partials_from
from lake.tables.schema import READINGS_1M
from lake.transaction_log.records import Column
from tests.support.data.lake_rows import START_US, readings


def _one(rows: pa.Table) -> dict[str, object]:
    (row,) = partials_from(rows).to_pylist()
    return dict(row)


def test_partial_row_has_all_aggregates_of_its_group() -> None:
    row = _one(readings(4, names=("a",), values=[2.0, 4.0, 4.0, 6.0]))
    assert (row["count"], row["nan_count"], row["sum"], row["min"], row["max"]) == (4, 0, 16.0, 2.0, 6.0)
    assert (row["mean"], row["m2"], row["first"], row["last"]) == (4.0, 8.0, 2.0, 6.0)
    assert (row["first_row"], row["last_row"], row["last_seq"]) == (0, 3, 1)


def test_partials_have_the_table_schema_even_without_rows() -> None:
    assert partials_from(readings(10)).schema.equals(READINGS_1M, check_metadata=True)
    assert partials_from(readings(0)).equals(READINGS_1M.empty_table())


def test_nan_is_counted_separately_and_can_be_first_or_last() -> None:
    row = _one(readings(3, names=("a",), values=[1.0, 3.0, math.nan]))
    assert (row["count"], row["nan_count"], row["sum"], row["mean"], row["max"]) == (2, 1, 4.0, 2.0, 3.0)
    assert math.isnan(row["last"])  # type: ignore[arg-type]
    row = _one(readings(2, names=("a",), values=[math.nan, math.nan]))
    assert (row["count"], row["nan_count"], row["sum"], row["min"], row["mean"]) == (0, 2, None, None, None)


def test_null_values_are_ignored() -> None:
    assert partials_from(readings(2, values=[None, None])).num_rows == 0
    row = _one(readings(3, names=("a",), values=[None, 5.0, None]))
    assert (row["count"], row["first"], row["last"], row["first_row"]) == (1, 5.0, 5.0, 1)


def test_infinities_follow_ieee_754() -> None:
    row = _one(readings(2, names=("a",), values=[1.0, math.inf]))
    assert (row["sum"], row["mean"], row["max"], row["min"]) == (math.inf, math.inf, math.inf, 1.0)
    assert math.isnan(row["m2"])  # type: ignore[arg-type]
    row = _one(readings(2, names=("a",), values=[-math.inf, math.inf]))
    assert math.isnan(row["sum"])  # type: ignore[arg-type]


def test_first_and_last_follow_the_sort_key_and_not_arrival_order() -> None:
    late, early = readings(2, names=("a",), step_us=0, seq=9), readings(2, names=("a",), step_us=0, seq=1)
    row = _one(pa.concat_tables([late, early]).combine_chunks())
    assert (row["first_seq"], row["first_row"], row["last_seq"], row["last_row"]) == (1, 0, 9, 1)


@pytest.mark.parametrize("moment_us", [START_US, START_US - 1, 0, -1, -60_000_000, -60_000_001])
def test_minute_rounds_down_before_1970_too(moment_us: int) -> None:
    rows = readings(1).set_column(0, "ts", pa.array([moment_us], pa.int64()).cast(pa.timestamp("us", "UTC")))
    minute = partials_from(rows)["minute"].cast(pa.int64())[0].as_py()
    assert minute % 60_000_000 == 0
    assert 0 <= moment_us - minute < 60_000_000


@pytest.mark.parametrize("moment_us", [-(1 << 63), -(1 << 63) + 1, -(1 << 63) + 59_999_999])
def test_minute_does_not_overflow_at_the_int64_minimum(moment_us: int) -> None:
    rows = readings(1).set_column(0, "ts", pa.array([moment_us], pa.int64()).cast(pa.timestamp("us", "UTC")))
    minute = partials_from(rows)["minute"].cast(pa.int64())[0].as_py()
    assert minute % 60_000_000 == 0
    assert abs(moment_us - minute) < 60_000_000


def test_unknown_merge_rule_is_rejected_with_the_column_and_next_step() -> None:
    with pytest.raises(
        RejectError, match=r"column 'x' folds by 'hyperloglog'.*upgrade it, or read the table's _partials"
    ):
        build_merge_sql([Column("k", "string", "key"), Column("x", "binary", "hyperloglog")], "t")
    with pytest.raises(RejectError, match=r"column 'x' has no merge rule.* write these rows to another table"):
        build_merge_sql([Column("k", "string", "key"), Column("x", "long")], "t")

"""Tests of conforming rows to a table's schema."""

import pyarrow as pa
import pytest

from edgewater.errors import RejectError
from lake.tables.schema import (
    BUILTIN_TABLES,
    COLUMNS_MAX,
    READINGS,
    arrow_schema,
    columns_from_schema,
    conform_rows,
    extend_columns,
    find_wider_types,
)
from lake.transaction_log.records import Column
from tests.support.data.lake_rows import readings

COLUMNS = (Column("a", "long"), Column("s", "string"), Column("d", "double"), Column("i", "integer"))


def test_dictionary_column_conforms_without_being_decoded() -> None:
    fit = conform_rows(readings(3), columns_from_schema(READINGS, "readings"), "readings")
    assert fit.column_names == READINGS.names
    assert pa.types.is_dictionary(fit.schema.field("device").type)


def test_columns_are_matched_by_name_and_absent_ones_are_null() -> None:
    fit = conform_rows(pa.table({"s": ["x"]}), COLUMNS, "t")
    assert fit.to_pylist() == [{"a": None, "s": "x", "d": None, "i": None}]
    fit = conform_rows(pa.table({"s": pa.array(["x"], pa.large_string()), "a": [1]}), COLUMNS, "t")
    assert fit.schema == pa.schema([("a", pa.int64()), ("s", pa.string()), ("d", pa.float64()), ("i", pa.int32())])


def test_duplicate_column_name_is_rejected() -> None:
    rows = pa.Table.from_arrays([pa.array([1]), pa.array([2])], names=["a", "a"])
    with pytest.raises(RejectError, match="column 'a' is there twice in the rows for table t; rename one"):
        conform_rows(rows, COLUMNS, "t")


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("a", pa.array([-128, None, 127], pa.int8())),
        ("a", pa.array([7, 7, None], pa.int16()).dictionary_encode()),
        ("i", pa.array([-32768, 32767], pa.int16())),
        ("d", pa.array([-(1 << 63), None, (1 << 62) + 1024, -0, 1 << 53])),
        ("d", pa.array([1.5, float("nan"), float("-inf"), -0.0, None], pa.float32())),
        ("d", pa.array([-(1 << 31), 5], pa.int32())),
    ],
)
def test_narrower_numbers_are_widened_without_changing_values(name: str, values: pa.Array) -> None:
    column = conform_rows(pa.table({name: values}), COLUMNS, "t")[name]
    assert column.type == arrow_schema(COLUMNS).field(name).type
    assert list(
        map(
            repr,
            column.cast(values.type.value_type if pa.types.is_dictionary(values.type) else values.type).to_pylist(),
        )
    ) == list(map(repr, values.to_pylist()))


def test_wider_rows_widen_all_but_builtin_and_merged_columns() -> None:
    rows = pa.schema([("i", pa.int64()), ("a", pa.float64()), ("d", pa.int8()), ("s", pa.int8())])
    assert find_wider_types(COLUMNS, rows, "t") == {"i": "long", "a": "double"}
    assert extend_columns(COLUMNS, rows, "t")[0] == Column("a", "double")
    own = columns_from_schema(READINGS, "readings")
    assert find_wider_types(own, pa.schema([("row", pa.int64())]), "readings") == {}
    assert find_wider_types((Column("n", "integer", "sum"),), pa.schema([("n", pa.int64())]), "t") == {}


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ({"a": pa.array([1.5])}, r"column 'a' of table t is long \(int64\), the rows have double"),
        ({"a": pa.array([1], pa.float32())}, r"is long \(int64\), the rows have float"),
        (
            {"d": pa.array([(1 << 53) + 1])},
            r"is double \(double\), the rows have long \(int64\) with values that have no exact",
        ),
        ({"i": pa.array([1])}, r"column 'i' of table t is integer \(int32\), the rows have long"),
        ({"a": pa.array(["1"])}, "the rows have string"),
        ({"s": pa.array([b"1"])}, "the rows have binary"),
        ({"b": pa.array([1])}, "table t has no column 'b'; its columns are a, s, d, i"),
        ({"a": pa.array([1], pa.uint64())}, "type uint64, which a lake does not store"),
        ({"s": pa.array([["x"]])}, "which a lake does not store"),
        ({"a": pa.array([1], pa.timestamp("ns"))}, "which a lake does not store"),
    ],
)
def test_nonconforming_rows_are_rejected_with_the_column_name(rows: dict[str, pa.Array], message: str) -> None:
    with pytest.raises(RejectError, match=message):
        conform_rows(pa.table(rows), COLUMNS, "t")


@pytest.mark.parametrize(
    "schema",
    [
        pa.schema([]),
        pa.schema([("a", pa.int64()), ("A", pa.int64())]),
        pa.schema([("", pa.int64())]),
        pa.schema([("x" * 129, pa.int64())]),
        pa.schema([(f"c{i}", pa.int64()) for i in range(COLUMNS_MAX + 1)]),
        pa.schema([("n", pa.null())]),
    ],
)
def test_invalid_schema_is_rejected(schema: pa.Schema) -> None:
    with pytest.raises(RejectError):
        columns_from_schema(schema, "t")


@pytest.mark.parametrize("name", sorted(BUILTIN_TABLES))
def test_builtin_schemas_round_trip_through_log_columns(name: str) -> None:
    assert arrow_schema(columns_from_schema(BUILTIN_TABLES[name], name)).equals(
        BUILTIN_TABLES[name], check_metadata=True
    )

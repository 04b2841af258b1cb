"""Which rows a table takes: exact types, known columns, and clear refusals before anything is written."""

from __future__ import annotations

import pyarrow as pa
import pytest

from edgewater.errors import RejectError
from lake.tables.schema import (
    COLUMNS_MAX,
    KNOWN_TABLES,
    READINGS,
    arrow_schema,
    columns_of,
    columns_with,
    fitted,
    wider_types,
)
from lake.transaction_log.records import Column
from tests.kit.lake_rows import readings

COLUMNS = (Column("a", "long"), Column("s", "string"), Column("d", "double"), Column("i", "integer"))


def test_dictionaries_count_as_their_values_and_stay_dictionaries() -> None:
    """A dictionary column fits a string column, and is not decoded for that."""
    fit = fitted(readings(3), columns_of(READINGS, "readings"), "readings")
    assert fit.column_names == READINGS.names
    assert pa.types.is_dictionary(fit.schema.field("device").type)


def test_absent_columns_are_null_and_order_does_not_matter() -> None:
    """Columns are matched by name."""
    fit = fitted(pa.table({"s": ["x"]}), COLUMNS, "t")
    assert fit.to_pylist() == [{"a": None, "s": "x", "d": None, "i": None}]
    fit = fitted(pa.table({"s": pa.array(["x"], pa.large_string()), "a": [1]}), COLUMNS, "t")
    assert fit.schema == pa.schema([("a", pa.int64()), ("s", pa.string()), ("d", pa.float64()), ("i", pa.int32())])


def test_a_name_that_is_there_twice_is_refused() -> None:
    """Neither of the two is taken for the other, nor left out."""
    rows = pa.Table.from_arrays([pa.array([1]), pa.array([2])], names=["a", "a"])
    with pytest.raises(RejectError, match="column 'a' is there twice in the rows for table t; rename one"):
        fitted(rows, COLUMNS, "t")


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
def test_narrower_numbers_are_widened(name: str, values: pa.Array) -> None:
    """Each value is what it was."""
    column = fitted(pa.table({name: values}), COLUMNS, "t")[name]
    assert column.type == arrow_schema(COLUMNS).field(name).type
    assert list(
        map(
            repr,
            column.cast(values.type.value_type if pa.types.is_dictionary(values.type) else values.type).to_pylist(),
        )
    ) == list(map(repr, values.to_pylist()))


def test_wider_rows_widen_the_columns_that_may_be() -> None:
    """Not those that Edgewater defines, and not those by which partial rows fold."""
    rows = pa.schema([("i", pa.int64()), ("a", pa.float64()), ("d", pa.int8()), ("s", pa.int8())])
    assert wider_types(COLUMNS, rows, "t") == {"i": "long", "a": "double"}
    assert columns_with(COLUMNS, rows, "t")[0] == Column("a", "double")
    own = columns_of(READINGS, "readings")
    assert wider_types(own, pa.schema([("row", pa.int64())]), "readings") == {}
    assert wider_types((Column("n", "integer", "sum"),), pa.schema([("n", pa.int64())]), "t") == {}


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
def test_rows_that_do_not_fit_are_refused_by_column(rows: dict[str, pa.Array], message: str) -> None:
    """No value is changed to make it fit, as Delta's own writers do."""
    with pytest.raises(RejectError, match=message):
        fitted(pa.table(rows), COLUMNS, "t")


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
def test_tables_that_are_refused(schema: pa.Schema) -> None:
    """No columns, too many, names that some reader confuses, types without a place."""
    with pytest.raises(RejectError):
        columns_of(schema, "t")


@pytest.mark.parametrize("name", sorted(KNOWN_TABLES))
def test_known_tables_go_through_records_and_back(name: str) -> None:
    """Columns in the log hold all of a known table's schema, its folds included."""
    assert arrow_schema(columns_of(KNOWN_TABLES[name], name)).equals(KNOWN_TABLES[name], check_metadata=True)

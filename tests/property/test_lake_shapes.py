"""Several writers append rows with arbitrary schemas. Each append reads back unchanged or is rejected as a whole."""

import tempfile
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable
from hypothesis import given, settings
from hypothesis import strategies as st

import lake
from edgewater.errors import FencedError, RejectError
from lake.snapshot import unwrap_snapshot
from lake.tables.schema import arrow_schema, columns_from_schema


@pytest.fixture(autouse=True)
def _nobody_watches() -> None:
    """Several handles take turns here, and none waits for the other's lease."""


_TEXT = st.sampled_from(["", "x", "ü"])
_BIG = st.sampled_from([(1 << 53), (1 << 53) + 1, (1 << 63) - 1, -(1 << 63)])
KINDS: dict[pa.DataType, st.SearchStrategy[Any]] = {
    pa.int8(): st.integers(-128, 127),
    pa.int32(): st.integers(-(1 << 31), (1 << 31) - 1),
    pa.int64(): st.integers(-9, 9) | _BIG,
    pa.float32(): st.floats(width=32),
    pa.float64(): st.floats() | st.just(-0.0),
    pa.string(): _TEXT,
    pa.bool_(): st.booleans(),
    pa.timestamp("us", tz="UTC"): st.integers(0, 1 << 50),
    pa.list_(pa.int8()): st.lists(st.integers(0, 1), max_size=1),
    pa.uint64(): st.integers(0, 9),
}
_NAMES = st.lists(st.sampled_from(["a", "A", "b", "c d"]), min_size=1, max_size=3, unique=True)


@st.composite
def tables(draw: Any) -> pa.Table:
    """Some rows; values of a column are often of the kinds that go together."""
    rows = draw(st.integers(0, 2))
    arrays = {}
    for name in draw(_NAMES):
        kind = draw(st.sampled_from([*list(KINDS)[:5], *KINDS]))
        arrays[name] = pa.array(draw(st.lists(st.none() | KINDS[kind], min_size=rows, max_size=rows)), kind)
    return pa.table(arrays)


@settings(max_examples=12, deadline=None)
@given(
    sent=st.lists(st.tuples(st.integers(0, 1), tables(), st.booleans()), min_size=1, max_size=5),
)
def test_rows_with_any_schema_read_back_unchanged_or_are_rejected(sent: list[tuple[int, pa.Table, bool]]) -> None:
    accepted: list[tuple[int, pa.Table]] = []
    with tempfile.TemporaryDirectory() as directory, lake.open(directory, create=True) as one:
        writers = (one, lake.open(directory))
        waiting: list[tuple[int, pa.Table, int, Any]] = []
        for number, (writer, shape, late) in enumerate(sent):
            rows = shape.append_column("number", pa.array([number] * shape.num_rows, pa.int64()))
            try:
                prepared = writers[writer]._commits.prepare({"t": rows})
            except RejectError:
                pass  # each reason has a test of its own
            else:
                waiting.append((number, rows, writer, prepared))
            if not late:
                accepted += _decided(writers, waiting)
                waiting = []
        accepted += _decided(writers, waiting)
        for writer in writers:
            writer.close()
        one._commits.publish()  # what waited for the lease of a writer that is closed now
        snapshot = one.snapshot()
        found = snapshot.query("SELECT * FROM t").arrow() if "t" in snapshot.tables else pa.table({"number": []})
        if "t" in snapshot.tables:
            schema = arrow_schema(unwrap_snapshot(snapshot).columns("t"))
            # Each live file has its table's own types, as plain readers need it.
            for file in snapshot.files("t"):
                stored = pq.read_schema(file)
                assert all(field.type == schema.field(field.name).type for field in stored), (stored, schema)
            delta = DeltaTable(Path(directory) / "tables" / "t").to_pyarrow_table()
            assert columns_from_schema(delta.schema, "t") == columns_from_schema(schema, "t")
            assert delta.num_rows == found.num_rows
        assert not one._commits.examine(deep=True).findings
    assert found.num_rows == sum(rows.num_rows for _, rows in accepted)
    for number, rows in accepted:
        mine = found.filter(pc.equal(found["number"], number)) if found.num_rows else found
        assert mine.num_rows == rows.num_rows
        assert sorted(map(_row, _plain(mine), [rows.column_names] * len(mine), strict=True)) == sorted(
            map(_row, _plain(rows), [rows.column_names] * len(rows), strict=True)
        )
        for name in set(mine.column_names) - set(rows.column_names):
            assert mine[name].null_count == mine.num_rows


def _decided(
    writers: tuple[lake.Lake, ...], waiting: list[tuple[int, pa.Table, int, Any]]
) -> list[tuple[int, pa.Table]]:
    """Those of `waiting` that count."""
    counts = []
    for number, rows, writer, prepared in waiting:
        try:
            writers[writer]._commits.commit(prepared)
        except FencedError:
            assert writers[writer]._commits.abort(prepared) is None
        else:
            counts.append((number, rows))
        writers[writer]._commits.publish()
    return counts


def _plain(table: pa.Table) -> list[dict[str, Any]]:
    rows: list[dict[str, Any]] = table.to_pylist()
    return rows


def _row(row: dict[str, Any], names: list[str]) -> str:
    """In a form in which NaN equals NaN, -0.0 differs from 0.0, and 1 equals 1.0 where that is exact."""
    return repr([(name, _number(row[name])) for name in sorted(names)])


def _number(value: object) -> object:
    if isinstance(value, float) and value.is_integer() and repr(value) != "-0.0":
        return int(value)
    return value

"""Tests of widening columns, which rewrites all files in one transaction without changing a value."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

import lake
from edgewater.errors import FencedError, LimitError, RejectError, StopError
from lake.staging import schema_evolution, table_migration
from lake.stores.storage import Storage
from lake.tables.parquet_writer import write_file
from lake.tables.staging import Removal
from lake.tables.type_promotion import cast_exactly, common_type
from lake.transaction_log.log_state import LakeParameters, LogState, TableState
from lake.transaction_log.records import Column, Decision, File, RemovedFile, TableChange
from lake.transaction_log.schema_rules import keeps_file_types_consistent
from tests.support.data.data_files import list_data_files

INT, LONG, DOUBLE = Column("a", "integer"), Column("a", "long"), Column("a", "double")
EXACT = 1 << 53


@pytest.fixture
def here(tmp_path: Path) -> lake.Lake:
    """A lake with a table of 32-bit numbers in two files."""
    found = lake.open(tmp_path / "lake", create=True)
    found.commit({"t": pa.table({"a": pa.array([1, None], pa.int32()), "s": ["x", "y"]})})
    found.commit({"t": pa.table({"a": pa.array([2], pa.int32())})})
    return found


def _delta(here: lake.Lake, table: str = "t") -> DeltaTable:
    return DeltaTable(f"{here.location}/tables/{table}")


def _values(here: lake.Lake, at: int | None = None) -> list[object]:
    return list(here.snapshot(at).query("SELECT a FROM t ORDER BY a NULLS LAST").arrow()["a"].to_pylist())


def test_common_type_is_the_narrowest_that_holds_both() -> None:
    assert common_type(pa.int8(), pa.int32()) == common_type(pa.int32(), pa.int8()) == pa.int32()
    assert common_type(pa.float32(), pa.float64()) == pa.float64()
    assert common_type(pa.float32(), pa.int8()) == common_type(pa.int64(), pa.float64()) == pa.float64()
    assert common_type(pa.string(), pa.string()) == pa.string()
    for other in (pa.string(), pa.bool_(), pa.date32(), pa.timestamp("us", tz="UTC")):
        assert common_type(pa.int64(), other) is common_type(other, pa.float64()) is None


@pytest.mark.parametrize("number", [EXACT + 1, -EXACT - 1, (1 << 63) - 1])
def test_cast_fails_if_any_integer_has_no_exact_double(number: int) -> None:
    assert cast_exactly(pa.chunked_array([[1], [number]]), pa.float64()) is None


def test_wider_rows_widen_the_table_and_leave_old_snapshots_unchanged(here: lake.Lake) -> None:
    before = _delta(here).version()
    here.commit({"t": pa.table({"a": [1 << 40], "s": ["z"]})})
    assert _values(here) == [1, 2, 1 << 40, None]
    assert _delta(here).version() == before + 1
    number = here.commit({"t": pa.table({"a": [0.5], "new": [True]})})
    here.commit({"t": pa.table({"a": pa.array([3], pa.int8())})})
    assert _values(here) == [0.5, 1.0, 2.0, 3.0, float(1 << 40), None]
    assert _values(here, 2) == [1, 2, None]
    assert _delta(here).to_pyarrow_table().schema.field("a").type == pa.float64()
    table = DeltaTable(f"{here.location}/tables/t", version=before).to_pyarrow_table()
    assert sorted(table["a"].drop_null().to_pylist()) == [1, 2]
    assert table.schema.field("a").type == pa.int32()
    (record,) = (record for record, _ in here._commits.records() if record.number == number)
    assert isinstance(record.body, Decision)
    assert len(record.body.changes["t"].removes) == 2  # the rewritten file of three, and that of the wider rows
    for file in here.snapshot().files("t"):
        assert pq.read_schema(file).field("a").type == pa.float64()
    here.close()
    assert not here._commits.examine(deep=True).findings


def test_long_column_with_inexact_values_is_not_widened(here: lake.Lake) -> None:
    here.commit({"t": pa.table({"a": [EXACT, -EXACT]})})
    here.check("t", pa.table({"a": [0.5]}))
    here.commit({"t": pa.table({"a": [EXACT + 1]})})
    with pytest.raises(RejectError, match=rf"column 'a' of table t is long \(int64\) .* -{EXACT} to {EXACT + 1}"):
        here.check("t", pa.table({"a": [0.5]}))
    with pytest.raises(RejectError, match="send integers, or another column"):
        here._commits.prepare({"t": pa.table({"a": [0.5]})})
    assert _values(here)[-2] == EXACT + 1


def test_table_over_the_size_limit_is_not_widened(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schema_evolution, "WIDENED_BYTES_MAX", 100)
    with pytest.raises(LimitError, match="bytes of table t, which would be rewritten for a to be long"):
        here._commits.prepare({"t": pa.table({"a": [1]})})
    for _ in range(2):
        with pytest.raises(RejectError, match="bytes of table t, which would be rewritten for a to be long"):
            here.check("t", pa.table({"a": [1]}))
    here.commit({"t": pa.table({"a": pa.array([3], pa.int32())})})
    assert _values(here) == [1, 2, 3, None]


def test_table_with_too_many_files_is_not_widened(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table_migration, "FILES_MAX", 1)
    folder = Path(here.location) / "tables/t"
    with pytest.raises(LimitError, match=r"files of table t, which must be rewritten, .*2.* maintain --once"):
        here._commits.prepare({"t": pa.table({"a": [1]})})
    assert len(list_data_files(folder)) == 2


def test_rows_staged_in_the_old_type_are_rejected_after_widening(here: lake.Lake) -> None:
    other = lake.open(here.location)
    stale = other._commits.prepare({"t": pa.table({"a": pa.array([3], pa.int32())})})
    wide = here._commits.prepare({"t": pa.table({"a": [1 << 40]})})
    late = here._commits.prepare({"t": pa.table({"a": [1 << 41]})})
    here._commits.commit(wide)
    for prepared in (stale, late):
        assert any((Path(here.location) / path).exists() for path in prepared.paths())
        with pytest.raises(FencedError, match="prepare"):
            other._commits.commit(prepared)
        assert not any((Path(here.location) / path).exists() for path in prepared.paths())
    other.commit({"t": pa.table({"a": pa.array([3], pa.int32())})})
    here._commits.publish()
    assert _values(here) == [1, 2, 3, 1 << 40, None]
    here.close()
    assert not here._commits.examine(deep=True).findings


def test_each_widening_round_rewrites_only_new_files(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table_migration, "ROWS_MAX", 2)
    written: list[int] = []

    def note(storage: Storage, rows: pa.Table, *place: Any) -> File:
        written.append(rows.num_rows)
        if meanwhile:
            meanwhile.pop(0)()
        return write_file(storage, rows, *place)

    def merge() -> None:
        """Two new files become one, as upkeep does it."""
        old = list(other._commits.coordinator.read_state(lambda log_state: log_state.tables["t"].files))[-2:]
        rows = pa.table({"a": pa.array([3, 4], pa.int32())})
        removal = Removal(tuple(RemovedFile(path, 1) for path in old))
        other._commits.commit(other._commits.prepare({"t": rows}, removals={"t": removal}))

    other = lake.open(here.location)
    narrow = [pa.table({"a": pa.array([number], pa.int32())}) for number in (3, 4)]
    meanwhile: list[Callable[[], object]] = [
        lambda: [other._commits.commit(other._commits.prepare({"t": rows})) for rows in narrow],
        lambda: None,
        merge,
        lambda: other._commits.commit(
            other._commits.prepare({"t": pa.table({"a": pa.array([5], pa.int32()), "new": ["n"]})})
        ),
    ]
    monkeypatch.setattr(table_migration, "write_file", note)
    prepared = here._commits.prepare({"t": pa.table({"a": [0.5]})})
    assert written == [1, 2]
    here._commits.commit(prepared)
    assert written == [1, 2, 2, 2, 1]
    here._commits.publish()
    assert _values(here) == [0.5, 1.0, 2.0, 3.0, 4.0, 5.0, None]
    assert here.query("SELECT a, s, new FROM t WHERE new IS NOT NULL OR s = 'x' ORDER BY a").arrow().to_pylist() == [
        {"a": 1.0, "s": "x", "new": None}, {"a": 5.0, "s": None, "new": "n"},
    ]  # fmt: skip
    here.close()
    assert not here._commits.examine(deep=True).findings


def test_widening_is_rejected_if_an_inexact_value_arrives_meanwhile(here: lake.Lake) -> None:
    here.commit({"t": pa.table({"a": [1]})})
    prepared = here._commits.prepare({"t": pa.table({"a": [0.5]})})
    here.commit({"t": pa.table({"a": [EXACT + 1]})})
    with pytest.raises(RejectError, match="column 'a'"):
        here._commits.commit(prepared)
    assert not any((Path(here.location) / path).exists() for path in prepared.paths())
    assert _values(here) == [1, 1, 2, EXACT + 1, None]


def test_widening_works_with_append_overwrite_and_delete(here: lake.Lake) -> None:
    with here.transaction() as t:
        t.delete("t", where="a = 2")
        t.append("t", pa.table({"a": [0.25]}))
    assert _values(here) == [0.25, 1.0, None]
    with here.transaction() as t:
        t.append("u", pa.table({"a": pa.array([1], pa.int16())}))
    with here.transaction() as t:
        t.overwrite("u", pa.table({"a": [1 << 40]}))
        t.append("t", pa.table({"a": [1]}))
    assert here.query("FROM u").arrow()["a"].to_pylist() == [1 << 40]
    assert _values(here) == [0.25, 1.0, 1.0, None]
    with (
        pytest.raises(RejectError, match=r"column 'a' of table t is double .* the rows have string"),
        here.transaction() as t,
    ):
        t.append("t", pa.table({"a": ["1"]}))
    assert _values(here) == [0.25, 1.0, 1.0, None]


def test_widening_can_be_published_together_with_the_tables_creation(tmp_path: Path) -> None:
    here = lake.open(tmp_path, create=True)
    first = here._commits.commit(here._commits.prepare({"t": pa.table({"a": pa.array([1], pa.int32())})}))
    assert here.snapshot().transaction < first
    here._commits.commit(here._commits.prepare({"t": pa.table({"a": [0.5]})}))
    here._commits.publish()
    assert _values(here) == [0.5, 1.0]


def test_concurrently_created_table_has_the_columns_of_both_writers(tmp_path: Path) -> None:
    with lake.open(tmp_path, create=True) as here:
        first = here._commits.prepare({"t": pa.table({"n": [1], "more": ["x"]})})
        second = here._commits.prepare({"t": pa.table({"n": [2]})})
        here._commits.commit(first)
        here._commits.commit(second)
        here._commits.publish()
        rows = here.snapshot().query("SELECT n, more FROM t ORDER BY n").arrow().to_pylist()
        assert rows == [{"n": 1, "more": "x"}, {"n": 2, "more": None}]
        number = here._commits.commit(here._commits.prepare({"t": pa.table({"n": [3]})}))
        assert here._commits.coordinator.read_state(lambda state: state.tables["t"].schema_number) < number, "no change"


def test_commit_that_would_leave_files_of_old_types_is_rejected() -> None:
    log_state = LogState(LakeParameters())
    log_state.number = 9
    log_state.tables["t"] = TableState((INT,), 1, 5, {"x": 1, "y": 2})
    new = (File("n", 1, {"numRecords": 1}),)

    def fits(change: TableChange, base: int = 5) -> bool:
        return keeps_file_types_consistent(log_state, Decision(f"{base:016x}-{'0' * 32}", {"t": change}))

    both = (RemovedFile("x", 1), RemovedFile("y", 1))
    assert fits(TableChange((LONG,), new, both))
    assert not fits(TableChange((LONG,), new, both[:1]))
    assert not fits(TableChange((LONG,), new))
    assert fits(TableChange(None, new))
    assert not fits(TableChange(None, new), base=4)
    assert fits(TableChange(None, (), both), base=4)
    assert not fits(TableChange((Column("a", "byte"),), new))


def test_widening_stops_if_the_delta_table_has_a_foreign_file(here: lake.Lake) -> None:
    """The rewrite would lose that file."""
    prepared = here._commits.prepare({"t": pa.table({"a": [0.5]})})
    here._commits.commit(prepared)
    folder = Path(here.location) / "tables" / "t"
    delta = DeltaTable(folder)
    from deltalake import write_deltalake

    write_deltalake(delta, pa.table({"a": pa.array([9], pa.int32()), "s": ["foreign"]}), mode="append")
    with pytest.raises(StopError, match="tables/t has columns a in another type than the lake's log says"):
        here._commits.publish()

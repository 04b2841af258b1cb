"""Tests of adding columns to a table, including concurrent writers and other Delta readers."""

from pathlib import Path

import polars as pl
import pyarrow as pa
import pytest
from deltalake import DeltaTable, Field
from deltalake.schema import PrimitiveType

import lake
from edgewater.errors import FencedError, LimitError, RejectError, StopError
from lake.snapshot import unwrap_snapshot
from lake.tables.aggregate import partials_from
from lake.tables.schema import (
    BUILTIN_TABLES,
    COLUMNS_MAX,
    DEAD_LETTERS,
    add_builtin_columns,
    columns_from_schema,
    extend_columns,
)
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import Abort, Column, Decision, TableChange
from lake.transaction_log.schema_rules import evolve_schema, keeps_file_types_consistent
from tests.support.data.lake_rows import readings
from tests.support.data.plain_readers import READERS

A, B = Column("a", "long"), Column("b", "string")


@pytest.fixture
def here(tmp_path: Path) -> lake.Lake:
    """An empty lake."""
    return lake.open(tmp_path / "lake", create=True)


def _rows(here: lake.Lake, at: int | None = None) -> list[dict[str, object]]:
    rows: list[dict[str, object]] = here.snapshot(at).query("SELECT * FROM t ORDER BY a").arrow().to_pylist()
    return rows


def _folder(here: lake.Lake) -> str:
    return f"{here.location}/tables/t"


def test_new_column_is_appended_and_null_in_older_rows(here: lake.Lake) -> None:
    first = here.commit({"t": pa.table({"a": [1]})})
    here.commit({"t": pa.table({"b": ["x"], "a": [2]})})
    here.commit({"t": pa.table({"a": [3]})})
    assert _rows(here) == [{"a": 1, "b": None}, {"a": 2, "b": "x"}, {"a": 3, "b": None}]
    assert [column.name for column in unwrap_snapshot(here.snapshot()).columns("t")] == ["a", "b"]
    assert _rows(here, first) == [{"a": 1, "b": None}]
    assert here.snapshot().query("SELECT a FROM t WHERE b = 'x'").arrow().to_pylist() == [{"a": 2}]


def test_column_can_be_added_without_rows(here: lake.Lake) -> None:
    here.commit({"t": pa.table({"a": [1]})})
    here.commit({"t": pa.table({"a": pa.array([], pa.int64()), "on": pa.array([], pa.bool_())})})
    assert _rows(here) == [{"a": 1, "on": None}]
    assert DeltaTable(_folder(here)).schema().fields[1].name == "on"


def test_other_readers_see_added_columns_in_old_and_new_files(here: lake.Lake) -> None:
    here.commit({"t": pa.table({"a": [1]})})
    here.commit({"t": pa.table({"a": [2], "b": ["x"], "at": pa.array([0], pa.timestamp("us", tz="UTC"))})})
    expected = [(1, None), (2, "x")]
    table = DeltaTable(_folder(here)).to_pyarrow_table().sort_by("a")
    assert table.column_names == ["a", "b", "at"]
    assert list(zip(table["a"].to_pylist(), table["b"].to_pylist(), strict=True)) == expected
    frame = pl.scan_delta(_folder(here)).sort("a").collect()
    assert frame.select("a", "b").rows() == expected
    rows = READERS["duckdb on deltalake's dataset"](_folder(here), None)
    assert sorted((row["a"], row["b"]) for row in rows) == expected


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ({"a": ["1"]}, r"column 'a' of table t is long \(int64\), the rows have string \(string\); convert it"),
        ({"a": [True]}, "the rows have boolean"),
        ({"A": [1]}, "table t has no column 'A' but 'a', and upper and lower case do not differ; rename it"),
        ({"new": [["x"]]}, "column 'new' of table t has type list<.*which a lake does not store"),
        ({"n": [1], "N": [1]}, "there twice"),
        ({"x" * 129: [1]}, "too long"),
    ],
)
def test_incompatible_column_is_rejected_and_changes_nothing(
    here: lake.Lake, rows: dict[str, object], message: str
) -> None:
    here.commit({"t": pa.table({"a": [1]})})
    with pytest.raises(RejectError, match=message):
        here.check("t", pa.table(rows))
    with pytest.raises(RejectError, match=message):
        here.commit({"t": pa.table(rows)})
    assert _rows(here) == [{"a": 1}]


def test_column_limit_counts_existing_and_new_columns(here: lake.Lake) -> None:
    here.commit({"t": pa.table({f"c{i}": [1] for i in range(COLUMNS_MAX - 1)})})
    here.commit({"t": pa.table({"last": [1]})})
    with pytest.raises(LimitError, match=f"columns of table t of {COLUMNS_MAX + 1} exceeds its limit of {COLUMNS_MAX}"):
        here._commits.prepare({"t": pa.table({"more": [1]})})


def test_mergeable_table_accepts_only_new_columns_with_a_merge_rule(here: lake.Lake) -> None:
    partials = partials_from(readings(10))
    here.commit({"readings_1m": partials})
    with pytest.raises(RejectError, match="column 'unit' has no merge rule"):
        here.check("readings_1m", partials.append_column("unit", pa.array(["V"] * partials.num_rows)))
    field = pa.field("late", pa.int64(), metadata={b"edgewater.fold": b"sum"})
    here.commit({"readings_1m": partials.append_column(field, pa.array([1] * partials.num_rows))})
    answer = here.snapshot().query("SELECT count, late FROM readings_1m").arrow().to_pylist()
    assert answer == [{"count": 10, "late": 1}] * 2


def test_concurrent_writers_can_add_different_columns(tmp_path: Path) -> None:
    one, two = lake.open(tmp_path, create=True), lake.open(tmp_path)
    one.commit({"t": pa.table({"a": [1]})})
    left, right = (
        one._commits.prepare({"t": pa.table({"a": [2], "l": [1]})}),
        two._commits.prepare({"t": pa.table({"a": [3], "r": [1]})}),
    )
    one._commits.commit(left)
    two._commits.commit(right)
    one._commits.publish()
    assert _rows(two) == [{"a": 1, "l": None, "r": None}, {"a": 2, "l": 1, "r": None}, {"a": 3, "l": None, "r": 1}]


def test_concurrent_writers_can_create_a_table_with_different_columns(tmp_path: Path) -> None:
    one, two = lake.open(tmp_path, create=True), lake.open(tmp_path)
    left, right = one._commits.prepare({"t": pa.table({"a": [1]})}), two._commits.prepare({"t": pa.table({"b": ["x"]})})
    one._commits.commit(left)
    two._commits.commit(right)
    one._commits.publish()
    assert _rows(one) == [{"a": 1, "b": None}, {"a": None, "b": "x"}]


@pytest.mark.parametrize("other", [{"x": ["text"]}, {"X": [1]}])
def test_second_writer_of_a_conflicting_column_is_rejected(tmp_path: Path, other: dict[str, object]) -> None:
    one, two = lake.open(tmp_path, create=True), lake.open(tmp_path)
    one.commit({"t": pa.table({"a": [1]})})
    stale = two._commits.prepare({"t": pa.table(other)})
    one.commit({"t": pa.table({"x": [1]})})
    before = len(one._commits.records())
    with pytest.raises(FencedError, match=r"\(schema\): the table's columns have been changed by another transaction"):
        two._commits.commit(stale)
    assert [record.body for record, _ in one._commits.records()[before:]] == [Abort(stale.decision.staging)]
    with pytest.raises(RejectError):
        two._commits.prepare({"t": pa.table(other)})
    assert _rows(two) == [{"a": 1, "x": None}, {"a": None, "x": 1}]


def test_publish_resumes_after_a_crash_that_followed_adding_a_column(here: lake.Lake) -> None:
    here.commit({"t": pa.table({"a": [1]})})
    number = here._commits.commit(here._commits.prepare({"t": pa.table({"a": [2], "b": ["x"]})}))
    DeltaTable(_folder(here)).alter.add_columns([Field("b", PrimitiveType("string"))])
    again = lake.open(here.location)
    here.close()
    assert again._commits.publish() == number
    assert _rows(again) == [{"a": 1, "b": None}, {"a": 2, "b": "x"}]
    assert [action["operation"] for action in DeltaTable(_folder(here)).history()].count("ADD COLUMN") == 1


def test_publish_stops_if_the_delta_table_has_unexpected_types(here: lake.Lake) -> None:
    """A newer Edgewater may have changed them, so this one must not guess."""
    here.commit({"t": pa.table({"a": [1]})})
    here._commits.commit(here._commits.prepare({"t": pa.table({"b": ["x"]})}))
    DeltaTable(_folder(here)).alter.add_columns([Field("b", PrimitiveType("long"))])
    with pytest.raises(StopError, match="tables/t has columns b in another type than the lake's log says; upgrade"):
        here._commits.publish()


def test_builtin_table_from_an_older_release_gains_its_new_columns(
    here: lake.Lake, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = pa.schema([field for field in DEAD_LETTERS if field.name != "job"])
    with monkeypatch.context() as before:
        before.setitem(BUILTIN_TABLES, "dead_letters", old)
        here.commit({"dead_letters": pa.table({"reason": ["r1"]})})
        assert "job" not in [column.name for column in unwrap_snapshot(here.snapshot()).columns("dead_letters")]
    sql = "SELECT reason, job FROM dead_letters ORDER BY reason"
    assert here.snapshot().query(sql).arrow().to_pylist() == [{"reason": "r1", "job": None}]
    assert here.snapshot().scan("dead_letters", columns=["job"])["job"].to_pylist() == [None]
    here.commit({"dead_letters": pa.table({"reason": ["r2"], "job": ["alerts"]})})
    assert here.snapshot().query(sql).arrow()["job"].to_pylist() == [None, "alerts"]
    assert DeltaTable(f"{here.location}/tables/dead_letters").schema().fields[-1].name == "job"


def test_evolve_schema_appends_new_columns_and_rejects_other_changes() -> None:
    assert evolve_schema((A, B), (B, A)) == (A, B)
    assert evolve_schema((A, B), (A,)) == (A, B)
    assert evolve_schema((A,), (B, A)) == (A, B)
    assert evolve_schema((), (A, B)) == (A, B)
    assert evolve_schema((A,), (Column("a", "string"),)) is None
    assert evolve_schema((A,), (Column("a", "integer"),)) is None
    assert evolve_schema((Column("a", "integer"),), (B, A)) == (A, B)
    assert evolve_schema((A,), (Column("A", "long"),)) is None
    assert evolve_schema((A,), (Column("a", "long", "sum"),)) is None
    assert evolve_schema((A,), tuple(Column(f"c{i}", "long") for i in range(COLUMNS_MAX))) is None


def test_file_type_check_accepts_additions_and_rejects_conflicts() -> None:
    log_state = LogState(LakeParameters())
    assert keeps_file_types_consistent(log_state, Decision("s", {"t": TableChange()}))
    assert keeps_file_types_consistent(log_state, Decision("s", {"t": TableChange((A, B))}))
    assert not keeps_file_types_consistent(log_state, Decision("s", {"t": TableChange((A, Column("A", "long")))}))


def test_schema_helpers_return_unchanged_columns_if_nothing_is_new() -> None:
    columns = columns_from_schema(DEAD_LETTERS, "dead_letters")
    assert extend_columns(columns, DEAD_LETTERS, "dead_letters") is columns
    assert add_builtin_columns(columns, "dead_letters") == columns
    assert add_builtin_columns((A,), "t") == (A,)
    foreign = (Column("job", "long"),)
    assert add_builtin_columns(foreign, "dead_letters") == foreign

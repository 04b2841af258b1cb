"""Tests of the view `wide`, which has a column for each reading name."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import lake
from edgewater.errors import RejectError
from edgewater.protocol.names import EPOCH_MAX
from lake.derived.planner import plan_in_snapshot
from lake.query.caches import distinct_values
from lake.snapshot import unwrap_snapshot
from lake.snapshots.wide_view import wide_columns, wide_sql
from lake.tables.schema import READINGS, READINGS_TEXT
from lake.views import wide_range

START = datetime(2026, 1, 1, tzinfo=UTC)


def rows(schema: pa.Schema, *given: tuple[str, int, str, Any]) -> pa.Table:
    """Build a table from (device, second, name, value) tuples, in the order of measurement."""
    made = [
        {"device": device, "ts": START + timedelta(seconds=second), "name": name, "value": value, "epoch": 1, "seq": at}
        for at, (device, second, name, value) in enumerate(given)
    ]
    return pa.Table.from_pylist([{**row, "row": 0} for row in made], schema=schema)


def snapshot_of(directory: Path, **tables: pa.Table) -> lake.Snapshot:
    """Return a snapshot of a new lake with these tables."""
    here = lake.open(directory, create=True)
    here._commits.write(tables, [])
    found = here.snapshot()
    here.close()
    return found


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> lake.Snapshot:
    """Two devices, with reading names that clash with a column, differ only in case, or are both number and text."""
    numbers = rows(
        READINGS,
        ("a", 0, "temp", 1.0), ("a", 0, "temp", 2.0), ("a", 0, "state", 1.0), ("a", 1, "temp", 3.0),
        ("b", 0, "ts", 4.0), ("b", 0, "Temp", 5.0), ("b", 0, "it's\0\"odd\"", 6.0),
    )  # fmt: skip
    texts = rows(READINGS_TEXT, ("a", 1, "state", "idle"), ("a", 2, "mode", "eco"))
    return snapshot_of(tmp_path_factory.mktemp("lake"), readings=numbers, readings_text=texts)


def test_wide_has_one_row_per_device_and_time(snapshot: lake.Snapshot) -> None:
    found = snapshot.query(
        "SELECT ts, temp_2 AS temp, state, state_text, mode FROM wide WHERE device = 'a' ORDER BY ts"
    )
    assert [[*row.values()][1:] for row in found.dicts()] == [
        [2.0, 1.0, None, None], [3.0, None, "idle", None], [None, None, None, "eco"],
    ]  # fmt: skip


def test_clashing_reading_names_get_a_numeric_suffix(snapshot: lake.Snapshot) -> None:
    found = snapshot.query("FROM wide WHERE device = 'b'")
    assert found.columns == ["device", "ts", "Temp", 'it\'s"odd"', "mode", "state", "state_text", "temp_2", "ts_2"]
    (row,) = found.dicts()
    assert (row["Temp"], row["ts_2"], row['it\'s"odd"'], row["temp_2"]) == (5.0, 4.0, 6.0, None)


def test_suffix_does_not_clash_with_another_reading_name() -> None:
    found = wide_columns(["Temp", "temp", "temp_2", "device", "state", "state_text"], ["state"])
    names = [column.name.lower() for column in found]
    assert len({*names, "device", "ts"}) == len(names) + 2
    assert {column.reading: column.name for column in found}["temp_2"] == "temp_2"


@pytest.fixture(scope="module")
def crowded(tmp_path_factory: pytest.TempPathFactory) -> lake.Snapshot:
    """A device with one name beside one with 2,001, whose last row has only a text."""
    numbers = rows(READINGS, ("a", 0, "temp", 1.0), *(("big", 1, f"n{number}", number) for number in range(2000)))
    texts = rows(READINGS_TEXT, ("big", 2, "mode", "eco"))
    return snapshot_of(tmp_path_factory.mktemp("lake"), readings=numbers, readings_text=texts)


def test_device_with_too_many_names_keeps_its_rows_and_does_not_affect_others(crowded: lake.Snapshot) -> None:
    assert crowded.query("SELECT * EXCLUDE (ts) FROM wide ORDER BY ts").dicts() == [
        {"device": "a", "temp": 1.0, "values_not_shown": 0},
        {"device": "big", "temp": None, "values_not_shown": 2000},
        {"device": "big", "temp": None, "values_not_shown": 1},
    ]
    assert crowded.query("SELECT 'too wide' AS text").dicts() == [{"text": "too wide"}]


def test_any_of_too_many_names_can_be_selected_by_name(crowded: lake.Snapshot) -> None:
    sql = 'SELECT max(N1999) AS n, max("mode") AS mode FROM wide'
    assert crowded.query(sql).dicts() == [{"n": 1999, "mode": "eco"}]
    plan = plan_in_snapshot(unwrap_snapshot(crowded), "result", "SELECT device, ts, n7 + temp AS total FROM wide")
    assert {column.name for column in plan.readings} >= {"n7", "temp"}


def test_limit_finds_a_row_that_has_only_texts_without_a_column(
    crowded: lake.Snapshot, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wide_range, "LAKE_ROWS_MIN", 0)
    (row,) = crowded.query("FROM wide ORDER BY ts DESC LIMIT 1").dicts()
    assert row["ts"] == START + timedelta(seconds=2)


def test_device_that_the_query_names_gets_its_columns_first(
    snapshot: lake.Snapshot, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lake.views.wide_selection.NAMES_MAX", 4)
    for device in "ab":
        found = snapshot.query(f"SELECT DISTINCT values_not_shown FROM wide WHERE device = '{device}'")
        assert found.dicts() == [{"values_not_shown": 0}]


def test_wide_without_readings_has_only_device_and_ts(tmp_path: Path) -> None:
    assert snapshot_of(tmp_path, readings=READINGS.empty_table()).query("FROM wide").columns == ["device", "ts"]


def test_table_named_wide_hides_the_view(tmp_path: Path) -> None:
    mine = pa.table({"x": [5]})
    assert snapshot_of(tmp_path, wide=mine).query("FROM wide").dicts() == [{"x": 5}]


@pytest.mark.parametrize("sql", ["SELECT mode, TEMP FROM readings", "SELECT r.temp FROM readings r"])
def test_reading_name_used_as_a_column_raises_with_advice(snapshot: lake.Snapshot, sql: str) -> None:
    sql = sql.replace("mode, ", "")
    with pytest.raises(
        RejectError, match=r"no column \w+, but readings of that name: write FROM wide, or WHERE name = "
    ):
        snapshot.query(sql)


def test_reading_names_are_read_only_for_wide_and_once_per_file(
    snapshot: lake.Snapshot, monkeypatch: pytest.MonkeyPatch
) -> None:
    read: list[str] = []
    real = distinct_values._read_values
    monkeypatch.setattr(distinct_values, "_cache", {})
    monkeypatch.setattr(distinct_values, "_read_values", lambda file, *rest: read.append(file) or real(file, *rest))
    snapshot.query("SELECT count(*) AS widest FROM readings")
    assert read == []
    for _ in range(2):
        snapshot.query("SELECT count(*) FROM Wide")
    assert len(read) == 2


@pytest.mark.parametrize("dictionary", [True, False])
@pytest.mark.parametrize("count", [3, 20_000])
def test_distinct_values_works_without_a_complete_dictionary(tmp_path: Path, dictionary: bool, count: int) -> None:
    names = [f"{'x' * 60}{number}" for number in range(count)]
    path = str(tmp_path / "some.parquet")
    table = pa.table({"name": [*names, None] * 2})
    pq.write_table(table, path, use_dictionary=dictionary, row_group_size=count + 1)
    assert distinct_values.distinct_values([path], None) == sorted(names)


def test_filter_on_wide_is_pushed_down_to_the_files() -> None:
    with duckdb.connect() as connection:
        for table, schema in (("readings", READINGS), ("readings_text", READINGS_TEXT)):
            connection.register("rows", rows(schema, ("a", 0, "x", None), ("z", 9, "x", None)))
            connection.execute(f"CREATE TABLE {table} AS FROM rows")
        view = wide_sql(wide_columns(["temp"], ["mode"]))
        found = connection.execute(f"EXPLAIN SELECT temp FROM ({view}) WHERE device = 'm'").fetchall()
    assert found[0][1].count("Filters: device = 'm'") == 2


def test_later_value_wins_by_epoch_batch_and_row() -> None:
    places = [(EPOCH_MAX, 1, 0), (EPOCH_MAX - 1, 9, 7), (EPOCH_MAX, 2, 1), (EPOCH_MAX, 2, 0), (1, 1 << 40, 65_535)]
    row = {"device": "a", "ts": START, "name": "x"}
    given = [
        row | {"epoch": epoch, "seq": seq, "row": at, "value": float(place)}
        for place, (epoch, seq, at) in enumerate(places)
    ]
    with duckdb.connect() as connection:
        for count, value in ((5, 2.0), (2, 0.0), (1, 0.0)):
            connection.register("readings", pa.Table.from_pylist(given[:count], schema=READINGS))
            assert connection.execute(wide_sql(wide_columns(["x"], []))).fetchall()[0][2] == value
        connection.register("readings", pa.Table.from_pylist(given[3:], schema=READINGS))
        assert connection.execute(wide_sql(wide_columns(["x"], []))).fetchall()[0][2] == 3.0

"""Tests for examples/machines.py, written as its author would write them."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from edgewater.testing import JobKit
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.table_status import describe_tables
from stream_jobs.jobs.loader import load_job
from tests.support.data.lake_rows import readings
from tests.support.data.registered_jobs import refresh
from tests.support.processes import ROOT

JOB = ROOT / "examples" / "machines.py"
FIRST = datetime(2026, 1, 1, tzinfo=UTC)


def tables(name: str, values: Any, start: datetime = FIRST, every_s: int = 10, **others: Any) -> dict[str, Any]:
    """Feed the job `values` of one reading and the rows of other streams, and return its tables."""
    kit = JobKit(JOB)
    for stream, rows in others.items():
        kit.feed(stream, rows)
    rows = [
        {"ts": start + timedelta(seconds=every_s * n), "name": name, "value": float(value)}
        for n, value in enumerate(values)
    ]
    kit.feed("readings", rows)
    return {table: found.to_pylist() for table, found in kit.tables.items()}


def test_usage_is_the_difference_from_the_previous_reading() -> None:
    assert [row["used"] for row in tables("energy", [5, 7, 12])["usage"]] == [None, 2, 5]


def test_daily_energy_continues_after_the_counter_resets() -> None:
    found = tables("energy", [100, 110, 3, 8, 20], start=datetime(2026, 1, 1, 20, 30, tzinfo=UTC), every_s=3600)["days"]
    assert sorted((row["day"].day, row["energy"]) for row in found) == [(1, 13), (2, 17)]


def test_means_are_grouped_by_15_minutes() -> None:
    assert sorted(row["mean"] for row in tables("t", [1, 3, 5], every_s=600)["means"]) == [2, 5]


def test_night_shift_has_nine_hours_when_daylight_saving_ends() -> None:
    (night,) = tables("energy", range(11), start=datetime(2026, 10, 24, 19, 30, tzinfo=UTC), every_s=3600)["nights"]
    assert night["energy"] == 9


def test_located_adds_the_site_of_the_machine() -> None:
    kit = JobKit(JOB)
    kit.load("machines", [{"device": "device-1", "site": "north"}])
    kit.feed("readings", [{"name": "t", "value": 1.0}])
    assert kit.tables["located"]["site"].to_pylist() == ["north"]


def test_entries_have_the_temperature_when_the_door_opened() -> None:
    doors = [{"ts": FIRST + timedelta(seconds=15), "open": True}]
    assert [row["temperature"] for row in tables("temperature", [20, 21, 22], doors=doors)["entries"]] == [21]


def test_hot_needs_30_seconds_above_the_limit() -> None:
    (found,) = tables("t", [95, 95, 95, 95, 85, 79, 95], every_s=20)["hot"]
    assert found["stop"] - found["start"] == timedelta(seconds=60)


def test_runs_are_split_by_pauses_over_five_minutes() -> None:
    found = tables("power", [200, 200, 0, 0, 0, 0, 300], every_s=120)["runs"]
    assert sorted((row["start"].minute, row["stop"].minute) for row in found) == [(0, 2), (12, 12)]


def test_odd_finds_an_outlier_after_a_steady_week() -> None:
    assert [row["value"] for row in tables("t", [20, 21] * 84 + [20, 27], every_s=3600)["odd"]] == [27]


def test_results_do_not_depend_on_batch_boundaries_or_late_rows() -> None:
    rows = [{"name": "energy", "value": value} for value in (1.0, 4.0, 9.0, 16.0)]
    JobKit(JOB).assert_any_cut("readings", rows)


@pytest.mark.parametrize("retention_s", [{}, {"readings": 30 * 86400}], ids=["kept", "30 days as in operate.md"])
def test_every_table_is_stored_and_refreshed_incrementally_by_device(tmp_path: Path, retention_s) -> None:
    rows = readings(3)
    with open_commits(tmp_path, create=True) as lake:
        doors = rows.drop_columns(["name", "value"]).append_column("open", pa.array([True] * 3))
        lake.write({"readings": rows, "doors": doors, "machines": pa.table({"device": ["a"], "site": ["north"]})})
        register_job(lake, load_job(JOB), retention_s)
        refresh(lake, retention_s=retention_s)
        found = describe_tables(lake.snapshot())
    assert len(found) == 10
    for table in found:
        assert (table.entry.kind, table.status.waiting_for, table.status.problem) == ("stored", (), "")
        assert table.status.refresh.startswith("incremental by device and "), table


def test_run_across_midnight_is_split_there() -> None:
    runs = tables("power", [200] * 4, start=FIRST - timedelta(minutes=2), every_s=60)["runs"]
    assert sorted((row["start"].minute, row["stop"].minute) for row in runs) == [(0, 1), (58, 59)]

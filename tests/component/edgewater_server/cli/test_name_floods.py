"""A flood of names is reported, and is removed by the command in its warning."""

import shlex
import time
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater import Job
from edgewater.cli.main import main
from edgewater.errors import RejectError
from edgewater.text.name_patterns import FLOOD_AGE_MAX_US
from edgewater_server.console.device_list import device_list
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.warnings import collect_warnings
from lake.devices.tombstones import TOMBSTONES_POSITION
from lake.views import floods
from stream_jobs.engine.registration import register_job
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.shared_status.presence_files import PresenceFiles
from stream_jobs.worker.reporting.view_watch import ViewWatch
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.minutes import assert_minutes_match_readings, ingest

FLOOD = [f"level_{second}" for second in range(1_710_316_800, 1_710_318_900)]
TAGS = [f"tag{number}" for number in range(1100)]


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[lake.Lake]:
    monkeypatch.setattr(floods, "_PAUSE_FACTOR", 0)
    (tmp_path / "run").mkdir()
    with lake.open(tmp_path / "lake", create=True) as here:
        ingest(here, readings(200, device="boiler", names=["heat", "level_max"]))
        yield here


def arrive_now(rows: pa.Table) -> pa.Table:
    field = rows.schema.field("received_at")
    arrivals = pa.array([time.time_ns() // 1000] * len(rows), field.type)
    return rows.set_column(rows.schema.get_field_index(field.name), field, arrivals)


def run_advised_command(warning: str, directory: Path) -> None:
    assert main([*shlex.split(warning.partition("run: edgewater ")[2]), "--dir", str(directory), "--yes"]) == 0


def list_values(here: lake.Lake, sql: str) -> set[object]:
    return {*here.query(sql).arrow()[0].to_pylist()}


def test_flood_of_reading_names_is_reported_and_the_advised_command_removes_it(
    here: lake.Lake, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    job = Job("plant")
    job.sql("everything", "FROM wide")
    register_job(here._commits, job)
    ingest(here, arrive_now(readings(len(FLOOD), device="faulty", names=FLOOD)))
    ingest(here, readings(100, seq=2, device="faulty", names=["level_max"]))
    assert here.query("FROM wide").columns == ["device", "ts", "heat", "level_max", "values_not_shown"]
    with pytest.raises(RejectError, match=r"needs all 2,102 columns.*run: edgewater devices delete-readings faulty"):
        here.query("FROM everything")

    watch = ViewWatch(here._commits)
    watch.check()
    (warning,) = (notice["text"] for notice in watch.list_notices() if notice["name"] == "faulty")
    assert warning.startswith("device faulty has sent 2,100 reading names")
    run_advised_command(warning, tmp_path)
    assert "2,100 reading names" in capsys.readouterr().out

    for table in ("readings", "readings_1m", "readings_1h", "latest"):
        assert list_values(here, f"SELECT name FROM {table}") == {"heat", "level_max"}
    assert here.query("FROM everything").columns == ["device", "ts", "heat", "level_max"]
    assert_minutes_match_readings(here)
    watch.check()
    assert [notice for notice in watch.list_notices() if notice["level"] == "warning"] == []


def test_large_devices_are_no_floods_even_in_a_summarized_file_and_a_flood_ends_with_age(here: lake.Lake) -> None:
    ingest(here, readings(2 * len(TAGS), device="polled", names=TAGS))
    ingest(here, readings(len(TAGS), device="all-at-once", names=TAGS, step_us=0))
    ingest(here, readings(1000, device="faulty", names=FLOOD))
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr("lake.maintenance.summary_writer.ROWS_MIN", 1)
        monkeypatch.setattr("lake.maintenance.summary_writer.SHRINKAGE_MIN", 1)
        here.maintain()
    snapshot = here._commits.snapshot()
    assert snapshot.summaries("readings")

    for now_us, devices in ((START_US, ["faulty"]), (START_US + FLOOD_AGE_MAX_US + 1, [])):
        watch = floods.FloodWatch()
        watch.check(snapshot, now_us)
        assert [notice["name"] for notice in watch.notices] == devices


def test_watch_searches_only_when_the_number_of_names_changes(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    searches = []
    monkeypatch.setattr(floods, "find_floods", lambda *arguments: searches.append(arguments) or [])
    watch = floods.FloodWatch()
    for names, expected in ((["new"], 0), (TAGS, 1), (TAGS, 1), (["newer"], 2)):
        ingest(here, readings(len(names), names=names))
        watch.check(here._commits.snapshot(), START_US)
        assert len(searches) == expected


def test_flood_of_device_names_is_listed_last_and_the_advised_command_removes_it(
    here: lake.Lake, tmp_path: Path
) -> None:
    names = [f"message-{number}" for number in range(1200)]
    rows = readings(len(names))
    ingest(here, rows.set_column(rows.schema.get_field_index("device"), "device", pa.array(names).dictionary_encode()))

    now_us = time.time_ns() // 1000
    tracker = PresenceTracker(10_000)
    files = PresenceFiles(str(tmp_path / "run"), "mapping", tracker, now_us)
    for name in names:
        tracker.record_batch(name, now_us, 1, 0, "acme")
    files.write_last(now_us)
    assert device_list(tmp_path)[0][0]["device"] == "boiler"

    (warning,) = collect_warnings(observe_stack(tmp_path))
    run_advised_command(warning.text, tmp_path)
    files.write_last(now_us)
    assert collect_warnings(observe_stack(tmp_path)) == []
    assert [device["device"] for device in device_list(tmp_path)[0]] == ["boiler"]
    assert list_values(here, "SELECT device FROM latest") == {"boiler"}
    assert TOMBSTONES_POSITION not in here._commits.list_positions()

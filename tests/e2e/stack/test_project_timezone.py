"""The commands that follow `[project] timezone`."""

from datetime import UTC, date, datetime
from pathlib import Path
from unittest.mock import Mock

import pytest

import lake
from edgewater.cli.main import main
from edgewater.settings.display import load_timezone
from edgewater.testing import JobKit
from lake.commits import open_commits
from lake.project_zone import record_timezone
from stream_jobs.cli import worker
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.running_stack import RunningStack

SETTINGS = Path("edgewater.toml")
AFTER_MIDNIGHT = datetime(2026, 5, 31, 22, 30, tzinfo=UTC)


def run_command(*words):
    done = run(edgewater(*words))
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(autouse=True)
def _in_new_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)
    with monkeypatch.context() as machine:
        machine.setenv("TZ", "Europe/Vienna")
        run_command("init")
    Path("days.sql").write_text("SELECT ts::DATE AS day FROM readings")


def test_query_and_new_views_follow_the_project_and_check_names_views_that_will_move():
    open_commits("edgewater-data/lake", create=True).close()
    sql = f"SELECT TIMESTAMPTZ '{AFTER_MIDNIGHT}'::DATE AS day"
    assert "2026-06-01" in run_command("query", sql)
    assert "2026-05-31" in run_command("query", sql, "--timezone", "UTC")

    run_command("jobs", "run", "days.sql")
    SETTINGS.write_text(SETTINGS.read_text().replace("Europe/Vienna", "Asia/Tokyo"))
    assert "of days changes from Europe/Vienna to Asia/Tokyo" in run_command("check", "days.sql")


@pytest.mark.extended
def test_up_records_the_zone_and_its_removal_and_a_backup_has_it(tmp_path):
    options = ("--config", str(tmp_path / SETTINGS), "--mqtt-port", "0", "--http-port", "0")
    stack = RunningStack(tmp_path / "edgewater-data", *options)
    for settings, zone in (('[project]\ntimezone = "America/Chicago"\n', "America/Chicago"), ("[project]\n", "UTC")):
        SETTINGS.write_text(settings)
        with stack.start().product:
            assert lake.open(stack.directory / "lake").timezone == zone
            assert stack.interrupt() == 0
        if zone != "UTC":
            run_command("backup", "backups")

    (copy,) = Path("backups").glob("*/lake")
    assert lake.open(copy).timezone == "America/Chicago"


@pytest.mark.parametrize(
    ("settings", "options", "zone"),
    [
        (None, ["--lake", "edgewater-data/lake"], "Europe/Vienna"),
        ("[project]", ["--lake", "edgewater-data/lake"], "UTC"),
        ("[worker]", ["--lake", "edgewater-data/lake", "--config", "edgewater.toml"], None),
        (None, ["--lake", "another"], None),
    ],
)
def test_worker_without_up_records_a_zone_only_with_the_projects_file(monkeypatch, settings, options, zone):
    # A worker that returns ends its process, so this one is interrupted.
    run_worker = Mock(side_effect=KeyboardInterrupt)
    monkeypatch.setattr(worker, "run_worker", run_worker)
    if settings:
        SETTINGS.write_text(settings)
    main(["worker", "run", *options])
    given = run_worker.call_args.kwargs
    assert (given["timezone"] if given["may_record_zone"] else None) == zone


def test_job_without_the_projects_file_creates_its_views_in_the_recorded_zone():
    SETTINGS.unlink()
    with open_commits("edgewater-data/lake", create=True) as commits:
        record_timezone(commits, "Asia/Kolkata")
    run_command("jobs", "run", "days.sql")
    catalog = open_commits("edgewater-data/lake").snapshot().catalog
    assert [entry.timezone for entry in catalog if entry.name == "days"] == ["Asia/Kolkata"]


def test_kit_finds_the_project_beside_the_job(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path.parent)
    kit = JobKit(tmp_path / "days.sql")
    kit.feed("readings", [{"ts": AFTER_MIDNIGHT, "name": "t", "value": 1.0}])
    assert kit.tables["days"].to_pylist() == [{"day": date(2026, 6, 1)}]


def test_imports_schedules_and_the_console_need_no_zone_of_their_own():
    Path("tank.csv").write_text("time,level\n2026-06-01 00:30,1\n")
    assert "2026-05-31 22:30:00" in run_command("import", "tank.csv", "--preview")

    SETTINGS.write_text(SETTINGS.read_text().replace("above = 90", 'above = 90\nhours = "22:00-06:00"'))
    run_command("alarms", "check")
    assert load_timezone(SETTINGS) == "Europe/Vienna"


def test_check_reports_an_unknown_zone_once_with_its_line():
    SETTINGS.write_text(SETTINGS.read_text().replace("Europe/Vienna", "Vienna"))
    output = run(edgewater("check", "days.sql")).stdout
    assert output.count("did you mean Europe/Vienna?") == 1, output
    assert "error: edgewater.toml:6" in output

"""Tests for the warning that one key has most of a step's backlog. The step takes 10 ms for a row."""

import json
import time

import pytest

from edgewater.cli.main import main
from edgewater_server.console.access.overview import build_limited_overview
from edgewater_server.console.monitoring.delays import list_delays
from edgewater_server.console.monitoring.overview import build_overview
from edgewater_server.status.report import build_status_report
from lake.snapshots.progress import find_slot
from stream_jobs.engine.steps import step_input
from stream_jobs.hosting.table_watch import TableWatch
from tests.component.stream_jobs.engine.steps.test_backfill import SlowJob
from tests.support.data.keyed_steps import catch_up, read_status
from tests.unit.edgewater_server.status.test_warnings import observed


@pytest.fixture(autouse=True)
def manual_time(harness, monkeypatch):
    monkeypatch.setattr(time, "time_ns", lambda: harness.clock.time_us() * 1000)


def send(harness, first_minute=0, **rows_by_device):
    for device, count in rows_by_device.items():
        harness.commit(harness.make_rows(*(first_minute + number / 100 for number in range(count)), device=device))


def run(engine, passes=3):
    for _ in range(passes):
        engine.step()


def list_warnings(harness):
    watch = TableWatch(harness.lake, harness.clock, None)
    watch.check()
    return [notice["text"] for notice in watch.notices if notice["level"] == "warning"]


@pytest.mark.parametrize("stored", [False, True])
def test_key_is_named_also_after_a_restart_until_the_backlog_is_done(harness, monkeypatch, stored):
    monkeypatch.setattr(step_input, "_QUERY_ROWS_MAX", 3000)
    send(harness, looping=9000)
    send(harness, first_minute=100, good=1000)
    slow = SlowJob(harness, stored=stored)
    run(harness.start(slow.job))
    (warning,) = list_warnings(harness)
    unread = 10_000 - slow.rows
    share = 100 * (unread - 1000) // unread
    assert warning.startswith(f"table totals of job slow: one key (device = 'looping') has {share}% of the {unread:,} ")

    engine = harness.start(slow.job)
    run(engine, passes=1)
    assert "'looping'" in list_warnings(harness)[0]

    slow.row_s = 0.0
    catch_up(engine)
    assert not list_warnings(harness)
    assert harness.query("SELECT count(*) FROM totals") == [(10_000,)]


@pytest.mark.parametrize("rows", [{"a": 4000, "b": 3000, "c": 3000}, {"a": 5000, "b": 10}], ids=["shared", "short"])
def test_shared_or_short_backlog_gives_no_warning(harness, rows):
    send(harness, **rows)
    run(harness.start(SlowJob(harness).job))
    assert read_status(harness).progress.backfill.left_s > 30
    assert not list_warnings(harness)


def test_share_is_that_of_all_processes(harness):
    send(harness, a=7500, b=7500, c=7500)
    slow = SlowJob(harness)
    for slot in {find_slot(device) for device in "abc"}:
        engine = harness.start(slow.job)
        engine.slots = [slot]
        run(engine)
    assert read_status(harness).progress.backfill.total == 22_500
    assert not list_warnings(harness)


def test_limited_viewer_does_not_see_the_key(harness):
    send(harness, looping=9000, good=1)
    run(harness.start(SlowJob(harness).job))
    watch = TableWatch(harness.lake, harness.clock, None)
    watch.check()

    observation = observed(worker={"kind": "worker", "notices": watch.notices})
    report = build_status_report(observation, None)
    overview = build_overview(report) | {"delays": list_delays(report, observation)}
    assert "looping" in str(overview)
    assert "looping" not in str(build_limited_overview(overview, [], []))


def test_jobs_list_has_the_warning_only_while_the_step_advances(harness, tmp_path, capsys):
    def describe_table():
        assert main(["jobs", "list", "--json", "--dir", str(tmp_path)]) == 0
        return json.loads(capsys.readouterr().out)

    send(harness, looping=9000, good=1)
    run(harness.start(SlowJob(harness).job))
    table = describe_table()
    assert "device = 'looping'" in table["warnings"][0]
    assert [*table["backfill"]] == ["done", "total", "left_s"]

    harness.clock.advance(600)
    assert not describe_table()["warnings"]

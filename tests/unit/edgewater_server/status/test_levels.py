"""What problems, warnings, open alarms and notes do to `status`, the overview and the metrics."""

import threading
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from edgewater.errors import RetryError
from edgewater.status.jobs import WorkerStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import ManualClock, SystemClock
from edgewater_server.console.monitoring import status_poller
from edgewater_server.console.monitoring.overview import build_overview
from edgewater_server.console.monitoring.prometheus import format_metrics
from edgewater_server.status.disk_space import DiskSpace
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_text import StatusRenderer
from lake.maintenance.report import MaintenanceReport
from stream_jobs.worker import maintenance_thread
from tests.component.edgewater_server.alarms.test_service import HOT, AlarmSetup, readings
from tests.support.wait import DEADLINE_S, until
from tests.unit.edgewater_server.status.test_warnings import NOW_S, observed

WAIT = {"kind": "retention", "name": "readings", "text": "retention waits"}


def report(**services: dict[str, Any]) -> dict[str, Any]:
    return build_status_report(observed(**services), None)


def render(document: dict[str, Any]) -> list[str]:
    return StatusRenderer(document).render().splitlines()


@pytest.mark.parametrize(
    ("observation", "text", "labels"),
    [
        (
            observed(worker={"notices": [WAIT | {"level": "warning"}] * 2}),
            "retention waits",
            'part="worker",kind="retention",name="readings"',
        ),
        (observed(ca={"alarms": ["cannot renew"]}), "ca: cannot renew", 'part="ca",kind="alert",name=""'),
        (
            replace(observed(), disks=(DiskSpace("data", 0, 10**9),)),
            "the disk of data is full",
            'part="",kind="disk",name="stack"',
        ),
    ],
)
def test_warning_is_on_every_surface_and_is_no_problem(observation: StackObservation, text: str, labels: str) -> None:
    document = build_status_report(observation, None)
    assert document["ok"]
    assert render(document)[0].endswith("1 warning")
    assert render(document)[1].startswith(f"warning: {text}")
    assert build_overview(document)["warnings"][0]["text"].startswith(text)
    assert f"edgewater_warning{{{labels}}} 1\n" in format_metrics(document, [])


def test_note_is_shown_while_all_is_well() -> None:
    document = report(worker={"notices": [WAIT | {"level": "note"}]})
    assert render(document)[:2] == ["data   running   all is well", "note: retention waits"]
    assert build_overview(document)["notes"][0]["text"] == "retention waits"


def test_open_alarms_are_listed_most_severe_first_and_are_no_problem(tmp_path: Path) -> None:
    rules = [HOT.replace("too hot", f"rule {number}") for number in range(7)]
    rules[0] += 'severity = "critical"\ntext = "fire \\u001b[2J"\n'
    stack = AlarmSetup(tmp_path, "".join(rules))
    stack.lake.write({"readings": readings(95, 95, 95, 95, 95)})
    stack.process.run_once()
    document = report(alarms=stack.process.get_status_fields())
    lines = render(document)
    assert document["ok"]
    assert lines[0].endswith("7 open alarms")
    assert lines[1].startswith("alarm 1: [critical] fire")
    assert "\x1b" not in lines[1]
    assert lines[6] == "(edgewater alarms list shows all open alarms)"


def test_muted_alarm_says_how_long_it_stays_muted() -> None:
    alarm = {"rule": "hot", "severity": "warning", "device": "oven", "text": "hot"}
    alarms = [{**alarm, "alarm": 1, "muted_until": NOW_S + 9000}, {**alarm, "alarm": 2, "muted_until": NOW_S - 1}]

    lines = render(report(alarms={"alarms_open": 2, "open_alarms": alarms}))

    assert lines[1:3] == ["alarm 1: hot (muted for another 2 h 30 min)", "alarm 2: hot"]


def test_failing_receiver_hides_no_other_problem_of_the_alarm_service() -> None:
    status = {"failing_receivers": ["[to.me]: refused"], "waiting_for": "[to.me]: refused"}
    assert report(alarms=status)["problems"] == ["receiver [to.me] fails: refused"]
    assert "a bad rule" in report(alarms=status | {"waiting_for": "[to.me]: refused; a bad rule"})["problems"][1]


@pytest.mark.parametrize("service", ["alarms", "console"])
def test_service_that_runs_a_query_for_ten_seconds_is_not_stale(service: str) -> None:
    assert report(**{service: {"at": NOW_S - 11}})["ok"]
    assert not report(**{service: {"at": NOW_S - 16}})["ok"]


def test_devices_with_a_problem_are_counted_beyond_the_listed_ones() -> None:
    listed = [{"device": f"pump{number}", "problem": "no sensor"} for number in range(500)]
    document = report(**{"bridge-devices": {"known": 2000, "with_problem": 700, "devices": listed}})
    assert document["problems"][-1].startswith("695 more devices")


def test_maintenance_that_keeps_failing_is_a_warning_until_it_works(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance_thread, "_IDLE_S", 0.001)
    runner = Mock(report=MaintenanceReport())
    runner.step = Mock(side_effect=RetryError("access denied"), return_value=None)
    thread = maintenance_thread.MaintenanceThread(lambda: runner, 1.0, SystemClock(), Mock())
    thread.start()
    try:
        (warning,) = report(worker={"notices": until(thread.list_notices)})["warnings"]
        assert warning["text"] == "worker: lake maintenance keeps failing: access denied"
        runner.step.side_effect = None
        until(lambda: not thread.list_notices(), what="the recovery")
    finally:
        thread.close()


def test_each_worker_whose_maintenance_is_behind_is_named_until_it_has_caught_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(maintenance_thread, "_IDLE_S", 0.001)
    runner = Mock(report=MaintenanceReport())
    runner.step = Mock(return_value="merged")
    clock = ManualClock()
    thread = maintenance_thread.MaintenanceThread(lambda: runner, 1.0, clock, Mock())
    thread.start()
    try:
        until(lambda: runner.step.called, what="a step")
        clock.advance(maintenance_thread.BUSY_S_MAX - 1)
        assert thread.list_notices() == []

        clock.advance(1)
        status = {"kind": "worker", "notices": thread.list_notices()}
        warnings = report(**{"worker": status, "worker-2": status})["warnings"]
        assert sorted(warning["text"].partition(" for over")[0] for warning in warnings) == [
            "worker-2: lake maintenance has not caught up",
            "worker: lake maintenance has not caught up",
        ]

        runner.step.return_value = None
        until(lambda: not thread.list_notices(), what="the recovery")
    finally:
        thread.close()


def test_overview_follows_the_services_while_the_lake_hangs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    read_lake = Mock(return_value={"dead_letters": 3})
    monkeypatch.setattr(status_poller, "LakeStatsReader", lambda _: read_lake)
    status = StatusFile(tmp_path / "run", "worker")
    status.write(WorkerStatus())
    poller = status_poller.StatusPoller(tmp_path)
    assert not poller.get_overview()["needs"]
    answered = threading.Event()
    read_lake.side_effect = lambda: answered.wait(DEADLINE_S)
    reader = threading.Thread(target=poller.poll_lake)
    reader.start()
    try:
        until(lambda: read_lake.call_count == 2, what="the read of the lake")
        status.write(WorkerStatus(waiting_for="the lake"))
        monkeypatch.setattr(status_poller, "LAKE_STATS_AGE_MAX_S", 0.0)
        poller.poll_services()
        assert poller.get_overview()["lake"]["dead_letters"] is None
        assert poller.get_overview()["needs"]
        assert reader.is_alive()
    finally:
        answered.set()
        reader.join()


@pytest.mark.parametrize(
    ("ready", "waiting_for", "problem"),
    [
        (True, "alarm 'far': no column km", "alarms runs, but has a problem: alarm 'far': no column km"),
        (False, "the lake: disk full", "alarms does not work: waits for the lake: disk full"),
    ],
)
def test_alarm_service_is_said_not_to_work_only_if_no_rule_runs(ready: bool, waiting_for: str, problem: str) -> None:
    assert report(alarms={"state": "waiting", "ready": ready, "waiting_for": waiting_for})["problems"] == [problem]

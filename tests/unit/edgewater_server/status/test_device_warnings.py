"""What an agent knows about its functions reaches the status, through its file or its health reports."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edge_agent.agent import Agent
from edge_agent.functions.ipc_messages import CounterReport
from edge_agent.settings import AgentSettings
from edgewater.protocol.health_reports import decode_report, make_report
from edgewater.status.ingest import DevicesStatus
from edgewater.status.jobs import DerivedTableEntry
from edgewater.status.status_file import STATUS_BYTES_MAX
from edgewater_server.stack.live_alerts import ConditionWatch
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_text import StatusRenderer
from edgewater_server.status.report_types import StatusReport
from stream_jobs.presence.tracker import PresenceTracker
from tests.unit.edgewater_server.status.test_warnings import NOW_S, lines_for, observed

NOW_US = round(NOW_S * 1e6)


def build_report(tracker: PresenceTracker) -> StatusReport:
    observation: Any = observed()
    observation.files["bridge-devices"] = DevicesStatus(**tracker.status_fields(NOW_US))
    observation.alive["bridge-devices"] = True
    return build_status_report(observation, None)


class Site:
    """An agent that is not running, and a broker that passes its reports to a tracker."""

    usable = True

    def __init__(self, folder: Path) -> None:
        self.agent = Agent(AgentSettings(device="pi4", dir=folder, mqtt="mqtt://127.0.0.1"), ())
        self.agent.sender.health_reporter.next_report_s = 0.0
        self.function = self.agent._supervisor.functions[0]
        self.function.name = "weight"
        self.reports = 0
        self._tracker = PresenceTracker(1)
        self._now_s = 0.0

    def publish(self, _topic: str, payload: bytes) -> None:
        self.reports += 1
        self._tracker.record_report("pi4", NOW_US, decode_report(payload))

    def get_status(self, where: str) -> StatusReport:
        if where == "local":
            fields = self.agent.get_status_fields("running") | {"connected": "yes", "bridge_answered": True}
            return build_status_report(observed(agent=fields), None)
        self._now_s += 2
        self.agent._status.write("running")
        broker: Any = self
        self.agent.sender.health_reporter.send_if_due(broker, self._now_s)
        return build_report(self._tracker)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    yield site
    site.agent._supervisor.close()
    site.agent.sender.spool.close()


@pytest.mark.parametrize("where", ["local", "remote"])
def test_stuck_call_is_a_warning_until_it_returns(site: Site, where: str) -> None:
    site.function.stuck_s = 240
    site.function.call_place = "scale.py:6"
    status = site.get_status(where)
    assert status["problems"] == []
    assert [(warning["name"], warning["text"]) for warning in status["warnings"]] == [
        ("weight", "device pi4: function weight has not returned for 4 min (scale.py:6)")
    ]
    site.function.stuck_s = 0
    assert site.get_status(where)["warnings"] == []


@pytest.mark.parametrize("where", ["local", "remote"])
def test_load_warning_is_shown_until_the_file_is_corrected(site: Site, where: str) -> None:
    site.function.load_warning = "scale.py starts a thread"
    status = site.get_status(where)
    assert status["problems"] == []
    assert [warning["text"] for warning in status["warnings"]] == ["device pi4: scale.py starts a thread"]

    site.function.load_warning = ""
    site.agent.sender.health_reporter.next_report_s = 0.0
    assert site.get_status(where)["warnings"] == []


def test_load_warnings_of_a_fleet_are_shown_once_each_and_fit_the_status_file() -> None:
    tracker = PresenceTracker(1000)
    counts: Any = {"backlog_batches": 0, "backlog_bytes": 0, "rows_dropped": 0}
    for number in range(600):
        warning = "a.py starts a thread" if number % 2 else f"b{number}.py opens " + "\N{GRINNING FACE}" * 300
        tracker.record_report(f"pi{number}", NOW_US, make_report(time_us=0, problem="", load_warning=warning, **counts))

    fields = tracker.status_fields(NOW_US)
    assert [notice["name"] for notice in fields["notices"]].count("a.py") == 1
    assert len(json.dumps(fields)) <= STATUS_BYTES_MAX


def test_growing_duration_of_a_stuck_call_causes_no_further_reports(site: Site) -> None:
    for stuck_s in (30, 32, 34):
        site.function.stuck_s = stuck_s
        site.get_status("remote")
    assert site.reports == 1


def test_exception_on_a_remote_device_is_a_problem_until_a_call_succeeds(site: Site) -> None:
    site.function.record_error("OSError (scale.py:6)")
    assert site.get_status("remote")["problems"] == ["device pi4 has a problem: function weight: OSError (scale.py:6)"]
    site.function.record_report(CounterReport(2, 1, 0), 60.0)
    assert site.get_status("remote")["problems"] == []


def test_up_prints_a_hint_once_as_a_note(site: Site) -> None:
    site.function.record_report(CounterReport(1, 0, 0, hint="advice"), 0.0)
    observation = observed(agent=site.agent.get_status_fields("running"))
    watch = ConditionWatch()
    assert [lines_for(watch, observation) for _ in range(2)] == [["note: function weight: advice"], []]


@pytest.mark.parametrize(("earlier", "latest", "warns"), [(0, 5, True), (5, 5, False), (5, 2, True), (5, 0, False)])
def test_only_newly_dropped_rows_are_a_warning_in_a_large_fleet_after_a_restart(
    earlier: int, latest: int, warns: bool
) -> None:
    def record(tracker: PresenceTracker, name: str, time_us: int, dropped: int) -> None:
        report = make_report(time_us=time_us, backlog_batches=1, backlog_bytes=9, rows_dropped=dropped, problem="")
        tracker.record_report(name, time_us, report)

    before = PresenceTracker(1000)
    record(before, "pi4", NOW_US - 3601_000_000, earlier)
    after = PresenceTracker(1000)
    after.load_previous(before.status_fields(), NOW_US)
    record(after, "pi4", NOW_US, latest)
    for number in range(600):
        record(after, f"other-{number}", NOW_US, 0)
    assert [warning["name"] for warning in build_report(after)["warnings"]] == ["pi4"] * warns


def report_metered_device(interval_s: float) -> PresenceTracker:
    tracker = PresenceTracker(10)
    counts: Any = {"backlog_batches": 0, "backlog_bytes": 0, "rows_dropped": 0, "reconnects": 37}
    report = make_report(time_us=NOW_US, problem="", interval_s=interval_s, agent_version="0.3.0", **counts)
    tracker.record_report("logger", NOW_US, report)
    return tracker


@pytest.mark.parametrize(("interval_s", "warnings"), [(10, 0), (599, 0), (600, 1)])
def test_send_interval_that_reaches_a_final_tables_grace_is_a_warning(interval_s: float, warnings: int) -> None:
    table = dict.fromkeys(DerivedTableEntry.__annotations__, "") | {"table": "hourly", "job": "plant", "final_s": 600}
    observation: Any = observed(worker={"tables": [table]})
    observation.files["bridge-devices"] = DevicesStatus(**report_metered_device(interval_s).status_fields(NOW_US))
    observation.alive["bridge-devices"] = True
    texts = [warning["text"] for warning in build_status_report(observation, None)["warnings"]]
    start = "table hourly of job plant is final after 10 min, but device logger sends only every 10 min"
    assert [text.startswith(start) for text in texts] == [True] * warnings


def test_status_has_a_devices_interval_version_and_reconnects() -> None:
    (device,) = build_report(report_metered_device(600))["devices"]["devices"]
    assert (device["send_interval_s"], device["agent_version"], device["reconnects"]) == (600, "0.3.0", 37)
    lines = StatusRenderer(build_report(report_metered_device(600))).render().splitlines()
    assert [line.split()[-1] for line in lines if "RECONNECTS" in line or "logger" in line] == ["RECONNECTS", "37"]

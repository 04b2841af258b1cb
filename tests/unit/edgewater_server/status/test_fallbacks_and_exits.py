"""What the status says of an agent that uses a fallback, or that cannot start."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from edge_agent.install.doctor_checks import evaluate_device
from edgewater.protocol.health_reports import make_report
from edgewater_server.console.device_list import _describe_problem
from edgewater_server.status.presence_lists import merge_entries
from stream_jobs.presence.tracker import PresenceTracker
from tests.unit.edge_agent.install.test_doctor_checks import WELL
from tests.unit.edgewater_server.status.test_device_warnings import NOW_US, Site, build_report

DAY_S = 86_400
LONG_PATH = "/var/lib" + "/edgewater" * 20
MEMORY = f"rows wait in memory, where a stop or power cut loses them: {LONG_PATH}"
DISK = f"the disk is full, so the spool cannot grow; free space in {LONG_PATH}"
DAMAGE = f"the spool was damaged, and its unsent rows are set aside in {LONG_PATH}"
EXIT = "the agent exits: the spool is newer"


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    yield site
    site.agent._supervisor.close()
    site.agent.sender.spool.close()


@pytest.mark.parametrize("where", ["local", "remote"])
def test_status_names_every_fallback_despite_later_problems(site, where):
    problems = site.agent.sender.status.problems
    problems.record("damage", DAMAGE)
    problems.record("disk", DISK)
    problems.record("clock", "the clock of this device is not set")
    site.agent._status._disk = SimpleNamespace(problem=MEMORY)

    text = " ".join(site.get_status(where)["problems"])
    assert all(fallback[:50] in text for fallback in (MEMORY, DISK, DAMAGE)), text
    if where == "remote":
        assert text.index(MEMORY[:50]) < text.index(DISK[:50]) < text.index(DAMAGE[:50]) < text.index("the clock")

    problems.clear("disk")
    assert DISK[:50] not in " ".join(site.get_status(where)["problems"])


def test_worst_fallback_is_reported_beside_a_failing_function(site):
    site.agent.sender.status.problems.record("damage", DAMAGE)
    site.agent._status._disk = SimpleNamespace(problem=MEMORY)
    site.function.last_error = "OSError: " + "no answer " * 40

    (problem,) = site.get_status("remote")["problems"]
    assert MEMORY[:50] in problem
    assert "function weight" in problem


def test_damage_is_reported_for_a_day_of_being_connected(site):
    problems = site.agent.sender.status.problems
    problems.record("damage", DAMAGE)
    reporter = site.agent.sender.health_reporter

    site.usable = False
    reporter.send_if_due(site, 5 * DAY_S)
    site.usable = True
    for now_s in range(5 * DAY_S, 6 * DAY_S, 10):
        reporter.send_if_due(site, now_s)
    assert problems.fallbacks == (DAMAGE,)

    reporter.send_if_due(site, 6 * DAY_S)
    assert problems.fallbacks == ()


def test_doctor_names_each_fallback_once():
    evidence = replace(WELL, fallbacks=(MEMORY, DAMAGE), running_problem=DAMAGE)
    assert [finding.evidence for finding in evaluate_device(evidence) if finding.status != "ok"] == [MEMORY, DAMAGE]


def send(tracker, ago_s, problem="", *, ended=False):
    """Record a report of the device, and return whether the device is silent a second later."""
    time_us = NOW_US - ago_s * 1_000_000
    report = make_report(
        time_us=time_us, backlog_batches=0, backlog_bytes=0, rows_dropped=0, problem=problem, ended=ended, interval_s=10
    )
    tracker.record_report("well-1", time_us, report)
    return bool(tracker.status_fields(time_us + 1_000_000)["silent"])


@pytest.mark.parametrize("before", ["unknown", "running", "stopped"])
def test_agent_that_keeps_exiting_stays_silent_and_the_reason_is_shown(before):
    tracker = PresenceTracker(1)
    if before != "unknown":
        send(tracker, 60 * DAY_S + (5 if before == "running" else DAY_S), ended=before == "stopped")

    assert not send(tracker, 60 * DAY_S, EXIT)
    assert all(send(tracker, days * DAY_S, EXIT) for days in range(59, 0, -1))

    report = build_report(tracker)
    (problem,) = report["problems"]
    assert problem.startswith("device well-1 is silent")
    assert problem.endswith(f"usually sends every 10 s; {EXIT}")
    assert _describe_problem(report["devices"]["devices"][0]) == f"silent: {EXIT}"

    assert not send(tracker, 0)
    assert build_report(tracker)["problems"] == []


def test_exit_report_to_another_bridge_outranks_the_last_sign_of_life():
    first, second = PresenceTracker(1), PresenceTracker(1)
    send(second, 300)
    send(first, 200)
    send(second, 100, EXIT)

    merged = merge_entries({"well-1": tracker.list_all()[0]} for tracker in (first, second))
    assert merged["well-1"]["problem"] == EXIT

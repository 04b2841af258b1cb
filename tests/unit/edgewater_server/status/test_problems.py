"""The keys and starts of problems, from their writers to the report."""

import time
from pathlib import Path
from typing import Any

import pytest

from edgewater.protocol.health_reports import make_report
from edgewater.status.agent import AgentStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from stream_jobs.presence.tracker import PresenceTracker
from tests.support.data.statuses import make_function_entry
from tests.support.fakes.status_topic import BRIDGE, WORKER, FakeCluster
from tests.unit.edgewater_server.status.test_warnings import NOW_S, observed


def read_starts(observation: StackObservation) -> dict[str, float | None]:
    return {problem["key"]: problem["since"] for problem in build_status_report(observation, None)["problem_details"]}


def record_report(tracker: PresenceTracker, at_s: float, problem: str, count: int = 0) -> None:
    time_us = round(at_s * 1e6)
    counts: Any = dict.fromkeys(("backlog_batches", "backlog_bytes", "rows_dropped", "reconnects"), count)
    tracker.record_report("pi", time_us, make_report(time_us=time_us, problem=problem, **counts))


def observe_devices(tracker: PresenceTracker, bridge: str) -> StackObservation:
    return observed(**{f"{bridge}-devices": tracker.status_fields()})


def test_problem_has_the_name_that_an_id_encodes_only_in_its_text() -> None:
    device: Any = {"device": "xn--m0a4erai5c", "seen_at": NOW_S - 400, "rows": 8, "silent": True}
    observation = observed(**{"bridge-devices": {"known": 1, "silent": 1, "devices": [device]}})
    (problem,) = build_status_report(observation, None)["problem_details"]
    assert problem["text"].startswith("device Кухня (xn--m0a4erai5c) is silent")
    assert (problem["device"], problem["key"]) == ("xn--m0a4erai5c", "device:xn--m0a4erai5c:silent")


def test_each_function_keeps_its_key_and_start_until_it_recovers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = StatusFile(tmp_path / "run", "agent-pi", is_service=False)
    start_s = time.time()
    pump_key, fan_key = "agent-pi:function:pump:fails", "agent-pi:function:fan:fails"

    def write_and_read(second: int, **errors: str) -> dict[str, float | None]:
        monkeypatch.setattr(time, "time", lambda: start_s + second)
        functions = [make_function_entry(name=name, last_error=error) for name, error in errors.items()]
        file.write(AgentStatus(device="pi", connected="mqtt://broker", functions=functions))
        return read_starts(observe_stack(tmp_path))

    assert write_and_read(0, pump="OSError", fan="") == {pump_key: start_s}
    assert write_and_read(1, pump="KeyError", fan="OSError") == {pump_key: start_s, fan_key: start_s + 1}
    assert write_and_read(2, pump="", fan="OSError") == {fan_key: start_s + 1}
    assert write_and_read(3, pump="OSError", fan="") == {pump_key: start_s + 3}


@pytest.mark.parametrize("service", [{"pid": 0}, {"pid": 2}, {"pid": 0, "failure": "exited with status 1"}])
def test_service_that_is_down_restarting_or_failing_has_the_same_problem(service: dict[str, Any]) -> None:
    up = {"services": [{"name": "worker", "restarts": 1, **service}]}
    observation = observed(dead="worker", up=up, worker={"at": NOW_S - 40})
    assert read_starts(observation) == {"worker:service:not-running": NOW_S - 40}


def test_problem_of_a_device_keeps_its_key_and_start_at_the_next_bridge() -> None:
    first, second = PresenceTracker(10), PresenceTracker(10)
    for age_s, problem in ((9, "OSError"), (8, ""), (7, "OSError")):
        record_report(first, NOW_S - age_s, problem)
    second.load_previous(first.status_fields(), round(NOW_S * 1e6))
    record_report(second, NOW_S, "KeyError")

    assert read_starts(observe_devices(first, "a")) == {"device:pi:reported": NOW_S - 7}
    assert read_starts(observe_devices(second, "b")) == {"device:pi:reported": NOW_S - 7}


def test_absurd_counts_from_a_device_leave_the_list_readable() -> None:
    tracker = PresenceTracker(10)
    record_report(tracker, NOW_S, "", count=2**64 - 1)
    assert read_starts(observe_devices(tracker, "a")) == {}


def test_starts_from_another_machine_are_by_the_readers_clock(tmp_path: Path) -> None:
    cluster = FakeCluster(tmp_path)
    start_s = cluster.now_s
    cluster.start("worker", 3600, **WORKER, waiting_for="the lake", problem_starts={"service:blocked": start_s + 3600})
    bridge = cluster.start("bridge", -3600, **BRIDGE)

    tracker = PresenceTracker(10)
    tracker.track_changes()
    record_report(tracker, bridge.now_s, "OSError")
    bridge.list_devices(tracker.take_records(round(bridge.now_s * 1e6), only_changed=False))

    expected = {"worker:service:blocked": start_s, "device:pi:reported": start_s}
    assert read_starts(cluster.add_reader().observe()) == pytest.approx(expected, abs=1)


def test_odd_status_from_another_machine_is_a_problem_until_it_is_valid(tmp_path: Path) -> None:
    cluster = FakeCluster(tmp_path)
    cluster.start("bridge", **BRIDGE)
    worker = cluster.start("worker", **WORKER, failing="yes")
    reader = cluster.add_reader()
    assert list(read_starts(reader.observe())) == ["worker:service:unreadable"]

    worker.fields = WORKER
    cluster.run(4)
    assert read_starts(reader.observe()) == {}

"""The rules for liveness and readiness."""

import time

import pytest

from edgewater.status import status_file
from edgewater.status.base import Status
from edgewater.status.decoding import parse_status
from edgewater.status.health import STALE_S, ProcessHealth, find_peer_problem, find_status_problem
from edgewater.status.ingest import BridgeStatus, DevicesStatus
from edgewater.status.status_file import StatusFile

TIMEOUT_S = 120.0


class Time:
    now_s = 0.0

    def __call__(self) -> float:
        return self.now_s


@pytest.mark.parametrize(
    ("status", "problem"),
    [
        ({}, ""),
        ({"state": "running", "waiting_for": "", "partitions": {}}, ""),
        ({"state": "waiting", "waiting_for": "the lake"}, "waiting for the lake"),
        ({"ready": True, "waiting_for": "a second broker"}, ""),
        ({"ready": True, "state": "draining"}, "draining"),
        ({"ready": False}, "not connected"),
        ({"ready": False, "mqtt": "idle", "log": "down", "log_error": "refused"}, "MQTT: idle; log: down; refused"),
    ],
)
def test_readiness_follows_the_status(status: dict[str, object], problem: str) -> None:
    assert find_status_problem(parse_status("bridge" if "mqtt" in status else "worker", status)) == problem


def test_a_slow_start_is_alive_but_not_ready() -> None:
    health = ProcessHealth(clock := Time())
    clock.now_s = 100 * TIMEOUT_S
    assert (health.find_liveness_problem(TIMEOUT_S), health.find_readiness_problem(TIMEOUT_S)) == ("", "starting")


def test_heartbeats_without_a_status_keep_a_process_alive_but_not_ready() -> None:
    health = ProcessHealth(clock := Time())
    health.report(Status())
    clock.now_s = 200
    assert health.find_liveness_problem(TIMEOUT_S) == "the main loop has been stuck for 200 s"
    health.beat()
    assert health.find_liveness_problem(TIMEOUT_S) == ""
    assert health.find_readiness_problem(TIMEOUT_S).startswith("no status for 200 s")


def test_an_outage_keeps_every_loop_alive() -> None:
    health = ProcessHealth(clock := Time())
    health.report(Status())
    health.beat("micro-batch thread")
    clock.now_s = 200
    health.note_outage()
    assert health.find_liveness_problem(TIMEOUT_S) == ""


def test_one_stuck_loop_fails_both_probes() -> None:
    health = ProcessHealth(clock := Time())
    health.beat("sender")
    clock.now_s = 121
    health.report(Status())
    problem = "the sender has been stuck for 121 s"
    assert health.find_liveness_problem(TIMEOUT_S) == health.find_readiness_problem(TIMEOUT_S) == problem


def test_only_the_status_of_a_service_is_reported_and_it_needs_no_run_directory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(status_file, "process_health", health := ProcessHealth())
    StatusFile(None, "bridge").write(BridgeStatus(waiting_for="the log"))
    StatusFile(None, "bridge-devices", is_service=False).write(DevicesStatus(devices=[]))
    assert health.find_readiness_problem(TIMEOUT_S) == "waiting for the log"


def test_a_peer_is_ready_only_with_a_recent_status() -> None:
    assert find_peer_problem("log", Status(at=time.time())) == ""
    assert find_peer_problem("log", None) == "log: starting"
    assert find_peer_problem("log", Status(at=time.time() - 2 * STALE_S)).startswith("log: no status for ")

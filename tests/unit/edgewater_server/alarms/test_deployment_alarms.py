"""The built-in alarm about a paused rollout, or about devices that cannot run their revision."""

import json
import os
import time

import pytest

from edgewater.status.services import ControllerStatus
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.silence import ingest_status
from edgewater_server.status.problem_list import ProblemList
from edgewater_server.status.reader import StackObservation
from lake.commits import open_commits
from tests.support.data.statuses import parse_statuses
from tests.support.fakes.ingest_status import build_ingest_status
from tests.support.wait import DEADLINE_S

PAUSED = {"deployment": "boiler", "kind": "paused", "text": "is paused at revision 4: {pump-1} went offline"}
RULES = '[[alarms]]\nname = "hot"\nreading = "t"\nabove = 80\nto = ["log"]\n[to.log]\nfile = "{}"\n'


def test_lasting_problem_reaches_the_receivers_once_and_ends_with_it(tmp_path):
    clock, received, file = ManualClock(time.time_ns() // 1000), tmp_path / "log.jsonl", tmp_path / "edgewater.toml"
    file.write_text(RULES.format(received))
    received.touch()
    status = {}

    def read_status(_needs_devices: bool):
        return build_ingest_status(clock.time_us() / 1e6, {}) | status

    def run(problems, seconds: float) -> list[str]:
        listed = ControllerStatus(deployment_problems=problems or ()).find_problems("controller")
        status["problems"] = ProblemList(tuple(listed), frozenset(["controller"] if problems is None else []))
        clock.advance(seconds)
        service.run_once()
        service._sender.wait(DEADLINE_S)
        return [json.loads(line)["event"] for line in received.read_text().splitlines()]

    with open_commits(tmp_path / "lake", create=True) as lake:
        service = AlarmService(file, tmp_path, lake, clock=clock, read_status=read_status)
        assert run([PAUSED], 1) == run([PAUSED], 50) == []
        assert run([PAUSED], 11) == ["raised"]
        assert "Deployment boiler is paused at revision 4: {pump-1} went offline" in received.read_text()
        assert run(None, 5) == ["raised"]
        assert run([], 5) == ["raised", "ended"]
        service.close()


@pytest.mark.parametrize(
    ("is_supervised", "is_alive", "is_ready", "expected"),
    [
        (True, True, True, [PAUSED["text"]]),
        (True, True, False, None),
        (True, False, True, None),
        (False, False, True, []),
    ],
)
def test_problems_are_unknown_while_the_controller_is_down_or_starting(
    tmp_path, monkeypatch, is_supervised, is_alive, is_ready, expected
):
    shared = {"at": time.time(), "pid": os.getpid(), "state": "running"}
    files = {
        "up": shared | {"services": [{"name": "controller", "pid": os.getpid(), "restarts": 0}] * is_supervised},
        "controller": shared | {"ready": is_ready, "deployment_problems": [PAUSED]},
    }
    stack = StackObservation(
        str(tmp_path), time.time(), parse_statuses(files), {"up": True, "controller": is_alive}, {}, {}
    )
    monkeypatch.setattr(ingest_status, "observe_stack", lambda _directory: stack)
    listing = ingest_status.read_ingest_status(tmp_path, False)["problems"]
    texts = [problem.text for problem in listing.problems if problem.kind == "deployment"]
    assert (texts if listing.is_known("controller") else None) == expected

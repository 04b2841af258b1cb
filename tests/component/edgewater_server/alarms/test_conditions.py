"""Every kind of condition reaches `status`, `up`, the console and the metrics, and a receiver if its level says so."""

import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from edgewater.status.base import Status
from edgewater.status.decoding import parse_status
from edgewater.status.jobs import DerivedTableEntry, WorkerStatus
from edgewater.status.status_file import StatusFile, read_status
from edgewater_server.alarms.silence import ingest_status
from edgewater_server.console.monitoring.overview import build_overview
from edgewater_server.console.monitoring.prometheus import format_metrics
from edgewater_server.stack.live_alerts import ConditionWatch
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_text import StatusRenderer
from lake.commits import open_commits
from lake.damage.reports import build_damage_notices
from stream_jobs.service_alerts import DataLoss, ServiceAlertLog
from tests.support.cases import as_extended
from tests.support.data.statuses import make_function_entry
from tests.support.fakes.problem_stack import RULE, ProblemStack

START_S = 1_700_000_000.0
MARK = "zebra"
"""Each case has this word in its text."""


class Case(NamedTuple):
    level: str
    service: str
    fields: dict[str, Any]


def notice(level: str) -> dict[str, Any]:
    return {"notices": [{"level": level, "kind": "new kind", "name": "it", "text": MARK}]}


def table(**fields: str) -> dict[str, Any]:
    return {
        "tables": [
            dict.fromkeys(DerivedTableEntry.__annotations__, "")
            | {"table": "t", "job": "flow", "final_s": None}
            | fields
        ]
    }


def client(*, revoked: bool) -> dict[str, Any]:
    return {"refused_clients": [{"address": "127.0.0.1", "device": "", "reason": MARK, "count": 3, "revoked": revoked}]}


def device(**fields: Any) -> dict[str, Any]:
    return {"known": 1, "devices": [{"device": MARK, "seen_at": START_S, "reported_at": START_S, **fields}]}


UNMATCHED = {
    "setting": "retention",
    "kind": "table",
    "name": MARK,
    "reason": "",
    "nearest": "",
    "examples": "",
    "job": "",
}
CASES = {
    "blocked service": Case("problem", "worker", {"waiting_for": MARK}),
    "stalled service": Case("problem", "worker", {"stalled": MARK}),
    "damaged log": Case("problem", "log", {"damage": [MARK], "alarms": [MARK]}),
    "failing function": Case(
        "problem", "agent", {"connected": "x", "functions": [make_function_entry(last_error=MARK)]}
    ),
    "failing step": Case("problem", "worker", {"failing": [{"step": "s", "batches": 0, "last_error": MARK}]}),
    "failing table": Case("problem", "worker", table(problem=MARK)),
    "lost broker": Case("problem", "mapping", {"brokers": [{"broker": MARK, "state": "away"}]}),
    "invalid mappings": Case("problem", "mapping", {"config_error": MARK}),
    "refused client": Case("problem", "mqtt", client(revoked=False)),
    "full journal": Case(
        "problem", "mqtt", {"journal_problems": [{"mapping": "m", "cause": "journal-full", "text": MARK}]}
    ),
    "paused rollout": Case(
        "problem", "controller", {"deployment_problems": [{"deployment": "d", "kind": "paused", "text": MARK}]}
    ),
    "silent device": Case("problem", "other-devices", device(silent=True)),
    "failing device": Case("problem", "other-devices", device(problem="no probe", problem_at=START_S)),
    "dropped rows": Case("alert", "other-devices", device(rows_dropped=5, dropped_at=START_S)),
    "dropped rows of a restarted agent": Case("alert", "other-devices", device(dropped_at=START_S)),
    "damaged lake": Case("alert", "worker", {"notices": build_damage_notices({MARK: "is missing"})}),
    "single loss": Case("alert", "worker", {"losses": {"log": {"at": START_S, "text": MARK}}}),
    "lasting service alert": Case("alert", "ca", {"alarms": ["another", MARK]}),
    "alert": Case("alert", "worker", notice("alert")),
    "warning": Case("warning", "worker", notice("warning")),
    "unmatched name": Case("warning", "worker", {"warnings": [UNMATCHED]}),
    "incomplete table": Case("warning", "worker", table(notes=MARK)),
    "revoked client": Case("warning", "mqtt", client(revoked=True)),
    "wrong clock": Case("warning", "other-devices", {"wrong_clocks": [{"device": MARK, "offset_s": 900}]}),
    "unshared status": Case("warning", "worker", {"sharing_problem": MARK}),
    "unreported topic setting": Case("warning", "bridge", {"unreported_topic_settings": [MARK]}),
    "note": Case("note", "worker", notice("note")),
}


@pytest.fixture
def stack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProblemStack]:
    with open_commits(tmp_path / "lake", create=True) as lake:
        stack = ProblemStack(tmp_path, lake, START_S)
        monkeypatch.setattr(ingest_status, "observe_stack", stack.observe)
        monkeypatch.setattr(time, "time", lambda: stack.now_s)
        yield stack


def publish(stack: ProblemStack, file: StatusFile, status: Status) -> None:
    """Take a status through its file. The stack then keeps it fresh."""
    file.write(status)
    document = read_status(file.path.parent, file.path.stem)
    del document["at"]
    stack.statuses[file.path.stem] = document


def check_outlets(stack: ProblemStack, level: str, since: float | None, mark: str = MARK) -> None:
    observation = stack.observe(stack.folder)
    report = build_status_report(observation, None)
    label = "warning" if level == "alert" else level

    (condition,) = report["conditions"]
    assert (condition["level"], condition["since"], report["ok"]) == (level, since, level != "problem")
    assert mark in condition["text"]
    assert [key for key in ("problems", "warnings", "notes") if report[key]] == [f"{label}s"]
    assert f"{label}: {condition['text']}" in StatusRenderer(report).render()

    watch = ConditionWatch()
    (line,) = [line for now_s in (0, 10, 20) for line in watch.update(observation, report, now_s)]
    assert mark in line

    assert mark in str(build_overview(report)["needs" if level == "problem" else f"{label}s"])
    assert (f"edgewater_{label}{{" in format_metrics(report, [])) == (level != "note")
    assert [mark in message for message in stack.run(300)] == [True] * (level in ("problem", "alert"))


@pytest.mark.parametrize("name", CASES)
def test_condition_reaches_every_outlet(stack: ProblemStack, name: str) -> None:
    level, service, fields = CASES[name]
    publish(stack, StatusFile(stack.folder / "run", service), parse_status(service, fields))

    check_outlets(stack, level, START_S)


def test_full_disk_reaches_every_outlet(stack: ProblemStack) -> None:
    stack.free_bytes = 10
    check_outlets(stack, "alert", None, "is full")


def test_stuck_call_reaches_every_outlet(stack: ProblemStack) -> None:
    stack.devices[MARK] = {"stuck_call": "scale has not returned"}
    check_outlets(stack, "alert", None)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_dead_thread_reaches_every_outlet(stack: ProblemStack) -> None:
    file = StatusFile(stack.folder / "run", "worker")
    thread = threading.Thread(target=int, args=[MARK])
    thread.start()
    thread.join()

    publish(stack, file, WorkerStatus())
    check_outlets(stack, "alert", START_S)


@pytest.mark.parametrize("downtime_s", [86_400, *as_extended(1)])
def test_single_loss_outlasts_other_alerts_and_a_restart_and_is_sent_once(stack: ProblemStack, downtime_s: int) -> None:
    stack.configure(RULE + 'for = "2h"\n')
    alerts = ServiceAlertLog()
    for text in (DataLoss("7 records are gone"), *["noise"] * 50):
        alerts.record(text, stack.now_s)
    StatusFile(stack.folder / "run", "worker").write(WorkerStatus(**alerts.get_status_fields()))
    stack.clock.advance(downtime_s)

    file = StatusFile(stack.folder / "run", "worker")
    stack.clock.advance(301)
    publish(stack, file, WorkerStatus())
    assert stack.run() == ["raised: worker: 7 records are gone"]

    stack.restart()
    assert stack.run(3600) == []
    publish(stack, file, WorkerStatus())
    publish(stack, StatusFile(stack.folder / "run", "worker"), WorkerStatus())
    assert [message[:5] for message in stack.run(30)] == ["ended"]


@pytest.mark.parametrize("content", [b"", b"\xff", b'{"log": 3}'])
def test_damaged_record_of_losses_does_not_stop_the_service(stack: ProblemStack, content: bytes) -> None:
    (stack.folder / "worker.losses").write_bytes(content)
    publish(stack, StatusFile(stack.folder, "worker"), WorkerStatus())
    assert stack.statuses["worker"]["losses"] == {}


def test_many_damaged_files_are_one_message(stack: ProblemStack) -> None:
    stack.statuses["worker"]["notices"] = build_damage_notices({f"file-{number}": "is missing" for number in range(30)})
    (message,) = stack.run(300)
    assert "file-0" in message


def test_alarm_for_dropped_rows_does_not_hide_the_silence_that_follows(stack: ProblemStack) -> None:
    stack.devices["pi"] = {"dropped_at": START_S, "seen_at": START_S}
    assert [message[:29] for message in stack.run()] == ["raised: device pi has dropped"]

    stack.devices["pi"]["silent"] = True
    assert [message[:27] for message in stack.run(300)] == ["raised: device pi is silent"]

"""Tests for building the status report from status files, and formatting it as text."""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest

from edgewater.text.units import format_duration, format_size
from edgewater_server.status.disk_space import DiskSpace
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.problems import NAMED_MAX
from edgewater_server.status.report import ALERTS_MAX, build_status_report
from edgewater_server.status.report_text import DEVICE_ROWS_MAX, StatusRenderer
from tests.support.data.statuses import make_function_entry, parse_statuses

NOW_S = 1_700_000_000.0


def _file(name: str, pid: int, age_s: float = 0.2, **fields: Any) -> dict[str, Any]:
    return {"name": name, "pid": pid, "started_at": NOW_S - 3600, "at": NOW_S - age_s, **fields}


def _files() -> dict[str, Mapping[str, Any]]:
    """Return the status files of a healthy stack."""
    services = [{"name": name, "pid": pid, "restarts": 0} for name, pid in (("mqtt", 2), ("bridge", 3), ("worker", 4))]
    return {
        "up": _file(
            "up", 1, state="running", mqtt_url="mqtt://127.0.0.1:1883", http_urls=["http://127.0.0.1:8080"],
            bootstrap_servers="127.0.0.1:9092", lake="lake", services=services,
        ),
        "mqtt": _file("mqtt", 2, port=1883),
        "bridge": _file("bridge", 3, state="running", ready=True, durable_rows=1000, alarms=[], alarm_count=0),
        "bridge-devices": _file("bridge-devices", 3, known=3, with_backlog=1, with_problem=0, devices=[
            {"device": "pi4", "seen_at": NOW_S - 2, "rows": 10},
            {"device": "pi5", "seen_at": NOW_S - 90, "rows": 7, "reported_at": NOW_S - 90, "backlog_batches": 4,
             "backlog_bytes": 5000, "rows_dropped": 1, "problem": ""},
        ]),
        "worker": _file(
            "worker", 4, state="running", rows_landed=900, dead_letters=2, freshness={"p50_s": 0.5, "p99_s": 1.25},
            partitions={"1": {"offset": 5, "end": 8, "lag": 3}, "0": {"offset": 5, "end": None, "lag": None}},
            alarms=[{"at": NOW_S - 600, "text": "a hole"}], applied_transaction=8, last_transaction=9,
        ),
    }  # fmt: skip


def _observed(
    files: Mapping[str, Mapping[str, Any]], at_s: float = NOW_S, dead: tuple[str, ...] = ()
) -> StackObservation:
    alive = {name: name not in dead for name in files}
    lake = {"directory": "lake", "transaction": 8, "transaction_at": NOW_S - 1.5, "dead_letters": 2}
    return StackObservation("data", at_s, parse_statuses(files), alive, dict.fromkeys(files, 12345678), lake)


def _document(files: Mapping[str, Mapping[str, Any]], dead: tuple[str, ...] = ()) -> dict[str, Any]:
    return build_status_report(_observed(files, dead=dead), None)


def _with_devices(**fields: Any) -> dict[str, Mapping[str, Any]]:
    """Return the status files of a stack with one device, last seen 5 minutes ago."""
    one = {"device": "pi5", "seen_at": NOW_S - 300, "rows": 7, "reported_at": NOW_S - 300, "problem": "", **fields}
    return {**_files(), "bridge-devices": _file("bridge-devices", 3, known=1, devices=[one])}


@pytest.mark.parametrize(
    ("files", "problem"),
    [
        (_with_devices(silent=True, usual_s=10.0),
         "device pi5 is silent: it was last seen 5 min ago, and usually sends every 10 s"),
        (_with_devices(problem="function pump: OSError (pump.py:3)"),
         "device pi5 has a problem: function pump: OSError (pump.py:3)"),
        (_with_devices(problem="function pump: OSError (pump.py:3)", ended=True), None),
        (_files() | {"mqtt": _file("mqtt", 2, dropped=3, last_drop={"text": "its queue was full", "at": NOW_S - 5})},
         "mqtt drops messages: its queue was full (3 times)"),
        (_files() | {"mqtt": _file("mqtt", 2, dropped=3, last_drop={"text": "it was full", "at": NOW_S - 90})}, None),
        (_files() | {"worker-hot": _file("worker-hot", 9, kind="worker", rows_landed=0, job="hot", failing=[
            {"step": "hot", "batches": 2, "last_error": "KeyError: 'x' (hot.py:8)", "at": NOW_S - 1}
        ])}, "step hot of job hot fails: KeyError: 'x' (hot.py:8) (2 dead letters)"),
    ],
)  # fmt: skip
def test_device_broker_and_job_failures_are_reported_as_problems(
    files: dict[str, Mapping[str, Any]], problem: str | None
) -> None:
    found = _document(files)
    assert found["problems"] == ([problem] if problem else [])
    assert found["ok"] is (problem is None)


def test_only_a_few_silent_devices_are_named_and_the_rest_counted() -> None:
    files = _files()
    many = [{"device": f"d{n}", "seen_at": NOW_S - 99, "silent": True} for n in range(500)]
    files["bridge-devices"] = {**files["bridge-devices"], "known": 80_000, "silent": 2000, "devices": many}
    problems = _document(files)["problems"]
    assert len(problems) == NAMED_MAX + 1
    assert problems[-1] == "1,995 more devices are silent or have a problem: edgewater devices"


@pytest.mark.parametrize("number", [10**400, 1e17, -1e17, float("nan"), True])
def test_absurd_numbers_in_status_files_do_not_break_rendering(number: float) -> None:
    files = _files()
    files["bridge"] = {**files["bridge"], "durable_rows": number, "alarms": [{"at": number, "text": "odd"}]}
    files["worker"] = {**files["worker"], "at": number, "started_at": number}
    text = StatusRenderer(_document(files)).render()
    assert "odd" in text


def test_healthy_stack_is_ok_and_has_rates_lag_and_devices() -> None:
    files = _files()
    before = {
        **files,
        "bridge": {**files["bridge"], "at": NOW_S - 1.2, "durable_rows": 900},
        "worker": {**files["worker"], "at": NOW_S - 2.2, "rows_landed": 800},
    }
    found = build_status_report(_observed(files), _observed(before, NOW_S - 1))
    assert (found["ok"], found["problems"]) == (True, [])
    assert [one["name"] for one in found["processes"]] == ["up", "mqtt", "bridge", "worker"]
    assert found["bridges"][0]["rows_per_s"] == 100.0
    worker = found["workers"][0]
    assert (worker["rows_per_s"], worker["lag_records"], worker["freshness_p99_s"]) == (50.0, 3, 1.25)
    assert [part["partition"] for part in worker["partitions"]] == [0, 1]
    assert found["devices"]["known"] == 3
    assert [one["backlog_batches"] for one in found["devices"]["devices"]] == [None, 4]
    assert found["alarms"] == [{"part": "worker", "at": NOW_S - 600, "text": "a hole"}]
    assert found["lake"]["transaction"] == 8


@pytest.mark.parametrize(("age_s", "rate"), [(1.9, 0.0), (4.0, None)])
def test_rate_is_zero_while_a_bridge_rests_and_unknown_once_its_status_is_late(
    age_s: float, rate: float | None
) -> None:
    files = _files()
    files["bridge"] = {**files["bridge"], "at": NOW_S - age_s}
    assert build_status_report(_observed(files), _observed(files, NOW_S - 1))["bridges"][0]["rows_per_s"] == rate


def test_rate_is_unknown_across_a_restart() -> None:
    files = _files()
    before = {**files, "worker": {**files["worker"], "pid": 99, "at": NOW_S - 1, "rows_landed": 5}}
    assert build_status_report(_observed(files), _observed(before))["workers"][0]["rows_per_s"] is None


def test_dead_stale_and_restarting_services_are_problems() -> None:
    files = _files()
    assert _document(files, dead=("worker",))["problems"] == ["worker is down: process 4 is gone"]
    stale = {**files, "bridge": {**files["bridge"], "at": NOW_S - 7}}
    assert _document(stale)["problems"] == ["bridge is stale: process 3 wrote no status for 7 s"]
    services = [{"name": "mqtt", "pid": 2, "restarts": 0}, {"name": "worker", "pid": 77, "restarts": 1}]
    again = _document({**files, "up": {**files["up"], "services": services}}, dead=("worker",))
    assert again["problems"] == ["worker is starting again"]
    worker = next(one for one in again["processes"] if one["name"] == "worker")
    assert (worker["pid"], worker["state"], worker["restarts"]) == (77, "starting", 1)


def test_waiting_or_disconnected_service_is_a_problem() -> None:
    files = _files()
    files["worker"] = {**files["worker"], "state": "waiting", "waiting_for": "the lake (disk full)"}
    files["bridge"] = {**files["bridge"], "ready": False, "mqtt": "connecting", "log": "connected"}
    assert _document(files)["problems"] == [
        "bridge does not work: MQTT connecting, log connected",
        "worker does not work: waits for the lake (disk full)",
    ]


def test_full_disk_is_reported_instead_of_stale_services() -> None:
    files = {name: {**file, "at": NOW_S - 60} for name, file in _files().items()}
    stale = _document(files)["problems"]
    assert stale[0] == "up is stale: process 1 wrote no status for 60 s"
    (problem,) = build_status_report(replace(_observed(files), disks=(DiskSpace("data", 4096, 10**9),)), None)[
        "problems"
    ]
    assert problem.startswith("the disk of data/run is full (4,096 bytes free): services cannot write their status")
    assert build_status_report(replace(_observed(_files()), disks=(DiskSpace("data", 0, 10**9),)), None)["ok"]


def test_alert_without_a_time_is_shown_as_now() -> None:
    files = {**_files(), "worker": _file("worker", 4, alarms=["a hole"])}
    assert "\nnow       worker: a hole" in StatusRenderer(_document(files)).render()


def test_stopped_or_killed_up_is_reported_as_a_single_problem() -> None:
    files = _files()
    everyone = tuple(files)
    killed = _document(files, dead=everyone)
    assert killed["problems"] == ["nothing runs in data: `edgewater up` exited unexpectedly (process 1)"]
    ended = _document({**files, "up": {**files["up"], "state": "stopped"}}, dead=everyone)
    assert ended["problems"] == ["nothing runs in data: `edgewater up` was stopped"]
    assert {one["state"] for one in ended["processes"]} == {"stopped"}
    failed = _document({**files, "up": {**files["up"], "state": "stopped", "failure": "log: disk full"}}, dead=everyone)
    assert failed["problems"] == ["nothing runs in data: `edgewater up` ended: log: disk full"]
    assert _document({})["problems"] == ["nothing runs in data"]
    alone = {name: file for name, file in files.items() if name != "up"}
    assert _document(alone, dead=tuple(alone))["problems"] == ["nothing runs in data"]


def test_services_started_without_up_are_listed() -> None:
    files = {name: file for name, file in _files().items() if name != "up"}
    found = _document(files)
    assert (found["ok"], found["stack"]) == (True, None)
    assert [one["name"] for one in found["processes"]] == ["bridge", "mqtt", "worker"]


def test_local_agent_status_provides_the_devices_backlog_and_problem() -> None:
    files = _files()
    functions = [make_function_entry(last_error="ZeroDivisionError (boiler.py:7)", calls=57, failed=57)]
    files["agent-pi4"] = _file(
        "agent-pi4", 5, kind="agent", state="running", device="pi4", connected="mqtt://127.0.0.1:1883", spool_batches=2,
        spool_bytes=300, rows_dropped=0, functions=functions,
    )  # fmt: skip
    found = _document(files)
    assert found["problems"] == ["function boiler fails: ZeroDivisionError (boiler.py:7) (57 of 57 calls failed)"]
    pi4 = found["devices"]["devices"][0]
    assert (pi4["backlog_batches"], pi4["backlog_bytes"]) == (2, 300)
    assert pi4["problem"] == "function boiler: ZeroDivisionError (boiler.py:7)"
    assert [one["name"] for one in found["functions"]] == ["boiler"]
    assert "ZeroDivisionError (boiler.py:7)" in StatusRenderer(found).render()
    files["agent-pi4"] = {**files["agent-pi4"], "clock": "not set"}
    assert "the clock of this device is not set" in StatusRenderer(_document(files)).render()


@pytest.mark.parametrize("value", [None, "x", -1, [], {}, 1.5, True, [1, "x", None], {"a": [1]}])
def test_malformed_status_files_are_rendered_as_far_as_possible(value: Any) -> None:
    for name, file in _files().items():
        for field in file:
            files = {**_files(), name: {**file, field: value}}
            text = StatusRenderer(build_status_report(_observed(files), _observed(_files()))).render()
            assert all(
                re.search(rf"^{part} +\w+ ", text, re.MULTILINE) for part in ("up", "mqtt", "bridge", "worker")
            ), text
    files = {"worker": {"rows_landed": value}, "bridge": {"durable_rows": value}}
    text = StatusRenderer(_document(files)).render()
    assert "INTO THE LOG" in text
    assert "INTO THE LAKE" in text


def test_report_keeps_the_latest_alerts_in_time_order() -> None:
    files = _files()
    files["bridge"] = {**files["bridge"], "alarms": [{"at": NOW_S - n, "text": f"{n}"} for n in range(60, 0, -1)]}
    alarms = _document(files)["alarms"]
    assert len(alarms) == ALERTS_MAX
    assert [alarm["text"] for alarm in alarms[-2:]] == ["2", "1"]


def test_text_is_aligned_escaped_and_uncoloured_by_default() -> None:
    assert "all is well" in StatusRenderer(_document(_files())).render()
    text = StatusRenderer(_document(_with_devices(problem="disk \x1b[2J full"))).render()
    assert "all is well" not in text
    assert "\x1b" not in text
    assert r"disk \x1b[2J full" in text
    lines = text.splitlines()
    head = next(line for line in lines if line.startswith("PROCESS"))
    rows = lines[lines.index(head) + 1 : lines.index(head) + 5]
    assert all(line[head.index("STATE") :].startswith("running") for line in rows)
    assert "12 MB" in rows[0]
    assert "lake: transaction 8, 1.5 s ago; 2 dead letters" in text
    assert "0.5 s / 1.2 s" in text
    assert "3 records" in text


def test_terminal_output_has_red_problems_and_fits_the_width() -> None:
    files = _files()
    devices = dict(files["bridge-devices"])
    devices["devices"] = [{"device": "d", "seen_at": NOW_S, "reported_at": NOW_S, "problem": "x" * 300, "ended": True}]
    files["bridge-devices"] = devices
    text = StatusRenderer(_document(files, dead=("worker",)), colour=True, width=100).render()
    assert "\x1b[31mproblem: worker is down: process 4 is gone\x1b[0m" in text
    line = next(line for line in text.splitlines() if "xxx" in line)
    assert len(line.replace("\x1b[33m", "").replace("\x1b[0m", "")) <= 100


def test_long_device_table_is_truncated_with_totals() -> None:
    files = _files()
    many = [{"device": f"d{n}", "seen_at": NOW_S} for n in range(500)]
    files["bridge-devices"] = {**files["bridge-devices"], "known": 80_000, "with_backlog": 1200, "devices": many}
    text = StatusRenderer(_document(files)).render()
    assert (
        f"({DEVICE_ROWS_MAX} of 80,000 devices; 1,200 with a backlog, 0 silent, 0 reporting a problem; "
        "edgewater devices lists all)" in text
    )


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(None, "-"), (-3, "0.0 s"), (0.44, "0.4 s"), (9.96, "10 s"), (119, "119 s"), (120, "2 min"), (3599, "59 min"),
     (7500, "2 h 5 min"), (273_600, "3 d 4 h")],
)  # fmt: skip
def test_duration_uses_at_most_two_units(seconds: float | None, text: str) -> None:
    assert format_duration(seconds) == text


@pytest.mark.parametrize(
    ("count", "text"),
    [(None, "-"), (0, "0 B"), (812, "812 B"), (1500, "1.5 kB"), (38_400_000, "38 MB"), (2e13, "20000 GB")],
)
def test_size_is_formatted_with_a_unit(count: float | None, text: str) -> None:
    assert format_size(count) == text


def _maintaining_worker(name: str, kept_from: object, *, elected: bool = True) -> dict[str, Mapping[str, Any]]:
    return {name: _file(name, 9, kind="worker", rows_landed=0, upkeep={"elected": elected, "log_kept_from": kept_from})}


def test_report_names_who_retains_each_log_partition() -> None:
    kept_from = {"0": [100, "job hot"], "1": [600, "its age"]}
    report = _document(_files() | _maintaining_worker("worker-a", kept_from))
    assert report["upkeep"] == {"log_kept_from": kept_from}


def test_log_kept_from_ignores_dead_and_formerly_elected_workers() -> None:
    files = (
        _files()
        | _maintaining_worker("worker-a", {"0": [100, "job hot"]})
        | _maintaining_worker("worker-b", {"0": [7, "outdated"]}, elected=False)
        | _maintaining_worker("worker-c", {"0": [8, "outdated"]})
    )
    assert _document(files, dead=("worker-c",))["upkeep"] == {"log_kept_from": {"0": [100, "job hot"]}}


@pytest.mark.parametrize("kept_from", [None, [], {"0": "ab"}, {"0": [1]}, {"0": [1, 2]}, {"0": [float("nan"), "job"]}])
def test_log_kept_from_is_empty_if_missing_or_malformed(kept_from: object) -> None:
    assert _document(_files() | _maintaining_worker("worker-a", kept_from))["upkeep"] == {"log_kept_from": {}}


def test_problems_of_deployments_are_problems_of_the_stack_while_the_controller_runs():
    problems = [
        {"deployment": "boiler", "kind": "paused", "text": "is paused at revision 4"},
        {"deployment": "boiler", "kind": "devices", "text": "is not up to date on 1 device"},
    ]
    files = _files() | {"controller": _files()["mqtt"] | {"name": "controller", "deployment_problems": problems}}
    assert _document(files)["problems"] == [
        "the rollout of boiler is paused at revision 4",
        "deployment boiler is not up to date on 1 device",
    ]
    assert _document(files, dead=("controller",))["deployment_problems"] == []

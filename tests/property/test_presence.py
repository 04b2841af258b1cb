"""A model test: totals, lists and metrics equal a dictionary of devices, across restarts and moves between bridges."""

import random
import re
from dataclasses import dataclass
from pathlib import Path

import pytest
from starlette.testclient import TestClient

from edgewater.protocol.health_reports import make_report
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.device_list import device_list
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.status.device_stats import collect_all_devices, read_presence_list
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from stream_jobs.presence import tracker
from stream_jobs.presence.expectations import Expectations
from tests.simulation.lake_transaction.sabotages import Edit, edited
from tests.support.fakes.presence_harness import PresenceHarness

EVENTS = ("kill", "reboot", "move", "move", "import", "excuse")
ROUNDS = 10
"""After this many rounds of 10 s, every device that has stopped is silent."""


@dataclass
class Device:
    is_agent: bool
    sends: bool = True
    expected: bool = True
    problem: str = ""
    stuck_call: str = ""
    backlog: int = 0
    dropped: int = 0


Fleet = dict[str, Device]


def change_device(device: Device, rng: random.Random) -> None:
    device.sends = rng.random() < 0.5
    if device.sends and device.is_agent:
        device.problem = rng.choice(["", "no sensor"])
        device.stuck_call = rng.choice(["", "weight has not returned for 4 min (scale.py:6)"])
        device.backlog = rng.randrange(3)
        device.dropped += rng.randrange(2)


def send(harness: PresenceHarness, fleet: Fleet) -> None:
    for _ in range(ROUNDS):
        for name, device in fleet.items():
            if device.sends and device.is_agent:
                report = make_report(
                    time_us=harness.now_us,
                    backlog_batches=device.backlog,
                    backlog_bytes=100 * device.backlog,
                    rows_dropped=device.dropped,
                    problem=device.problem,
                    stuck_call=device.stuck_call,
                )
                harness.get_bridge(name).record_report(name, harness.now_us, report)
            elif device.sends:
                harness.services["mapping"].tracker.record_batch(name, harness.now_us, 1, 1)
        harness.run(10)


def apply_event(event: str, harness: PresenceHarness, fleet: Fleet, rng: random.Random) -> None:
    some = rng.sample(sorted(fleet), len(fleet) // 3)
    if event in ("kill", "reboot"):
        harness.restart(is_reboot=event == "reboot")
    elif event == "move":
        split = rng.randrange(257)
        harness.shards = {"bridge-1": frozenset(range(split)), "bridge-2": frozenset(range(split, 256))}
    elif event == "import":
        for name in some:
            harness.get_bridge(name).record_indirect_rows(name, harness.now_us, 5)
    else:
        for name in some:
            fleet[name].expected = not fleet[name].expected
        harness.expect(Expectations(expected={name: device.expected for name, device in fleet.items()}))
    harness.run(2)


def list_silent(fleet: Fleet) -> dict[str, bool]:
    return {name: device.expected and not device.sends for name, device in fleet.items()}


def check_status(directory: Path, fleet: Fleet) -> None:
    observation = observe_stack(directory)
    report = build_status_report(observation, None)
    silent = list_silent(fleet)
    devices = fleet.values()
    stuck = sum(bool(device.stuck_call) and device.sends for device in devices)
    assert {key: value for key, value in report["devices"].items() if key != "devices"} == {
        "known": len(fleet),
        "silent": sum(silent.values()),
        "with_backlog": sum(device.backlog > 0 for device in devices),
        "with_problem": sum(bool(device.problem) and (device.sends or device.expected) for device in devices),
        "with_stuck_call": stuck,
        "with_dropped_rows": sum(device.dropped > 0 for device in devices),
        "backlog_batches": sum(device.backlog for device in devices),
        "backlog_bytes": sum(100 * device.backlog for device in devices),
    }
    named = {entry["device"]: entry["silent"] for entry in report["devices"]["devices"]}
    assert named.items() <= silent.items()
    assert any(named.values()) == any(silent.values())
    assert any("not return" in warning["text"] for warning in report["warnings"]) == bool(stuck)
    assert {
        name: (entry["silent"], entry["problem"], entry["backlog_batches"] or 0, entry["rows_dropped"] or 0)
        for name, entry in collect_all_devices(observation).items()
    } == {name: (silent[name], device.problem, device.backlog, device.dropped) for name, device in fleet.items()}
    assert {entry["device"]: entry["silent"] for entry in device_list(directory)[0]} == silent
    for_alarms = {entry["device"]: entry["silent"] for entry in read_presence_list(observation)["devices"]}
    assert for_alarms == {name: not device.sends for name, device in fleet.items()}


def check_console(directory: Path, fleet: Fleet) -> None:
    silent = list_silent(fleet)
    with TestClient(ConsoleApp(StatusPoller(directory)).app, base_url="http://127.0.0.1") as client:
        metrics = client.get("/metrics?devices=all").text
        series = re.findall(r'edgewater_device_silent\{device="(\w+)"\} (\d)', metrics)
        assert {name: value == "1" for name, value in series} == silent
        assert f"\nedgewater_devices_silent {sum(silent.values())}\n" in metrics
        assert client.get("/api/devices").json()["states"]["silent"] == sum(silent.values())
        for name in list(fleet)[:10]:
            assert client.get("/api/device", params={"id": name}).json()["heard"]["silent"] == silent[name]


def run_model(directory: Path, monkeypatch: pytest.MonkeyPatch, mode: str, seed: int, size: int = 48) -> None:
    rng = random.Random(seed)
    monkeypatch.setattr(tracker, "SHOWN_MAX", min(tracker.SHOWN_MAX, size // 10))
    harness = PresenceHarness(directory, monkeypatch, is_cluster=mode == "cluster")
    fleet = {f"d{number}": Device(is_agent=rng.random() < 0.7) for number in range(size)}
    send(harness, fleet)
    for event in rng.sample(EVENTS, len(EVENTS)):
        apply_event(event, harness, fleet, rng)
        check_status(directory, fleet)
        for name in rng.sample(sorted(fleet), size // 2):
            change_device(fleet[name], rng)
        send(harness, fleet)
        check_status(directory, fleet)
    check_console(directory, fleet)


@pytest.mark.parametrize("mode", ["files", "cluster"])
@pytest.mark.parametrize("size", [48, pytest.param(10_000, marks=[pytest.mark.extended, pytest.mark.timeout(900)])])
def test_totals_lists_and_metrics_equal_the_model(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str, seed: int, size: int
) -> None:
    run_model(tmp_path, monkeypatch, mode, seed, size)


@pytest.mark.extended
@pytest.mark.parametrize("mode", ["files", "cluster"])
@pytest.mark.parametrize("offset", range(1, 6))
def test_many_seeds_equal_the_model(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str, seed: int, offset: int
) -> None:
    run_model(tmp_path, monkeypatch, mode, seed + offset)


_PRESENCE = "stream_jobs.presence."
_SHARED = "stream_jobs.shared_status."
_STATUS = "edgewater_server.status."
SABOTAGES = {
    "lists-read-only-the-summary": (
        "files",
        Edit(f"{_STATUS}device_stats:read_service_devices", "**file.entries, ", ""),
    ),
    "restart-reads-only-the-summary": (
        "files",
        Edit(f"{_SHARED}presence_files:_combine_lists", "listed + relevant", "relevant"),
    ),
    "restart-forgets-reports": (
        "files",
        Edit(f"{_PRESENCE}tracker:parse_status_entry", "report=report", "report=None"),
    ),
    "restart-forgets-silence": ("files", Edit(f"{_PRESENCE}tracker:parse_status_entry", 'entry.get("silent")', "None")),
    "moved-devices-count-twice": (
        "files",
        Edit(f"{_STATUS}report:collect_device_stats", "if has_duplicates", "if False"),
    ),
    "import-hides-silence": (
        "files",
        Edit(f"{_STATUS}presence_lists:_rank_sighting", 'not entry.get("indirect")', "True"),
    ),
    "import-hides-silence-in-a-cluster": (
        "cluster",
        Edit(f"{_STATUS}remote_devices:RemoteDevices.add_list", "not device.indirect", "not previous.indirect"),
    ),
    "long-stop-forgets-devices": (
        "cluster",
        Edit(f"{_SHARED}presence_sharing:SharedPresence._read_previous", "if not is_complete", "if False"),
    ),
}


@pytest.mark.parametrize("name", SABOTAGES)
def test_sabotage_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    mode, edit = SABOTAGES[name]
    with edited([edit]), pytest.raises(AssertionError):
        run_model(tmp_path, monkeypatch, mode, 0)

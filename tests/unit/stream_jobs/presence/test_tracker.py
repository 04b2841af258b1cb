"""Test device presence tracking: eviction, the order and size of the status, and silence detection."""

import json
import random
from pathlib import Path

from edgewater.protocol.health_reports import PROBLEM_CHARACTERS_MAX, HealthReport, encode_report, make_report
from edgewater.protocol.topics import batch_topic, report_topic
from edgewater.protocol.wire import parse_message_header
from edgewater.status.ingest import DevicesStatus
from edgewater.status.status_file import STATUS_BYTES_MAX, StatusFile, read_status
from stream_jobs.presence.tracker import SHOWN_MAX, PresenceTracker
from tests.support.fakes.bridge_harness import BridgeHarness


def _report(*, batches: int = 0, size: int = 0, problem: str = "") -> HealthReport:
    return make_report(time_us=1, backlog_batches=batches, backlog_bytes=size, rows_dropped=0, problem=problem)


def test_least_recently_seen_device_is_evicted() -> None:
    devices = PresenceTracker(2)
    devices.record_batch("a", 1, 10, 1)
    devices.record_report("b", 2, _report(batches=1))
    devices.record_batch("a", 3, 5, 2)
    devices.record_message("c", 4)
    shown = devices.status_fields()
    assert [device["device"] for device in shown["devices"]] == ["c", "a"]
    assert (shown["known"], shown["with_backlog"]) == (2, 0)
    assert shown["devices"][1] | {"rows": 15, "last_seq": 2, "seen_at": 3e-6} == shown["devices"][1]


def test_status_lists_problems_then_backlogs_then_recent_devices() -> None:
    devices = PresenceTracker(100)
    devices.record_report("small", 1, _report(batches=1, size=10))
    devices.record_report("big", 2, _report(batches=9, size=900))
    devices.record_report("broken", 3, _report(problem="disk full"))
    devices.record_message("quiet", 4)
    devices.record_report("well", 5, _report())
    shown = devices.status_fields()
    assert [device["device"] for device in shown["devices"]] == ["broken", "big", "small", "well", "quiet"]
    assert (shown["known"], shown["with_backlog"], shown["with_problem"]) == (5, 2, 1)
    assert (shown["backlog_batches"], shown["backlog_bytes"]) == (10, 910)
    devices.record_report("big", 6, _report())
    assert devices.status_fields()["with_backlog"] == 1


def test_status_of_a_thousand_devices_with_long_problems_fits_the_file(tmp_path: Path) -> None:
    """In the worst case, each character of a problem takes twelve in JSON."""
    devices = PresenceTracker(5000)
    for number in range(1000):
        problem = "\N{GRINNING FACE}" * PROBLEM_CHARACTERS_MAX
        devices.record_report(f"{number:0128d}", number, _report(batches=1, size=number, problem=problem))
    status = StatusFile(tmp_path, "bridge-devices")
    status.write(DevicesStatus(**devices.status_fields()))
    found = read_status(tmp_path, "bridge-devices")
    assert found is not None
    assert found["with_problem"] == 1000
    assert 30 < len(found["devices"]) < SHOWN_MAX
    assert len(json.dumps(found)) <= STATUS_BYTES_MAX
    for number in range(1000):
        devices.record_report(f"{number:0128d}", number, _report())
    status.write(DevicesStatus(**devices.status_fields()))
    found = read_status(tmp_path, "bridge-devices")
    assert found is not None
    assert len(found["devices"]) == SHOWN_MAX


def test_report_is_recorded_and_an_undecodable_one_is_not_a_dead_letter() -> None:
    harness = BridgeHarness(1, bridges=1, devices=1)
    harness.turn(0)
    harness.turn(0)
    bridge, device = harness.bridges[0], harness.devices[0]
    assert bridge is not None
    bridge.receive([(report_topic(device.name), encode_report(_report(batches=2, problem="no network")))])
    bridge.receive([(report_topic(device.name), b"of another version")])
    for _ in range(2):
        bridge.receive([(batch_topic(device.name), device.message(1))])
    shown = bridge._devices.status_fields()["devices"]
    harness.close()
    assert [(one["device"], one["problem"], one["backlog_batches"]) for one in shown] == [
        (device.name, "no network", 2)
    ]
    assert (bridge._counters.reports, bridge._counters.reports_refused, bridge._counters.dead_letters) == (1, 1, 0)
    assert shown[0]["last_seq"] == 1
    assert shown[0]["rows"] == parse_message_header(device.message(1)).rows
    assert bridge._counters.appended == 1


def test_running_totals_match_the_last_reports_of_all_tracked_devices(seed: int) -> None:
    generator = random.Random(seed)
    devices, model = PresenceTracker(20), dict[str, HealthReport | None]()
    for at in range(3000):
        name = f"d{generator.randrange(40)}"
        last = model.pop(name, None)
        if generator.random() < 0.5:
            batches = generator.choice([0, 0, 1, 5])
            last = _report(batches=batches, size=batches * 100, problem=generator.choice(["", "", "p"]))
            devices.record_report(name, at, last)
        else:
            devices.record_message(name, at)
        model[name] = last
        if len(model) > 20:
            del model[next(iter(model))]
    reports = [report for report in model.values() if report is not None]
    shown = devices.status_fields()
    assert {one["device"] for one in shown["devices"]} == set(model)
    assert shown["with_backlog"] == sum(report.backlog_batches > 0 for report in reports)
    assert shown["with_problem"] == sum(bool(report.problem) for report in reports)
    assert shown["backlog_bytes"] == sum(report.backlog_bytes for report in reports)
    problems = [bool(one.get("problem")) for one in shown["devices"]]
    assert problems == sorted(problems, reverse=True)


_MINUTE_US = 60_000_000


def _silent(devices: PresenceTracker, now_us: int) -> list[str]:
    shown = devices.status_fields(now_us)
    found = [one["device"] for one in shown["devices"] if one.get("silent")]
    assert shown["silent"] == len(found)
    return found


def test_device_is_silent_after_four_of_its_own_intervals() -> None:
    devices = PresenceTracker(100)
    for minute in range(601):
        devices.record_message("quick", minute * _MINUTE_US)
        if minute % 60 == 0:
            devices.record_message("slow", minute * _MINUTE_US)
    end_us = 600 * _MINUTE_US
    devices.record_message("new", end_us)
    assert _silent(devices, end_us + 3 * _MINUTE_US) == []
    assert _silent(devices, end_us + 5 * _MINUTE_US) == ["quick"]
    assert (
        devices.status_fields(end_us + 5 * _MINUTE_US)["devices"][0] | {"device": "quick", "usual_s": 60.0}
        == (devices.status_fields(end_us + 5 * _MINUTE_US)["devices"][0])
    )
    devices.record_message("quick", end_us + 200 * _MINUTE_US)
    assert _silent(devices, end_us + 201 * _MINUTE_US) == []
    assert _silent(devices, end_us + 260 * _MINUTE_US) == ["quick", "slow"]
    assert _silent(devices, end_us + 9 * 24 * 60 * _MINUTE_US) == []


def test_event_driven_device_is_silent_only_after_a_day() -> None:
    devices, at_us = PresenceTracker(100), 0
    for gap_s in (2, 300, 3, 1200, 2, 40, 5, 900, 2, 3000, 4):
        at_us += gap_s * 1_000_000
        devices.record_message("door", at_us)
    assert _silent(devices, at_us + 12 * 60 * _MINUTE_US) == []
    assert _silent(devices, at_us + 25 * 60 * _MINUTE_US) == ["door"]


def test_agent_that_reported_a_clean_shutdown_is_not_silent() -> None:
    devices = PresenceTracker(100)
    devices.record_report("cut", 1, _report())
    devices.record_report("ended", 1, _report())
    devices.record_report("ended", 2, make_report(
        time_us=1, backlog_batches=0, backlog_bytes=0, rows_dropped=0, problem="", ended=True
    ))  # fmt: skip
    for number in range(50):
        devices.record_batch("imported", number, 100, number)
    assert _silent(devices, 39_000_000) == []
    assert _silent(devices, 41_000_000) == ["cut"]
    devices.record_message("cut", 42_000_000)
    assert _silent(devices, 43_000_000) == []


def test_evicted_device_is_not_reported_as_silent() -> None:
    devices = PresenceTracker(1)
    devices.record_report("a", 1, _report())
    devices.record_message("b", 2)
    devices.record_message("a", 3)
    assert _silent(devices, _MINUTE_US) == []


def test_device_that_does_not_return_after_a_restart_becomes_silent() -> None:
    before = PresenceTracker(100)
    for minute in range(10):
        before.record_message("meter", minute * _MINUTE_US)
    before.record_report("agent", 9 * _MINUTE_US, _report())
    ended = make_report(time_us=1, backlog_batches=0, backlog_bytes=0, rows_dropped=0, problem="", ended=True)
    before.record_report("ended", 9 * _MINUTE_US, ended)
    status = json.loads(json.dumps(before.status_fields(9 * _MINUTE_US)))
    devices, start_us = PresenceTracker(100), 500 * _MINUTE_US
    devices.load_previous(status, start_us)
    assert _silent(devices, start_us + _MINUTE_US // 2) == []
    assert _silent(devices, start_us + _MINUTE_US) == ["agent"]
    devices.record_message("agent", start_us + 5 * _MINUTE_US)
    assert _silent(devices, start_us + 5 * _MINUTE_US) == ["meter"]
    for nonsense in ({}, {"devices": [None, {}, {"device": "x", "seen_at": "y"}]}, {"devices": 7}):
        PresenceTracker(100).load_previous(nonsense, start_us)


def test_count_of_rows_continues_after_a_takeover_but_not_from_a_status_file() -> None:
    before, successor, restarted = (PresenceTracker(10) for _ in range(3))
    before.track_changes()
    before.record_batch("door", 1, 40, 0)
    before.record_batch("window", 1, 50, 0)
    successor.record_batch("window", 2, 1, 0)
    successor.take_over(before.take_records(2, only_changed=False), 2)
    restarted.load_previous(before.status_fields(2), 2)
    assert {entry["device"]: entry["rows"] for entry in successor.list_all()} == {"door": 40, "window": 50}
    assert [entry.get("rows", 0) for entry in restarted.list_all()] == [0, 0]


def test_agent_stays_silent_for_120_days_and_across_a_restart_but_a_mapped_device_expires() -> None:
    devices = PresenceTracker(10)
    for time_us in range(0, 60_000_000, 10_000_000):
        devices.record_report("pump", time_us, _report())
        devices.record_batch("plug", time_us + 1, 1, 0, "tasmota")
    assert devices.status_fields(600_000_000)["silent"] == 2

    later_us = 120 * 86_400_000_000
    status = devices.status_fields(later_us)
    assert [device["device"] for device in status["devices"] if device.get("silent")] == ["pump"]

    restarted = PresenceTracker(10)
    restarted.load_previous(status, later_us)
    listed = restarted.status_fields(later_us)["devices"]
    assert [(device["device"], device.get("silent")) for device in listed] == [("pump", True)]


def test_dead_daily_sensor_becomes_silent_although_its_service_restarts_every_night() -> None:
    day_us = 24 * 60 * _MINUTE_US
    devices = PresenceTracker(100)
    for day in range(10):
        devices.record_message("tank", day * day_us)

    silent = []
    for day in range(10, 15):
        status = devices.status_fields(day * day_us) | {"at": day * day_us / 1e6}
        devices = PresenceTracker(100)
        devices.load_previous(status, day * day_us + _MINUTE_US)
        silent.append(_silent(devices, day * day_us + day_us // 2))

    assert silent == [[], [], [], [], ["tank"]]

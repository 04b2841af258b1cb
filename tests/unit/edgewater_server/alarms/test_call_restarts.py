"""What becomes of a call whose function restarts while the alarm is open."""

import json
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from edgewater_server.alarms.calls import restarts
from edgewater_server.alarms.calls.attempt import RunResult
from edgewater_server.alarms.calls.table import build_call_rows, load_relevant_calls
from edgewater_server.alarms.tracking.table import CALLS
from edgewater_server.alarms.tracking.tracker import AlarmRecord
from lake.commits import open_commits
from tests.support.fakes.called_plant import (
    CLOSE,
    DONE,
    FORBIDDEN,
    OFFLINE,
    OPEN,
    SAFE,
    VALVE,
    Plant,
)

REPEAT = VALVE + "repeat_after_restart = true\n"
SHARED = REPEAT.replace("open = 0", 'by = "{device}"') + 'device = "plc"\n'
UNDONE = "boiler-1: valve restarted during alarm 1 (hot); its call may be undone, and is not repeated"


@pytest.fixture
def plant(tmp_path: Path) -> Iterator[Plant]:
    with open_commits(tmp_path / "lake", create=True) as lake:
        plant = Plant(tmp_path, lake)
        plant.configure(REPEAT + SAFE)
        yield plant


def call_valve(plant: Plant, run: str, device: str = "boiler-1", kind: str = "silence") -> AlarmRecord:
    alarm = plant.start_alarm(device, kind=kind)
    plant.respond(DONE._replace(run=run))
    return alarm


@pytest.mark.parametrize("settings", [VALVE + SAFE, REPEAT + SAFE + 'devices = "other"\n[[calls]]\nfunction = "valve"'])
def test_restart_is_only_reported_without_both_keys_and_until_the_alarm_ends(plant: Plant, settings: str) -> None:
    plant.configure(settings)
    alarm = call_valve(plant, "a")
    plant.restart()
    plant.answer_next_check("b")
    plant.restart()
    assert (plant.sent, plant.warnings) == ([CLOSE], [UNDONE])

    plant.end_alarm(alarm)
    plant.respond(DONE)
    plant.run(after_s=60)
    assert (plant.sent, plant.warnings, len(plant.checks)) == ([CLOSE, OPEN], [], 1)


def test_reconnection_is_no_restart(plant: Plant) -> None:
    call_valve(plant, "a")
    for _ in range(3):
        assert plant.warnings == []
        plant.answer_next_check(error="offline")
    assert plant.warnings == ["boiler-1: cannot check whether valve has restarted during alarm 1 (hot): offline"]

    plant.answer_next_check("a")
    assert (plant.sent, plant.warnings) == ([CLOSE], [])


def test_repeat_reuses_its_row_so_that_a_restarted_service_calls_the_end(plant: Plant) -> None:
    alarm = call_valve(plant, "a")
    plant.clock.advance(86_400)
    plant.answer_next_check("b")
    plant.respond(DONE._replace(run="b"))
    assert (plant.outcomes, plant.rows[1]["repeats"], plant.warnings) == (["done"], 1, [])

    plant.restart()
    plant.answer_next_check("b")
    plant.end_alarm(alarm)
    assert plant.sent == [CLOSE, CLOSE, OPEN]
    assert [attempt.alarm for attempt in plant.attempts] == ["1 start hot", "1 repeat hot", "1 end hot"]


def test_end_supersedes_a_waiting_repeat(plant: Plant) -> None:
    alarm = call_valve(plant, "a")
    plant.answer_next_check("b")
    plant.respond(OFFLINE)
    plant.restart()
    plant.end_alarm(alarm)
    plant.respond(DONE)
    plant.run(after_s=20)
    assert (plant.sent, plant.outcomes) == ([CLOSE, CLOSE, OPEN], ["done", "done"])


def test_end_does_not_overtake_the_repeat_of_a_killed_service(plant: Plant) -> None:
    alarm = call_valve(plant, "a")
    plant.answer_next_check("b")
    plant.restart()
    plant.end_alarm(alarm)
    plant.run(after_s=9)
    assert plant.sent == [CLOSE, CLOSE]
    plant.run(after_s=1)
    assert plant.sent == [CLOSE, CLOSE, OPEN]


def test_expired_repeat_stays_reported_and_is_made_when_the_device_returns(plant: Plant) -> None:
    call_valve(plant, "a")
    plant.answer_next_check("b")
    plant.respond(OFFLINE)
    plant.run(after_s=60)
    plant.answer_next_check(error="offline")
    assert (len(plant.sent), len(plant.warnings)) == (2, 1)
    plant.answer_next_check("b")
    assert len(plant.sent) == 3


def test_waiting_repeat_stops_when_its_key_is_removed(plant: Plant) -> None:
    call_valve(plant, "a")
    plant.answer_next_check("b")
    plant.respond(OFFLINE)
    plant.configure(VALVE + SAFE)
    plant.run(after_s=5)
    assert (len(plant.sent), plant.warnings) == (2, [UNDONE])


def test_repeat_sends_the_newest_start_whose_alarm_is_open(plant: Plant) -> None:
    plant.configure(SHARED + SAFE)
    alarms = [call_valve(plant, "a", device) for device in "xyz"]
    plant.answer_next_check("b")
    plant.respond(OFFLINE)
    plant.end_alarm(alarms[-1])
    plant.answer_next_check("b")
    assert [json.loads(arguments)["by"] for arguments in plant.sent] == [*"xyzzy"]


def test_start_of_another_alarm_makes_up_for_a_restart_also_after_that_alarm(plant: Plant) -> None:
    plant.configure(REPEAT + 'device = "plc"\n' + SAFE)
    call_valve(plant, "a")
    plant.run(after_s=10)
    plant.end_alarm(call_valve(plant, "b", "boiler-2"))
    plant.checks[0].result = RunResult("a")  # This answer was overtaken.
    plant.answer_next_check("b")
    assert (len(plant.sent), plant.warnings) == (2, [])


def test_repeat_waits_for_a_current_reading(plant: Plant) -> None:
    call_valve(plant, "a", kind="limit")
    plant.clock.advance(3600)
    plant.answer_next_check("b")
    assert plant.sent == [CLOSE]
    assert plant.warnings[0].endswith("cannot be repeated yet, because the latest reading is too old")

    plant.receive_reading()
    plant.answer_next_check("b")
    assert plant.sent == [CLOSE, CLOSE]


def test_repeats_back_off_while_the_function_keeps_restarting(plant: Plant) -> None:
    call_valve(plant, "a")
    times_s = []
    for time_s in range(0, 1900, 10):
        plant.answer_next_check(str(time_s))
        if plant.attempts[-1].result is None:
            times_s.append(time_s)
            plant.respond(DONE._replace(run=str(time_s)))
    assert [later - earlier for earlier, later in pairwise(times_s)] == [10, 20, 40, 80, 160, 320, 600, 600]


def test_call_of_an_earlier_release_is_watched_from_its_first_check(plant: Plant, tmp_path: Path) -> None:
    call_valve(plant, "a")
    plant.reload()
    records, _ = load_relevant_calls(plant.lake.snapshot(), plant.now)
    old_rows = build_call_rows(records, plant.now).drop_columns(["run", "restarted", "repeating", "repeats"])

    with open_commits(tmp_path / "old", create=True) as plant.lake:
        plant.lake.write({CALLS: old_rows})
        plant.restart()
        plant.answer_next_check("b")
        assert plant.sent == [CLOSE]
        plant.restart()
        plant.answer_next_check("c")
        assert plant.sent == [CLOSE, CLOSE]


def test_target_is_not_checked_if_its_start_has_not_run_or_its_receiver_is_gone(plant: Plant) -> None:
    plant.configure(VALVE + SAFE)
    plant.start_alarm()
    plant.respond(FORBIDDEN)
    plant.run(after_s=60)
    call_valve(plant, "a", "boiler-2")
    plant.configure(VALVE + 'device = "plc"')
    plant.run(after_s=60)
    assert plant.checks == []


def test_checks_beyond_the_limit_take_turns(plant: Plant, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restarts, "CHECKS_MAX", 1)
    for device in "xy":
        call_valve(plant, "a", device)
    for _ in range(2):
        plant.answer_next_check("a")
    assert [check.path for check in plant.checks] == [f"/runs/{device}/valve" for device in "xyx"]

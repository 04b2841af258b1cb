"""Receivers that call a function: their settings, and when `CallQueue` makes, repeats or abandons a call."""

import json
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.errors import SettingsError
from edgewater_server.alarms.calls import queue
from edgewater_server.alarms.calls.attempt import CallResult
from lake.commits import open_commits
from tests.support.fakes.called_plant import (
    BROKEN,
    CLOSE,
    DONE,
    FORBIDDEN,
    INVALID,
    OFFLINE,
    OPEN,
    SAFE,
    UNKNOWN,
    VALVE,
    Plant,
)


@pytest.fixture
def plant(tmp_path: Path) -> Iterator[Plant]:
    with open_commits(tmp_path / "lake", create=True) as lake:
        yield Plant(tmp_path, lake)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (VALVE.replace('"valve"', '"@logs"'), "edgewater.toml:7: call: function name '@logs' is not allowed"),
        (VALVE.replace('"valve"', '"valve/set?a=1"'), "the path 'set?a=1' may have only"),
        (VALVE + 'device = "{device}"', "device name '{device}' is not allowed"),
        (VALVE.replace("start", "#"), "the arguments for the start of an alarm are missing"),
        (VALVE.replace("= 0", "= nan"), "start is sent as JSON"),
        (VALVE.replace("= 100", '= ["{valu}"]'), "there is no field {valu}; did you mean value?"),
        (VALVE + 'expires = "1s"', "is not a duration from 5s to 1d"),
        (VALVE + "repeat_after_restart = true", "edgewater.toml:10: repeat_after_restart runs valve more than once"),
        (VALVE + 'repeat_after_restart = true\ndevice = "a"\n' + SAFE + 'devices = "b"', "write safe = true"),
        (VALVE + "expires = 30", "expires = 30 has no unit"),
        (VALVE + 'file = "a"', "there is no key file"),
        (VALVE + 'identity = "nowhere"', "nowhere/certificate.pem"),
        (VALVE + '[[results]]\ntable = "t"\nto = "valve"', "valve accepts alarms, not rows"),
        (VALVE.replace("call =", "cal ="), "did you mean call?"),
    ],
)
def test_invalid_receiver_is_rejected_with_a_helpful_message(plant: Plant, text: str, why: str) -> None:
    with pytest.raises(SettingsError) as caught:
        plant.configure(text)
    assert why in str(caught.value)


@pytest.mark.parametrize("event", ["ended", "taken back"])
def test_start_and_end_call_the_device_of_the_alarm_and_are_recorded(plant: Plant, event: str) -> None:
    alarm = plant.start_alarm()
    plant.respond(DONE)
    plant.run((alarm, "confirmed", ""))
    plant.end_alarm(alarm, event=event)
    plant.respond(DONE)
    assert [(item.path, item.arguments) for item in plant.attempts] == [
        ("/d/boiler-1/f/valve", arguments) for arguments in (CLOSE, OPEN)
    ]
    columns = "alarm", "event", "outcome", "status", "detail", "attempts"
    assert [[row[name] for name in columns] for row in plant.rows.values()] == [
        [1, name, "done", 200, "[]", 1] for name in ("start", "end")
    ]


def test_named_device_gets_the_path_the_filled_arguments_and_the_timeout_of_its_rule(plant: Plant) -> None:
    plant.configure(
        '[to.valve]\ncall = "plc/set"\ndevice = "plc-2"\n'
        'start = { why = ["{device}: {value}", "{text}"], open = 0.5 }\n'
        '[[calls]]\nfunction = "plc"\ndevices = "other"\n[[calls]]\nfunction = "plc"\ntimeout_s = 3'
    )
    plant.start_alarm(value=95.5)
    [attempt] = plant.attempts
    assert (attempt.path, attempt.timeout_s) == ("/d/plc-2/f/plc/set", 3)
    assert json.loads(attempt.arguments) == {"why": ["boiler-1: 95.5", "too hot"], "open": 0.5}


def test_alarm_of_a_child_is_refused_because_a_child_takes_no_calls(plant: Plant) -> None:
    plant.start_alarm("gw1~meter-7")
    assert (plant.sent, plant.outcomes) == ([], ["refused"])


def test_alarm_without_a_device_is_refused(plant: Plant) -> None:
    plant.start_alarm("", kind="silence")
    assert (plant.sent, plant.outcomes) == ([], ["refused"])


@pytest.mark.parametrize(
    ("result", "rule", "is_repeated"),
    [
        (OFFLINE, "", True),
        (FORBIDDEN, SAFE, False),
        (UNKNOWN, "", False),
        (UNKNOWN, SAFE, True),
        (UNKNOWN, SAFE + 'devices = "other"', False),
        (BROKEN, "", False),
        (BROKEN, SAFE, True),
        (INVALID, SAFE, False),
    ],
)
def test_call_that_may_have_run_is_repeated_only_if_safe(
    plant: Plant, result: CallResult, rule: str, is_repeated: bool
) -> None:
    plant.configure(VALVE + rule)
    plant.start_alarm()
    plant.respond(result)
    assert result.detail in plant.queue.describe_problems()["valve"]
    plant.run(after_s=0.9)
    assert plant.sent == [CLOSE]
    plant.run(after_s=0.1)
    assert (plant.sent, plant.outcomes) == (([CLOSE] * 2, ["unknown?"]) if is_repeated else ([CLOSE], [result.outcome]))
    assert bool(plant.queue.describe_failures()) != is_repeated


@pytest.mark.parametrize(("rule", "sent", "outcome"), [("", [CLOSE], "unknown"), (SAFE, [CLOSE] * 2, "unknown?")])
def test_attempt_of_a_killed_service_is_repeated_only_if_safe(
    plant: Plant, rule: str, sent: list[str], outcome: str
) -> None:
    plant.configure(VALVE + rule)
    plant.start_alarm()
    plant.restart()
    plant.run(after_s=10)
    assert (plant.sent, plant.outcomes) == (sent, [outcome])


def test_end_does_not_overtake_the_attempt_of_a_killed_service(plant: Plant) -> None:
    alarm = plant.start_alarm()
    plant.restart()
    plant.end_alarm(alarm)
    plant.run(after_s=9)
    assert plant.sent == [CLOSE]
    plant.run(after_s=1)
    assert plant.sent == [CLOSE, OPEN]


def test_refused_call_is_made_after_a_restart_even_if_it_is_not_safe(plant: Plant) -> None:
    plant.start_alarm()
    plant.respond(OFFLINE)
    plant.restart()
    plant.run()
    assert plant.sent == [CLOSE] * 2


def test_attempt_survives_a_reload_whether_it_is_unstarted_running_or_its_result_was_not_stored(plant: Plant) -> None:
    plant.store((plant.build_alarm(), "raised", ""))
    for _ in range(2):
        plant.reload()
        plant.run()
    plant.attempts[0].finish(DONE)
    plant.queue.collect_results(plant.now)
    plant.reload()
    plant.run()
    assert (plant.sent, plant.outcomes) == ([CLOSE], ["done"])


def test_attempt_that_was_not_stored_is_not_made(plant: Plant) -> None:
    plant.queue.update(plant.rules, [(plant.build_alarm(), "raised", "")], plant.lake.snapshot(), plant.now)
    plant.reload()
    plant.run()
    assert plant.sent == []


@pytest.mark.parametrize("step_s", [0, -3600, 3600])
def test_call_expires_by_elapsed_time_whatever_the_wall_clock_does(plant: Plant, step_s: float) -> None:
    plant.configure(VALVE + 'expires = "20s"')
    plant.start_alarm(kind="silence")
    plant.respond(OFFLINE)
    plant.clock.jump(step_s)
    plant.run(after_s=18)
    plant.respond(OFFLINE)
    plant.run(after_s=2)
    assert (plant.sent, plant.outcomes) == ([CLOSE] * 2, ["expired"])
    assert plant.attempts[-1].expires_s == pytest.approx(20, abs=0.01)


@pytest.mark.parametrize("step_s", [60, -60])
def test_call_of_unknown_or_high_age_expires_at_a_restart(plant: Plant, step_s: float) -> None:
    plant.start_alarm(kind="silence")
    plant.respond(OFFLINE)
    plant.clock.jump(step_s)
    plant.restart()
    plant.run()
    assert (plant.sent, plant.outcomes) == ([CLOSE], ["expired"])


def test_call_that_may_have_run_stays_unknown_when_it_expires(plant: Plant) -> None:
    plant.configure(VALVE + SAFE)
    plant.start_alarm()
    plant.respond(UNKNOWN)
    plant.run(after_s=1)
    plant.respond(OFFLINE)
    plant.run(after_s=60)
    assert (len(plant.sent), plant.outcomes) == (2, ["unknown"])


def test_newer_call_supersedes_a_waiting_one_and_waits_for_a_running_one(plant: Plant) -> None:
    plant.end_alarm(plant.start_alarm())
    plant.start_alarm("boiler-2")
    plant.start_alarm()
    assert [attempt.path for attempt in plant.attempts] == ["/d/boiler-1/f/valve", "/d/boiler-2/f/valve"]
    plant.attempts[0].finish(DONE)
    plant.run()
    assert (plant.sent, plant.outcomes) == ([CLOSE] * 3, ["done", "superseded", "unknown?", "unknown?"])


def test_end_is_skipped_if_the_start_has_not_run(plant: Plant) -> None:
    alarm = plant.start_alarm()
    plant.respond(OFFLINE)
    plant.end_alarm(alarm)
    plant.run(after_s=5)
    assert (plant.sent, plant.outcomes) == ([CLOSE], ["superseded", "skipped"])


def test_end_is_called_when_the_last_alarm_of_the_target_ends_also_after_a_restart(plant: Plant) -> None:
    plant.configure(VALVE + 'device = "plc"')
    first = plant.start_alarm()
    plant.respond(DONE)
    second = plant.start_alarm("boiler-2")
    plant.respond(FORBIDDEN)
    plant.end_alarm(first)
    plant.clock.advance(86_400)
    plant.restart()
    plant.end_alarm(second)
    assert (plant.sent, plant.outcomes) == ([CLOSE, CLOSE, OPEN], ["done", "refused", "skipped", "unknown?"])


def test_alarm_that_an_older_version_ended_does_not_hold_its_target(plant: Plant) -> None:
    plant.start_alarm().until = plant.now
    plant.respond(DONE)
    plant.restart()
    alarm = plant.start_alarm()
    plant.respond(DONE)
    plant.end_alarm(alarm)
    assert plant.sent == [CLOSE, CLOSE, OPEN]


@pytest.mark.parametrize(
    "edited", [VALVE.replace("end", "#"), VALVE + 'device = "plc"', '[to.valve]\nfile = "alarms.jsonl"']
)
def test_only_calls_that_the_current_settings_describe_are_made(plant: Plant, edited: str) -> None:
    alarm = plant.start_alarm()
    plant.respond(DONE)
    plant.configure(edited)
    plant.end_alarm(alarm)
    assert (plant.sent, plant.outcomes) == ([CLOSE], ["done", "skipped"])


def test_waiting_call_is_skipped_when_its_receiver_gets_another_target(plant: Plant) -> None:
    plant.start_alarm()
    plant.respond(OFFLINE)
    plant.configure(VALVE + 'device = "plc"')
    plant.run(after_s=1)
    assert (plant.sent, plant.outcomes) == ([CLOSE], ["skipped"])


def test_alarm_that_was_over_when_it_was_found_calls_nothing(plant: Plant) -> None:
    plant.end_alarm(plant.build_alarm())
    assert (plant.sent, plant.outcomes) == ([], [])


def test_alarm_from_a_backlog_calls_only_once_its_series_has_a_current_reading(plant: Plant) -> None:
    plant.receive_reading(ts=plant.now - timedelta(seconds=61))
    plant.receive_reading(function="import")
    plant.start_alarm(ago_s=3600)
    assert (plant.sent, plant.rows[1]["detail"]) == ([], "the latest reading is too old")
    plant.receive_reading()
    plant.run()
    assert plant.sent == [CLOSE]


def test_alarm_on_a_column_from_a_backlog_waits_for_that_column_and_not_for_a_reading(plant: Plant) -> None:
    plant.configure('stream = "boilers"\n' + VALVE)
    plant.receive_reading()
    plant.start_alarm(ago_s=3600)
    assert plant.sent == []
    plant.lake.write({"boilers": pa.table({"device": ["boiler-1"], "ts": [plant.now], "temperature": [95.0]})})
    plant.run()
    assert plant.sent == [CLOSE]


def test_end_from_a_backlog_expires_without_a_current_reading(plant: Plant) -> None:
    alarm = plant.start_alarm()
    plant.respond(DONE)
    plant.clock.advance(3600)
    plant.end_alarm(alarm, ago_s=61)
    plant.run(after_s=60)
    assert (plant.sent, plant.outcomes) == ([CLOSE], ["done", "expired"])


@pytest.mark.parametrize("is_followed_by_success", [False, True])
def test_failure_is_reported_for_an_hour_or_until_a_success(plant: Plant, is_followed_by_success: bool) -> None:
    plant.start_alarm()
    plant.respond(INVALID)
    plant.restart()
    plant.run(after_s=3500)
    failure = "call 1 of valve on boiler-1: failed with status 400 (no such position)"
    assert plant.queue.describe_failures() == plant.queue.describe_problems() == {"valve": failure}
    if is_followed_by_success:
        plant.start_alarm()
        plant.respond(DONE)
    else:
        plant.run(after_s=100)
    assert plant.queue.describe_problems() == {}


def test_attempts_beyond_the_limit_wait(plant: Plant, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue, "ATTEMPTS_MAX", 1)
    plant.start_alarm("boiler-1")
    plant.start_alarm("boiler-2")
    assert plant.outcomes == ["unknown?", "waiting?"]
    plant.respond(DONE)
    assert plant.outcomes == ["done", "unknown?"]

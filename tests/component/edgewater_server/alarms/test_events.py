"""Rules with `lasts`, in the real alarm service with a manual clock. Times are seconds since the start."""

import json
import random
from collections import defaultdict
from datetime import timedelta
from unittest.mock import patch

import msgspec
import pyarrow as pa
import pytest

from edgewater.errors import SettingsError
from edgewater.system.clock import read_utc
from edgewater_server.alarms.calls import queue
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.evaluation.timeline import Era
from edgewater_server.alarms.rule_checks.backtest import backtest_rules
from edgewater_server.alarms.thresholds.edits import EditDetector
from edgewater_server.alarms.thresholds.series import SeriesRules, SeriesState
from edgewater_server.alarms.tracking.table import ALARMS, close_alarm
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS, READINGS_TEXT
from tests.component.edgewater_server.alarms.test_control_loop import PUMP, Site
from tests.property.alarms.world import open_lake
from tests.support.fakes.called_plant import DONE, FORBIDDEN
from tests.support.fakes.probe_plant import START
from tests.support.wait import DEADLINE_S

STATE = '[[alarms]]\nname = "help"\ndevice = "button"\nreading = "action"\nequals = "help"\nto = ["log", "siren"]\n'
LASTS = 'lasts = "5m"\n'
BUTTON = STATE + LASTS
BEAM = BUTTON.replace('equals = "help"', "above = 0")
RECEIVERS = """
[to.log]
file = "log.jsonl"
[to.siren]
call = "siren"
start = { on = "{number}" }
end = { on = "off" }
"""


class Ward(Site):
    """A button, a file of messages, and a siren. `calls` has the number of each start call's alarm, or "off"."""

    def __init__(self, folder, lake):
        super().__init__(folder, lake)
        self.calls = []
        self.call_result = DONE

    def answer_call(self, _directory, _clock, attempt):
        self.calls.append(json.loads(attempt.arguments)["on"])
        attempt.finish(self.call_result)

    def configure(self, rule):
        self.start(rule + RECEIVERS.replace("log.jsonl", str(self.folder / "log.jsonl")))

    def wait_until(self, second):
        self.run(second - to_seconds(read_utc(self.clock)))
        while self.service.has_work():
            self.run(0)

    def run(self, *steps_s):
        for step_s in steps_s:
            super().run(step_s)
            self.service._sender.wait(DEADLINE_S)

    def send(self, *seconds, value="help", arrival=None):
        """Deliver a value with each of these times at once, by default a second after the last."""
        arrival = max(seconds) + 1 if arrival is None else arrival
        self._seq += 1
        origin = {"device": "button", "name": "action", "epoch": 1, "seq": self._seq, "received_at": to_time(arrival)}
        values = value if isinstance(value, list) else [value] * len(seconds)
        rows = [origin | {"ts": to_time(at), "row": row, "value": values[row]} for row, at in enumerate(seconds)]
        table, schema = ("readings_text", READINGS_TEXT) if isinstance(value, str) else ("readings", READINGS)
        self.lake.write({table: pa.Table.from_pylist(rows, schema)})
        self.wait_until(arrival)

    def close_alarm(self, number):
        close_alarm(self.lake, number, "anna", now=read_utc(self.clock))
        self.run(1)

    @property
    def messages(self):
        messages = map(json.loads, (self.folder / "log.jsonl").read_text().splitlines())
        return [message for message in messages if message["alarm"] == "help"]

    @property
    def told(self):
        return [f"{message['event']} {message['number']}" for message in self.messages]

    @property
    def periods(self):
        rows = self.lake.snapshot().query(f"FROM {ALARMS} WHERE rule = 'help' ORDER BY since").dicts()
        return [(to_seconds(row["since"]), row["until"] and to_seconds(row["until"])) for row in rows]

    @property
    def warnings(self):
        return [notice["text"] for notice in self.service.get_status_fields()["notices"]]

    def backtest(self):
        return backtest_rules(self.lake, self.service.rules, lambda _: {}, START, {}, self.clock)


def to_time(second):
    return START + timedelta(seconds=second)


def to_seconds(at):
    return (at - START).total_seconds()


def parse_rule(folder, rule):
    (folder / "edgewater.toml").write_text(rule + RECEIVERS)
    return AlarmConfig(folder / "edgewater.toml").alarms["help"]


@pytest.fixture
def ward():
    with open_lake() as (folder, lake):
        ward = Ward(folder, lake)
        with patch.object(queue, "start_call_thread", ward.answer_call), patch.object(queue, "start_check_thread"):
            yield ward


def test_each_press_raises_an_alarm_that_ends_at_the_next_or_after_its_period(ward):
    ward.configure(BUTTON)
    ward.send(10)
    ward.close_alarm(1)
    ward.send(20)
    ward.send(30, value="released")
    ward.send(40)
    ward.wait_until(339)
    assert ward.periods == [(10, 11), (20, 40), (40, None)]

    ward.wait_until(900)  # The end is found later than the call's `expires`, and no reading confirms it.
    assert ward.periods[-1] == (40, 340)
    assert ward.told == ["raised 1", "ended 1", "raised 2", "ended 2", "raised 3", "ended 3"]
    assert ward.messages[3]["text"].endswith("(it happened again)")
    assert ward.calls == ["1", "off", "2", "3", "off"]
    assert not ward.warnings


def test_pulses_in_one_batch_are_each_raised_and_called_also_on_a_state(ward):
    update_registry(ward.lake, {"*": {"action.kind": "state"}}, START)
    ward.configure(BEAM)
    ward.send(10, 10.25, 10.5, 10.75, value=[1, 0, 1, 0])
    assert ward.periods == [(10, 10.5), (10.5, None)]
    assert ward.told == ["raised 1", "ended 1", "raised 2"]
    assert ward.messages[0]["until"] == ""
    assert ward.calls == ["1", "2"]


@pytest.mark.parametrize(("result", "calls"), [(DONE, ["1", "off"]), (FORBIDDEN, ["1"])])
def test_event_that_is_over_on_arrival_is_raised_and_its_end_follows_a_start_that_ran(ward, result, calls):
    ward.call_result = result
    ward.configure(BEAM.replace("5m", "1s"))
    ward.send(10, 12, value=[1, 0])
    assert ward.told == ["raised 1", "ended 1"]
    assert ward.calls == calls


def test_duplicates_and_new_services_repeat_no_alarm(ward):
    ward.configure(BUTTON)
    ward.send(10, 10)
    ward.start()
    ward.send(10, arrival=20)
    ward.wait_until(400)
    ward.start()
    ward.send(10, arrival=500)
    ward.send(5000)
    ward.send(5000, 10, arrival=5002)
    assert ward.periods == [(10, 310), (5000, None)]
    assert ward.told == ["raised 1", "ended 1", "raised 2"]
    assert ward.calls == ["1", "off", "2"]


def test_backlog_gives_each_press_an_alarm_and_makes_no_call(ward):
    ward.configure(BUTTON)
    ward.send(10, 2000, arrival=9000)
    ward.send(100, arrival=9001)
    ward.wait_until(9400)
    assert ward.periods == [(10, 100), (100, 400), (2000, 2300)]
    assert ward.told == ["ended 1", "raised 2", "ended 3", "ended 2"]
    assert not ward.calls


def test_press_is_raised_after_a_restart_although_the_clock_of_its_device_fell_behind(ward):
    ward.configure(BUTTON)
    ward.send(10)
    ward.wait_until(5000)
    ward.start()
    ward.send(4000, arrival=5001)
    assert ward.told == ["raised 1", "ended 1", "raised 2"]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.extended) for seed in range(1, 5))])
def test_presses_in_any_order_give_the_same_alarms_as_the_backtest(ward, seed):
    rng = random.Random(seed)
    presses = sorted(rng.sample(range(1, 4000), 12))
    arrivals = sorted((at + rng.choice([1, 1, 200, 3000]), at) for at in presses + rng.sample(presses, 3))
    ward.configure(BUTTON)
    for arrival, at in arrivals:
        ward.send(at, arrival=arrival)
        if rng.random() < 0.2:
            ward.start()
    ward.wait_until(8000)

    expected = [(at, min(at + 300, following)) for at, following in zip(presses, [*presses[1:], 8000], strict=True)]
    assert ward.periods == expected
    assert [(to_seconds(alarm.since), to_seconds(alarm.until)) for alarm in ward.backtest()] == expected
    events = {message["id"]: message["event"] for message in ward.messages}  # A crash may repeat a message.
    assert [event for event in events.values() if event != "raised"] == ["ended"] * 12


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(3))
def test_event_rule_changes_no_alarm_of_other_rules_on_its_reading(seed):
    others = ["", 'for = "100s"\nholds = true\n', 'ends_after = "200s"\n']
    plain = "".join(
        f'[[alarms]]\nname = "other {number}"\nreading = "action"\nabove = 1\nto = "log"\n{keys}'
        for number, keys in enumerate(others)
    )
    rng = random.Random(seed)
    readings = sorted((at + rng.choice([1, 1, 1, 900]), at, rng.randrange(3)) for at in rng.sample(range(6000), 16))

    results = []
    for rules in (plain, plain + BEAM.replace(', "siren"', "")):
        with open_lake() as (folder, lake):
            ward = Ward(folder, lake)
            ward.configure(rules)
            for arrival, at, value in readings:
                ward.send(at, value=value, arrival=arrival)
            ward.wait_until(9000)
            sql = f"SELECT rule, state, since, until FROM {ALARMS} WHERE rule != 'help' ORDER BY ALL"
            results.append(lake.snapshot().query(sql).dicts())
    assert results[0]
    assert results[0] == results[1]


def test_event_counts_only_within_its_hours_and_ends_with_them(tmp_path):
    rules = SeriesRules.from_rules([parse_rule(tmp_path, BUTTON + 'hours = "08:00-09:00"\n[alarm]\ntimezone = "UTC"')])
    series = SeriesState("button", "action")
    early, inside, late = (START.replace(hour=hour, minute=58) for hour in (7, 8, 9))
    alarms = [alarm for at in (early, inside, late) for alarm in series.evaluate(rules, at, "help", at, Era())]
    assert [(alarm.since, alarm.until) for alarm in alarms] == [(inside, inside + timedelta(minutes=2))]
    assert not series.is_active


@pytest.mark.parametrize("step_s", [3600, -3600])
def test_step_of_the_clock_does_not_change_the_period(ward, step_s):
    ward.configure(BUTTON)
    ward.send(10)
    ward.clock.jump(step_s)
    ward.run(0, 290)
    assert ward.told == ["raised 1"]
    ward.run(20)
    assert ward.told == ["raised 1", "ended 1"]


def test_flood_is_limited_and_reported_until_the_limit_has_recovered(ward):
    ward.configure(BUTTON.replace(', "siren"', ""))
    ward.send(*(tenth / 10 for tenth in range(10, 610)))
    ward.start()
    ward.send(*(tenth / 10 for tenth in range(610, 1300)))
    assert [since for since, _ in ward.periods] == [tenth / 10 for tenth in range(10, 30)] + [61, 121]
    (warning,) = ward.warnings
    assert warning.startswith("alarm 'help' was not raised for 1,268 of the matching readings of button")
    assert "over the rate limit" in ward.messages[-2]["text"]
    assert ["rate limit" in alarm.reason for alarm in ward.backtest()] == [False] * 19 + [True] * 3

    ward.wait_until(1330)
    assert not ward.warnings


def test_flood_that_arrives_newest_first_is_limited_too(ward):
    ward.configure(BUTTON.replace(', "siren"', ""))
    for batch, first in enumerate((30, 20, 10)):
        ward.send(*(first + tenth / 10 for tenth in range(100)), arrival=50 + batch)
    assert len(ward.periods) == 20
    assert [until for _, until in ward.periods].count(None) == 1


def test_edits_raise_no_press_twice_and_apply_the_new_period(ward):
    ward.configure(BUTTON)
    ward.send(10)
    ward.configure(BUTTON.replace("5m", "10m"))
    ward.wait_until(700)
    ward.configure(BUTTON.replace("5m", "1h"))
    ward.send(800)
    ward.wait_until(900)
    ward.configure(BUTTON.replace("5m", "1m"))
    assert ward.periods == [(10, 610), (800, 860)]
    assert ward.told == ["raised 1", "ended 1", "raised 2", "ended 2"]


def test_closed_alarm_that_matches_again_suggests_lasts_which_raises_the_missed_press(ward):
    ward.configure(STATE)
    ward.send(10)
    ward.send(15)
    ward.close_alarm(1)
    assert not ward.warnings

    ward.send(2000)
    ward.start()
    (warning,) = ward.warnings
    assert warning.startswith("alarm 'help' of button was closed")
    assert 'add lasts = "5m"' in warning

    ward.configure(BUTTON)
    assert not ward.warnings
    assert ward.periods == [(10, 16), (2000, None)]


def test_control_follows_an_event_for_its_whole_period_but_not_an_old_one(ward):
    ward.configure(BUTTON.replace("5m", "30m") + 'set = { pump = "on" }\n' + PUMP)
    ward.send(10, arrival=9000)
    assert not ward.sent

    ward.send(9010)
    ward.send(9020)
    ward.wait_until(10_800)
    assert ward.sent == ["on"]
    ward.wait_until(10_830)
    assert ward.sent == ["on", "off"]


def test_duplicate_press_is_evaluated_again_without_the_earlier_ones(tmp_path):
    rules = SeriesRules.from_rules([parse_rule(tmp_path, BUTTON)])
    series = SeriesState("button", "action")
    for at in map(to_time, (0, 1000, 2000)):
        series.evaluate(rules, at, "help", at, Era())
    assert series.rewind(to_time(2000)) == to_time(2000)


def test_rule_without_lasts_keeps_the_digest_of_the_last_release(tmp_path):
    detector = EditDetector(defaultdict(dict))
    detector.compare([parse_rule(tmp_path, STATE)], lambda _: {}, ())
    assert msgspec.msgpack.decode(detector.take_changes()["rules"]) == {"help": "419f1f68543fc15e"}


def test_adding_or_changing_lasts_is_an_edit(tmp_path):
    detector = EditDetector(defaultdict(dict))
    versions = (STATE + "holds = false\n", BUTTON, BUTTON, BUTTON.replace("5m", "6m"))
    edits = [detector.compare([parse_rule(tmp_path, rule)], lambda _: {}, ()) for rule in versions]
    assert [edit is not None for edit in edits] == [False, True, False, True]


@pytest.mark.parametrize(
    ("rule", "error"),
    [
        (BUTTON + 'for = "1s"', "toml:8: for cannot be used with lasts"),
        (BUTTON + 'times = "1 of 2"', "times cannot be used with lasts"),
        (BUTTON + "holds = false", "holds cannot be used with lasts"),
        (BUTTON + 'ends_after = "1s"', "ends_after cannot be used with lasts"),
        (BEAM + "ends_below = 0", "ends_below cannot be used with lasts"),
        (BUTTON.replace('equals = "help"', 'silent = "1m"'), "lasts cannot be used with silent"),
        (BUTTON.replace("5m", "0s"), "is not a duration from 1s to 1d"),
    ],
)
def test_invalid_event_rule_is_refused(tmp_path, rule, error):
    with pytest.raises(SettingsError, match=error):
        parse_rule(tmp_path, rule)

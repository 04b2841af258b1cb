"""Rules with `merge_within`, in the real alarm service with a manual clock. Times are seconds since the start."""

import random
from collections import defaultdict

import msgspec
import pytest

from edgewater.errors import SettingsError
from edgewater_server.alarms.thresholds.edits import EditDetector
from tests.component.edgewater_server.alarms import test_events
from tests.component.edgewater_server.alarms.test_events import BUTTON, STATE, parse_rule, to_seconds

ward = test_events.ward

MERGE = 'merge_within = "2s"\n'
MERGING = BUTTON + MERGE


def press(first):
    return [first + number / 8 for number in range(7)]


def test_repeats_raise_one_alarm_and_one_call_and_use_no_rate_limit(ward):
    ward.configure(MERGING)
    for first in (10, 20, 30, 40):
        ward.send(*press(first))
    assert ward.periods == [(10, 20), (20, 30), (30, 40), (40, None)]
    assert ward.calls == ["1", "2", "3", "4"]
    assert not ward.warnings


def test_continued_pressing_alarms_again_as_measured_from_the_first_match(ward):
    ward.configure(MERGING)
    ward.send(*(10 + number / 2 for number in range(10)))
    ward.wait_until(400)
    assert ward.periods == [(10, 12), (12, 14), (14, 314)]


def test_repeat_is_merged_after_a_restart_and_after_its_alarm_has_ended(ward):
    ward.configure(BUTTON.replace("5m", "1s") + 'merge_within = "1m"\n')
    ward.send(10, arrival=10)
    ward.start()
    ward.send(10.5, arrival=10.5)
    ward.wait_until(60)
    ward.start()
    ward.send(69.5, arrival=69.5)
    ward.send(70, arrival=70)
    assert ward.periods == [(10, 11), (70, None)]


def test_late_first_match_moves_the_alarm_although_the_next_press_comes_with_it(ward):
    ward.configure(MERGING)
    ward.send(10.5)
    ward.send(10.25, 20)
    ward.send(10, arrival=30)
    assert ward.periods == [(10, 20), (20, None)]
    assert ward.told == ["raised 1", "ended 1", "raised 2"]
    assert ward.calls == ["1", "2"]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.extended) for seed in range(1, 8))])
def test_messages_in_any_order_give_one_alarm_for_each_press(ward, seed):
    rng = random.Random(seed)
    presses = sorted(rng.sample(range(10, 1500, 10), 5))
    batches = defaultdict(list)
    for first in presses:
        for at in press(first):
            arrivals = [arrival for arrival in (first + 1, first + 2, 700, 1200, 2000) if arrival > at]
            batches[rng.choice(arrivals)].append(at)

    ward.configure(MERGING)
    for arrival, times in sorted(batches.items()):
        ward.send(*times, arrival=arrival)
        if rng.random() < 0.3:
            ward.start()
    ward.wait_until(3000)

    expected = [(at, min(at + 300, following)) for at, following in zip(presses, [*presses[1:], 3000], strict=True)]
    assert ward.periods == expected
    assert [(to_seconds(alarm.since), to_seconds(alarm.until)) for alarm in ward.backtest()] == expected
    assert not [message for message in ward.told if message.startswith("taken back")]


def test_adding_the_key_keeps_the_open_alarm_and_raises_none(ward):
    ward.configure(BUTTON)
    ward.send(10, 10.25, 10.5)
    told = ward.told
    ward.configure(MERGING)
    ward.send(10.75, 10.25, arrival=20)
    assert ward.told == told

    ward.wait_until(400)
    assert ward.told == [*told, "ended 3"]


@pytest.mark.parametrize(("keys", "remedy"), [("", 'add merge_within = "2s"'), (MERGE, "lengthen merge_within")])
def test_warning_of_the_rate_limit_suggests_merging(ward, keys, remedy):
    ward.configure(BUTTON.replace(', "siren"', "") + keys)
    ward.send(*range(10, 60, 2))
    (warning,) = ward.warnings
    assert remedy in warning


def test_only_a_rule_with_the_key_has_another_digest_than_in_the_last_release(tmp_path):
    detector = EditDetector(defaultdict(dict))
    detector.compare([parse_rule(tmp_path, BUTTON)], lambda _: {}, ())
    assert msgspec.msgpack.decode(detector.take_changes()["rules"]) == {"help": "2ac9f925e6c338f2"}

    for rule in (MERGING, MERGING.replace("2s", "3s")):
        assert detector.compare([parse_rule(tmp_path, rule)], lambda _: {}, ()) is not None


@pytest.mark.parametrize(
    ("rule", "error"),
    [
        (STATE + MERGE, "toml:7: merge_within needs lasts"),
        (MERGING.replace("2s", "61s"), "is not a duration from 0s to 1m"),
        (BUTTON + "merge_within = 2", "has no unit"),
        (STATE.replace('equals = "help"', 'silent = "1m"') + MERGE, "merge_within cannot be used with silent"),
    ],
)
def test_invalid_use_is_refused(tmp_path, rule, error):
    with pytest.raises(SettingsError, match=error):
        parse_rule(tmp_path, rule)

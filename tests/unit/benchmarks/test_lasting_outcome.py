"""Tests for the judgement of the lasting rate's benchmark, and for its check of a lake."""

import numpy as np
import pytest

from benchmarks.support import slow_readings
from benchmarks.support.lasting.load import Load
from benchmarks.support.lasting.outcome import Outcome, Sample
from benchmarks.support.slow_readings import SlowFleet
from lake.commits import open_commits

RATE = 1000


def build_outcome(seconds=600, count_files=lambda second: 20 + second % 14, **changes):
    """Each reading takes 10 µs, of which 4 are maintenance, and the first minute takes another second."""
    samples = []
    for second in range(0, seconds + 1, 2):
        cpu_s = second * RATE * 10e-6 + min(second, 60) / 60
        workers = [{"cpu_s": {"merges": second * RATE * 3e-6, "hours": second * RATE * 1e-6}}]
        samples.append(Sample(second, second * RATE, cpu_s, small_files=count_files(second), workers=workers))

    fields = {"row_delays_s": {1: 0.5, 2: 2.0}, "alarm_delays_s": {1: 0.7}, "hours_due": 100, "hours_stored": 100}
    return Outcome("this code", Load(RATE, seconds, 6000, 60), samples, **fields | changes)


@pytest.mark.parametrize(
    ("changes", "result"),
    [
        ({}, "held"),
        ({"count_files": lambda second: 90 if 300 < second < 400 else 20}, "held"),
        ({"count_files": lambda second: 20 + second // 4}, "files accumulate"),
        ({"hours_stored": 99}, "only 99 % of the due hours are stored"),
        ({"seconds": 200, "hours_stored": 0}, "held, but no hours were due"),
        ({"row_delays_s": {1: 0.5, 2: 2.1}}, "50 % of the rows take over 2 s"),
        ({"alarm_delays_s": {1: 2.1}}, "100 % of the alarms take over 2 s"),
        ({"errors": ["a reading is missing"]}, "WRONG"),
    ],
)
def test_judge_names_what_a_run_has_missed(changes, result):
    assert build_outcome(**changes).judge() == result


def test_cpu_time_of_a_reading_leaves_out_the_new_series():
    assert build_outcome().compute_cpu_us() == pytest.approx((10, 4))


def test_fleet_of_a_load_in_real_time_advances_with_the_clock():
    load = Load(rate=50_000, seconds=600, devices=5000, interval_s=1)
    first_ms, last_ms = load.create_fleet().compute_times_ms(np.array([0, load.messages]))
    assert abs(last_ms - first_ms - 600_000) < 200


def test_check_of_a_large_lake_finds_a_missing_minute_of_the_last_device(tmp_path, monkeypatch):
    monkeypatch.setattr(slow_readings, "_MERGED_MESSAGES_MAX", 10)
    fleet = SlowFleet(20)
    with open_commits(tmp_path, create=True) as commits:
        commits.write(fleet.build_appends(np.arange(39), has_minutes=True))
        fleet.check(tmp_path, 39)
        commits.write(fleet.build_appends(np.array([39]), has_minutes=False))

    with pytest.raises(SystemExit, match="readings_1m_partials"):
        fleet.check(tmp_path, 40)

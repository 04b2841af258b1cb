"""Tests of converting wall times after steps of the clock."""

from datetime import timedelta

from edgewater.system.clock import ManualClock
from edgewater_server.alarms.evaluation.timeline import Timeline


def test_age_is_right_after_steps_in_both_directions():
    clock = ManualClock()
    timeline = Timeline(clock)
    times = [timeline.now]
    for step_s in (-10_800, 31, -10_800):
        clock.advance(100)
        clock.jump(step_s)
        assert timeline.advance({})
        times.append(timeline.now)
    assert [timeline.get_age_s(at) for at in (times[0], times[3])] == [300, 0]


def test_last_hour_includes_the_times_before_a_step_forward():
    clock = ManualClock()
    timeline = Timeline(clock)
    start, hour = timeline.now, timedelta(hours=1)
    clock.advance(3000)
    clock.jump(200_000)
    timeline.advance({})
    clock.advance(600)
    timeline.advance({})
    assert timeline.find_earliest(timeline.now - hour) == start
    clock.advance(3600)
    timeline.advance({})
    assert timeline.find_earliest(timeline.now - hour) == timeline.now - hour

"""The thresholds and the backoff for restarts of a function that keeps failing."""

from __future__ import annotations

import pytest

from edge_agent.functions.ipc_messages import CounterReport
from edge_agent.functions.supervision.restart_policy import RestartPolicy


def make_report(*, failures=0, succeeded=0):
    return CounterReport(failures + succeeded, failures, 0, succeeded=succeeded, timer_failures=failures)


def fail_until_restart(policy, interval_s=1):
    """Return the seconds from a new process's first failed call to its restart."""
    policy.record_start()
    for call in range(1000):
        policy.record_report(make_report(failures=call + 1), make_report(failures=call), call * interval_s)
        if policy.keeps_failing:
            assert policy.record_restart() == 0, "a pause would cost the rows of a sensor that has come back"
            return call * interval_s
    return None


@pytest.mark.parametrize(("interval_s", "restart_s"), [(1, 30), (20, 40), (3600, 7200)])
def test_restart_needs_three_failures_and_thirty_seconds(interval_s, restart_s):
    assert fail_until_restart(RestartPolicy(), interval_s) == restart_s


def test_time_between_restarts_doubles_up_to_five_minutes_until_a_call_succeeds():
    policy = RestartPolicy()
    assert [fail_until_restart(policy) for _ in range(6)] == [30, 60, 120, 240, 300, 300]

    policy.record_report(make_report(succeeded=1), make_report(), 0)
    assert fail_until_restart(policy) == 30


def test_pause_after_failed_threads_grows_to_five_minutes_however_long_the_processes_live():
    policy = RestartPolicy()
    pauses_s = []
    for hour in range(13):
        policy.record_start()
        policy.record_report(make_report(), make_report(), hour * 3600)
        pauses_s.append(policy.record_restart())

    assert pauses_s[:3] == [0.2, 0.4, 0.8]
    assert pauses_s[-2:] == [300, 300]

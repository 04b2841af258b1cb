"""The thresholds and the backoff for restarts of a function that keeps failing."""

import pytest

from edge_agent.functions.ipc_messages import CounterReport
from edge_agent.functions.supervision.restart_policy import RestartPolicy


def make_report(*, failures=0, succeeded=0):
    return CounterReport(failures + succeeded, failures, 0, succeeded=succeeded, timer_failures=failures)


def fail_until_restart(policy, interval_s=1):
    """Return the seconds from a new process's first failed call to its restart."""
    policy.record_start(0)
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


def fail_thread(policy, *, after_s, kept_s=0):
    """Return the pause after a process whose thread fails, and which makes no call."""
    failed = CounterReport(0, 1, 0, background_error="a thread failed")
    policy.record_start(5000)
    policy.record_report(failed, make_report(), 5000 + after_s)
    policy.record_report(failed, failed, 5000 + after_s + kept_s)
    return policy.record_restart()


def test_pause_after_failed_threads_grows_to_five_minutes_until_ten_minutes_pass_without_a_failure():
    policy = RestartPolicy()
    pauses_s = [fail_thread(policy, after_s=599, kept_s=3600) for _ in range(13)]

    assert pauses_s[:3] == [0.2, 0.4, 0.8]
    assert pauses_s[-2:] == [300, 300]
    assert fail_thread(policy, after_s=600) == 0.2

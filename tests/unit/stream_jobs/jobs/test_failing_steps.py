"""When a step that fails for some rows counts as failing."""

import pytest

from edgewater.system.clock import ManualClock
from stream_jobs.jobs.failing_steps import FailingSteps


def count_failing_seconds(steps: FailingSteps, clock: ManualClock, seconds: int) -> int:
    """Give the step a good row each second."""
    failing_s = 0
    for _ in range(seconds):
        steps.record_success("ratio")
        failing_s += bool(steps.list_entries())
        clock.advance(1)
    return failing_s


@pytest.mark.parametrize(("interval_s", "recovery_s"), [(5, 60), (600, 1200), (3000, 3600)])
def test_step_that_fails_for_one_device_stays_failing_between_its_rows(interval_s: int, recovery_s: int) -> None:
    clock = ManualClock()
    steps = FailingSteps(clock)
    steps.record_failure("ratio", 1, "ZeroDivisionError")
    assert count_failing_seconds(steps, clock, interval_s) == min(interval_s, 60)
    for _ in range(3):
        steps.record_failure("ratio", 1, "ZeroDivisionError")
        steps.record_failure("ratio", 1, "ZeroDivisionError")
        assert count_failing_seconds(steps, clock, interval_s) == interval_s
    assert steps.list_entries()[0]["batches"] == 7
    assert count_failing_seconds(steps, clock, 4000) == recovery_s - interval_s
    steps.record_failure("ratio", 1, "ZeroDivisionError")
    assert count_failing_seconds(steps, clock, 100) == 60


def test_step_whose_last_rows_failed_does_not_recover_by_waiting() -> None:
    clock = ManualClock()
    steps = FailingSteps(clock)
    steps.record_failure("ratio", 1, "ZeroDivisionError")
    clock.advance(86_400)
    steps.record_success("other")
    assert steps.list_entries()
    steps.record_success("ratio")
    assert not steps.list_entries()

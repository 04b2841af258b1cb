"""Tests for sizing the work of a step by the time of its function."""

import pytest

from edgewater.system.clock import ManualClock
from stream_jobs.jobs.outages import OutageWait, allow_waiting
from stream_jobs.jobs.step_watchdog import call_with_watchdog
from stream_jobs.jobs.work_size import WorkSize, function_time


def simulate(size: WorkSize, row_s: float, fixed_s: float = 0.0, batch_rows: int = 1) -> list[float]:
    """Return the durations of 30 calls on a backlog of whole batches."""
    durations = []
    for _ in range(30):
        batches = max(1, size.rows // batch_rows)
        durations.append(fixed_s + row_s * batches * batch_rows)
        size.record(batches * batch_rows, durations[-1], is_indivisible=batches == 1)
    return durations


@pytest.mark.parametrize("row_s", [0.00001, 0.005, 0.024, 0.5])
def test_calls_soon_take_a_few_seconds_at_any_cost_of_a_row(row_s: float) -> None:
    assert all(1 <= seconds <= 3 for seconds in simulate(WorkSize(), row_s)[3:])


@pytest.mark.parametrize("batch_rows", [1, 50, 1000])
@pytest.mark.parametrize("fixed_s", [0.5, 1.9, 2.1, 5.0, 30.0])
@pytest.mark.parametrize("was_quick", [False, True])
def test_fixed_cost_of_a_call_takes_less_than_half_of_the_time(
    fixed_s: float, batch_rows: int, was_quick: bool
) -> None:
    size = WorkSize()
    if was_quick:
        simulate(size, 0.0001, 0.0, batch_rows)
    durations = simulate(size, 0.0001, fixed_s, batch_rows)
    assert durations[-1] > 2 * fixed_s
    assert max(durations) < 120


def test_size_follows_a_function_that_becomes_slower() -> None:
    size = WorkSize()
    simulate(size, 0.001)
    assert max(simulate(size, 0.01)[4:]) <= 3


def test_function_time_omits_attempts_that_meet_an_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = ManualClock(0)
    monkeypatch.setattr("time.monotonic", clock.monotonic_s)
    monkeypatch.setattr("time.sleep", lambda _: clock.advance(1))
    errors = [TimeoutError(), TimeoutError()]

    def step() -> None:
        clock.advance(7)
        if errors:
            raise errors.pop()

    earlier_s = function_time.seconds
    with allow_waiting(lambda: False):
        OutageWait("step", 3600).call(lambda: call_with_watchdog(step))
    assert function_time.seconds - earlier_s == pytest.approx(7)

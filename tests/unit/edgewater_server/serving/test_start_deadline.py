"""Tests for telling a busy start from an idle one. The supervisor's tests cover reported progress."""

from collections.abc import Callable

import pytest

from edgewater_server.serving.start_deadline import StartDeadline


@pytest.mark.parametrize(
    ("cpu_time_at", "given_up_at_s"),
    [
        pytest.param(lambda now_s: 100 + 0.02 * now_s, 61, id="only retries"),
        pytest.param(lambda now_s: min(now_s, 700), 761, id="works and then hangs"),
        pytest.param(lambda now_s: now_s % 3, 61, id="keeps restarting"),
        pytest.param(lambda now_s: 900 if now_s < 10 else min(now_s - 10, 70), 141, id="works after a restart"),
    ],
)
def test_deadline_passes_one_timeout_after_the_work(cpu_time_at: Callable[[int], float], given_up_at_s: int) -> None:
    deadline = StartDeadline(60, 0)
    assert next(now_s for now_s in range(1000) if deadline.has_passed(now_s, {}, cpu_time_at(now_s))) == given_up_at_s

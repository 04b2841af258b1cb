"""Tests for detecting stalled transfers."""

from edgewater_server.brokers.log_server.stalled_peers import MIN_PROGRESS_BYTES, StallDetector


def test_transfer_without_progress_stalls_after_the_period() -> None:
    pace = StallDetector()
    assert not pace.is_stalled(100, 5, task=0, moved=0)
    assert not pace.is_stalled(104.9, 5, task=0, moved=0)
    assert pace.is_stalled(105, 5, task=0, moved=0)


def test_transfer_of_single_bytes_stalls() -> None:
    pace = StallDetector()
    late = [pace.is_stalled(second, 5, task=0, moved=second) for second in range(6)]
    assert late == [False] * 5 + [True]


def test_slow_transfer_with_minimum_progress_does_not_stall() -> None:
    pace = StallDetector()
    assert not any(pace.is_stalled(4 * n, 5, task=0, moved=n * MIN_PROGRESS_BYTES) for n in range(100))


def test_new_transfer_or_reset_restarts_the_period() -> None:
    pace = StallDetector()
    assert not any(pace.is_stalled(4 * n, 5, task=n, moved=n) for n in range(100))
    pace.is_stalled(0, 5, task=0, moved=0)
    pace.reset()
    assert not pace.is_stalled(50, 5, task=0, moved=0)

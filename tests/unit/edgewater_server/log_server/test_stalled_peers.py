"""Tests for detecting stalled transfers."""

from __future__ import annotations

from edgewater_server.log_server.stalled_peers import PACE_BYTES, Pace


def test_transfer_without_progress_stalls_after_the_period() -> None:
    pace = Pace()
    assert not pace.is_late(100, 5, task=0, moved=0)
    assert not pace.is_late(104.9, 5, task=0, moved=0)
    assert pace.is_late(105, 5, task=0, moved=0)


def test_transfer_of_single_bytes_stalls() -> None:
    pace = Pace()
    late = [pace.is_late(second, 5, task=0, moved=second) for second in range(6)]
    assert late == [False] * 5 + [True]


def test_slow_transfer_with_minimum_progress_does_not_stall() -> None:
    pace = Pace()
    assert not any(pace.is_late(4 * n, 5, task=0, moved=n * PACE_BYTES) for n in range(100))


def test_new_transfer_or_reset_restarts_the_period() -> None:
    pace = Pace()
    assert not any(pace.is_late(4 * n, 5, task=n, moved=n) for n in range(100))
    pace.is_late(0, 5, task=0, moved=0)
    pace.rest()
    assert not pace.is_late(50, 5, task=0, moved=0)

"""Pace: a peer is late when too little moved in a period, and only then."""

from __future__ import annotations

from edgewater_server.log_server.stalled_peers import PACE_BYTES, Pace


def test_who_does_nothing_is_late_after_the_period() -> None:
    """From when something was under way first, not before."""
    pace = Pace()
    assert not pace.is_late(100, 5, task=0, moved=0)
    assert not pace.is_late(104.9, 5, task=0, moved=0)
    assert pace.is_late(105, 5, task=0, moved=0)


def test_dribbling_is_late_too() -> None:
    """A byte at a time does not help."""
    pace = Pace()
    late = [pace.is_late(second, 5, task=0, moved=second) for second in range(6)]
    assert late == [False] * 5 + [True]


def test_a_slow_link_is_not_late() -> None:
    """PACE_BYTES in each period are enough, however long it takes in all."""
    pace = Pace()
    assert not any(pace.is_late(4 * n, 5, task=0, moved=n * PACE_BYTES) for n in range(100))


def test_the_next_task_and_rest_begin_anew() -> None:
    """Many small requests, or nothing under way for a time, are no stall."""
    pace = Pace()
    assert not any(pace.is_late(4 * n, 5, task=n, moved=n) for n in range(100))
    pace.is_late(0, 5, task=0, moved=0)
    pace.rest()
    assert not pace.is_late(50, 5, task=0, moved=0)

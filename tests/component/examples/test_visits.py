"""Tests for examples/visits.py, written as its author would write them."""

from datetime import UTC, datetime, timedelta
from typing import Any

from edgewater.testing import JobKit
from tests.support.processes import ROOT

JOB = ROOT / "examples" / "visits.py"
FIRST = datetime(2026, 1, 1, tzinfo=UTC)


def motion(*minutes: int) -> list[dict[str, Any]]:
    return [{"ts": FIRST + timedelta(minutes=minute)} for minute in minutes]


def list_visits(kit: JobKit) -> list[tuple[int, int, int]]:
    assert kit.dead_letters == []
    return [(row["start"].minute, row["stop"].minute, row["events"]) for row in kit.tables["visits"].to_pylist()]


def test_visit_is_written_after_five_minutes_without_motion() -> None:
    kit = JobKit(JOB)
    kit.feed("motion", motion(0, 1, 3))
    kit.advance("4 min")
    assert list_visits(kit) == []
    kit.advance("2 min")
    assert list_visits(kit) == [(0, 3, 3)]


def test_late_event_joins_two_visits() -> None:
    kit = JobKit(JOB)
    kit.feed("motion", motion(0, 8))
    kit.advance("1 h")
    assert list_visits(kit) == [(0, 0, 1), (8, 8, 1)]
    kit.feed("motion", motion(4))
    assert list_visits(kit) == [(0, 8, 3)]

"""The tests of examples/machines.py, as somebody who writes such a job would have them beside it."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from edgewater.testing import JobKit
from tests.kit.processes import ROOT

JOB = ROOT / "examples" / "machines.py"
FIRST = datetime(2026, 1, 1, tzinfo=UTC)


def tables(name: str, values: Any, start: datetime = FIRST, every_s: int = 10, **others: Any) -> dict[str, Any]:
    """The job's tables after `values` of one reading, and the rows of other streams."""
    kit = JobKit(JOB)
    for stream, rows in others.items():
        kit.feed(stream, rows)
    rows = [
        {"ts": start + timedelta(seconds=every_s * n), "name": name, "value": float(value)}
        for n, value in enumerate(values)
    ]
    kit.feed("readings", rows)
    return {table: found.to_pylist() for table, found in kit.tables.items()}


def test_usage() -> None:
    """The first reading has none before it."""
    assert [row["used"] for row in tables("energy", [5, 7, 12])["usage"]] == [None, 2, 5]


def test_means() -> None:
    """0 and 10 minutes past are of one window, 20 of the next."""
    assert sorted(row["mean"] for row in tables("t", [1, 3, 5], every_s=600)["means"]) == [2, 5]


def test_the_night_in_which_clocks_go_back_has_nine_hours() -> None:
    """In Berlin."""
    (night,) = tables("energy", range(11), start=datetime(2026, 10, 24, 19, 30, tzinfo=UTC), every_s=3600)["nights"]
    assert night["energy"] == 9


def test_located() -> None:
    """With the site of its machine."""
    found = tables("t", [1], machines=[{"device": "device-1", "site": "north"}])["located"]
    assert found[0]["site"] == "north"


def test_entries() -> None:
    """The temperature when the door opened."""
    doors = [{"ts": FIRST + timedelta(seconds=15), "open": True}]
    assert [row["temperature"] for row in tables("temperature", [20, 21, 22], doors=doors)["entries"]] == [21]


def test_hot() -> None:
    """Half a minute above 90 counts, one reading does not."""
    (found,) = tables("t", [95, 95, 95, 95, 85, 79, 95], every_s=20)["hot"]
    assert found["stop"] - found["start"] == timedelta(seconds=60)


def test_runs() -> None:
    """A pause of more than five minutes parts them."""
    found = tables("power", [200, 200, 0, 0, 0, 0, 300], every_s=120)["runs"]
    assert sorted((row["start"].minute, row["stop"].minute) for row in found) == [(0, 2), (12, 12)]


def test_odd() -> None:
    """27 after a week of 20 and 21."""
    assert [row["value"] for row in tables("t", [20, 21] * 84 + [20, 27], every_s=3600)["odd"]] == [27]


@pytest.mark.slow
def test_late_rows_count() -> None:
    """Cut anywhere, and with the first part last."""
    rows = [{"name": "energy", "value": value} for value in (1.0, 4.0, 9.0, 16.0)]
    JobKit(JOB).assert_any_cut("readings", rows)

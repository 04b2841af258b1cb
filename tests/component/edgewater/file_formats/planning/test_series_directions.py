"""Rows in autumn's repeated hour get their true times, however a fleet's file is sorted."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from edgewater.file_formats import FileOptions, FilePosition, Plan, plan_file, read_batches

CHANGE = datetime(2025, 10, 26, 1, tzinfo=UTC)
NIGHT = range(-120, 150, 30)
Rows = list[tuple[str, int]]


def series(meter: str, minutes: range | list[int]) -> Rows:
    """Return rows whose value is their true time, in minutes since the clocks went back."""
    return [(meter, minute) for minute in minutes]


def alternate(first: Rows, second: Rows) -> Rows:
    return [row for pair in zip(first, second, strict=True) for row in pair]


LAYOUTS = {
    "the last meter ends earlier": series("one", NIGHT) + series("two", [-900, -870]),
    "opposite directions": series("one", NIGHT) + series("two", NIGHT[::-1]),
    "hourly": series("one", range(-180, 180, 60)) + series("two", [-900, -840]),
    "on change": series("one", [-3000, -10, 10, 3000]) + series("two", [-9000]),
    "only that hour": series("one", [-10, 10]) + series("two", [-900, -600]),
    "days against hours": series("one", [1440, 1470, *NIGHT, -1440, -1410]) + series("two", [-900]),
    "a backlog in between": alternate(series("one", NIGHT), series("two", range(-3000, -2730, 30))),
}


@pytest.mark.parametrize("step", [1, -1], ids=["as listed", "reversed"])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_each_row_gets_its_true_time(tmp_path: Path, layout: str, step: int) -> None:
    rows = LAYOUTS[layout][::step]
    lines = ["time,meter,kwh"]
    for meter, minute in rows:
        local_time = (CHANGE + timedelta(minutes=minute)).astimezone(ZoneInfo("Europe/Vienna"))
        lines.append(f"{local_time:%Y-%m-%d %H:%M},{meter},{minute}")
    path = tmp_path / "meters.csv"
    path.write_text("\n".join(lines) + "\n")

    plan = plan_file(path, FileOptions(device_column="meter", timezone="Europe/Vienna"))
    assert isinstance(plan, Plan), plan

    for batch_rows in (2, 1000):
        parts = [part for batch in read_batches(plan, path, FilePosition(), batch_rows) for part in batch.numbers]
        minutes = [(us / 1e6 - CHANGE.timestamp()) / 60 for part in parts for us in part.ts_us]
        assert minutes == [value for part in parts for value in part.values]
        assert len(minutes) == len(rows)

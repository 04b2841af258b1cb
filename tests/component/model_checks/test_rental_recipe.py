"""The job of docs/recipes/rentals.md must give each rental the hours that its machine ran during it."""

from __future__ import annotations

import io
import runpy
from datetime import UTC, datetime

import pyarrow.csv
import pytest

import lake
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from tests.support.data.registered_jobs import refresh
from tests.support.pages import blocks_of
from tests.support.processes import ROOT

RECIPE = {block.title: block.text for block in blocks_of((ROOT / "docs/recipes/rentals.md").read_text("utf-8"))}
NOW_US = int(datetime(2026, 3, 9, tzinfo=UTC).timestamp()) * 1_000_000
SHIFTS = [(1, 9, 11), (2, 8, 16), (3, 8, 13), (4, 8, 11), (4, 12, 13), (4, 15, 17), (5, 7, 13), (7, 9, 10)]
"""The day of March, and the hours at which the engine started and stopped. Three of these runs were in the yard."""
HOURS = {
    ("rental-1041", 2): 8,
    ("rental-1041", 3): 5,
    ("rental-1041", 4): 3,
    ("rental-1042", 4): 2,
    ("rental-1042", 5): 6,
}


def simulate_meter(device):
    rows = []
    total = 100.0
    for day, first_hour, last_hour in SHIFTS:
        for hour in range(first_hour, last_hour + 1):
            ts = datetime(2026, 3, day, hour, tzinfo=UTC)
            rows.append({"device": device, "ts": ts, "name": "engine_hours", "value": total + hour - first_hour})
        total += last_hour - first_hour
    return rows


def change_lake(folder, rentals, readings=()):
    """Replace the rentals, append the readings, and refresh the job's table."""
    with lake.open(folder) as opened, opened.transaction() as change:
        change.overwrite("rentals", pyarrow.csv.read_csv(io.BytesIO(rentals.encode())))
        if readings:
            change.append("readings", readings)
    with open_commits(folder) as commits:
        refresh(commits, NOW_US)


def read_hours(folder):
    with lake.open(folder) as opened:
        return {(row["device"], row["ts"].day): row["hours"] for row in opened.table("rental_days").scan().dicts()}


@pytest.fixture
def folder(tmp_path):
    file = tmp_path / "rental_days.py"
    file.write_text(RECIPE[file.name])
    with open_commits(tmp_path / "lake", create=True) as commits:
        register_job(commits, runpy.run_path(str(file))["job"])
    change_lake(tmp_path / "lake", RECIPE["rentals.csv"], simulate_meter("digger-7") + simulate_meter("digger-8"))
    return tmp_path / "lake"


def test_rentals_get_only_their_own_hours_and_follow_an_early_return(folder):
    assert read_hours(folder) == pytest.approx(HOURS)

    change_lake(folder, RECIPE["rentals.csv"].replace("03-06T17:00", "03-05T10:30"))
    assert read_hours(folder) == pytest.approx(HOURS | {("rental-1042", 5): 3})


def test_late_reading_of_the_machine_updates_its_rental(folder):
    late = {"device": "digger-7", "ts": datetime(2026, 3, 5, 14, tzinfo=UTC), "name": "engine_hours", "value": 128.0}
    change_lake(folder, RECIPE["rentals.csv"], [late])
    assert read_hours(folder) == pytest.approx(HOURS | {("rental-1042", 5): 7})

"""The job of docs/jobs.md must give the known distances between places, however the fixes arrive."""

import tomllib
from datetime import UTC, datetime, timedelta

import pytest

from edgewater.testing import JobKit
from tests.support.pages import blocks_of
from tests.support.processes import ROOT

BLOCKS = blocks_of((ROOT / "docs/jobs.md").read_text("utf-8"))
START = datetime(2026, 5, 1, tzinfo=UTC)
INTERVAL = timedelta(hours=8)
NO_FIX = (0.0, 0.0)
DEPOT = (48.1372, 11.5756)
EQUATOR_DEGREE_KM = 111.319
"""The length of a degree of longitude on the equator of WGS 84."""
TRACKS = {
    "flight": [(33.9425, -118.4081), NO_FIX, (40.6398, -73.7789)],  # from LAX to JFK
    "date-line": [(0.0, 179.5), (91.0, 181.0), (0.0, -179.5)],
    "meridian": [(90.0, 0.0), (45.0, 0.0), (0.0, 0.001)],
    "overnight": [(0.0, 1.0), (0.0, 2.0), (None, 9.0), (0.0, 4.0), (0.0, 4.0)],
    "van": [DEPOT, NO_FIX, (48.1772, 11.5756), (48.1372, 11.6556), DEPOT],
}

TRIP = [(0.0, 11 + step / 100) for step in range(12)]
TRIP_LEG_KM = EQUATOR_DEGREE_KM / 100


def run_guide(folder, rows):
    file = folder / "tracks.py"
    file.write_text(next(block.text for block in BLOCKS if block.title == file.name))
    kit = JobKit(file)
    kit.feed("wide", rows[::-1])
    assert kit.dead_letters == []
    return kit.tables


def build_rows(device, track, interval):
    return [
        {"device": device, "ts": START + step * interval, "latitude": latitude, "longitude": longitude}
        for step, (latitude, longitude) in enumerate(track)
    ]


def split_rows(rows, late_name):
    """Send the reading `late_name` of each fix in a message of its own, 10 ms later."""
    empty = {"latitude": None, "longitude": None}
    late = [row | empty | {late_name: row[late_name], "ts": row["ts"] + timedelta(milliseconds=10)} for row in rows]
    return [row | {late_name: None} for row in rows] + late


@pytest.fixture(scope="module")
def tables(tmp_path_factory):
    rows = [row for device, track in TRACKS.items() for row in build_rows(device, track, INTERVAL)]
    return run_guide(tmp_path_factory.mktemp("project"), rows)


def test_distances_are_the_true_ones_within_the_error_of_a_sphere(tables):
    rows = tables["distances"].to_pylist()
    assert {(row["device"], row["ts"].day): row["km"] for row in rows if row["device"] != "van"} == pytest.approx(
        {
            ("flight", 1): 3983,
            ("date-line", 1): EQUATOR_DEGREE_KM,
            ("meridian", 1): 10_002,
            ("overnight", 1): EQUATOR_DEGREE_KM,
            ("overnight", 2): 2 * EQUATOR_DEGREE_KM,
        },
        rel=0.005,
    )


def test_rule_of_the_geofence_matches_only_the_fix_outside_it(tables):
    (rule,) = tomllib.loads(next(block.text for block in BLOCKS if "left the area" in block.text))["alarms"]
    rows = tables["geofence"].sort_by("ts").to_pylist()
    distances_km = [row["from_depot_km"] for row in rows if row["device"] == "van"]
    alarming = [row["ts"] for row in tables[rule["table"]].to_pylist() if row["device"] == "van"]

    # At 48 degrees north, a degree of latitude has 111.2 km, and a degree of longitude 74.4 km.
    assert distances_km == pytest.approx([0, 0.04 * 111.2, 0.08 * 74.4, 0], rel=0.005)
    assert alarming == [START + 3 * INTERVAL]


def test_split_and_buffered_fixes_count_and_a_wild_one_does_not(tmp_path):
    diagonal = [(48 + step / 100, 11 + step / 100) for step in range(12)]
    minute = timedelta(minutes=1)
    rows = [
        *build_rows("together", diagonal, minute),
        *split_rows(build_rows("latitude-first", diagonal, minute), "longitude"),
        *split_rows(build_rows("longitude-first", diagonal, minute), "latitude"),
        *build_rows("buffered", TRIP, timedelta(milliseconds=5)),
        *build_rows("wrong-sign", [*TRIP[:5], (0.0, -11.05), *TRIP[6:]], minute),
    ]
    tables = run_guide(tmp_path, rows)
    fixes = tables["fixes"].sort_by("ts").to_pylist()
    km = {row["device"]: row["km"] for row in tables["distances"].to_pylist()}

    for device in ("together", "latitude-first", "longitude-first"):
        assert [(row["latitude"], row["longitude"]) for row in fixes if row["device"] == device] == diagonal
        assert km[device] == pytest.approx(km["together"])
    assert (km["buffered"], km["wrong-sign"]) == pytest.approx((11 * TRIP_LEG_KM, 9 * TRIP_LEG_KM), rel=0.005)

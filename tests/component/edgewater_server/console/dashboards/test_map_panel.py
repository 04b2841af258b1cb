"""The markers and the tracks of a map."""

import json
import math
from datetime import UTC, datetime

import pyarrow as pa
import pytest

from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.dashboards import map_panel, positions
from edgewater_server.console.dashboards.document import decode_dashboard
from edgewater_server.console.dashboards.fleet import FleetReader
from edgewater_server.console.dashboards.panels import query_dashboard
from edgewater_server.console.dashboards.positions import parse_position
from edgewater_server.console.dashboards.view import View
from lake.commits import open_commits
from lake.devices.registry import update_registry
from tests.component.edgewater_server.console.dashboards.test_reading_kinds import START_S, make_rows, write

FIXES = {
    "van": [
        (-60, 47.0, 10.0),
        (0, 48.1, 11.1),
        (10, 0, 0),
        (20, 91, 11),
        (30, math.nan, 11),
        (40, 51.5, 0),
        (4000, 49, 12),
    ],
    "garaged": [(0, 40.1, -3.1), (10, 40.2, -3.2), (7200, 0, 0), (86_400, 0, 0)],
    "twice": [(5, 10.0, 21.0), (5, 11.0, 20.0)],
    "blind": [(0, 0, 0)],
    "sold": [(0, 1.5, 2.5)],
}
REGISTRY = {
    "van": {"position": "1.0,1.0"},
    "pump": {"position": "-33.9, 151.2", "name": "Pump"},
    "shelf": {"position": "hall 3"},
    "sold": {"expected": "retired"},
}


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory):
    directory = tmp_path_factory.mktemp("map")
    rows = []
    for device, fixes in FIXES.items():
        rows += make_rows(device, "latitude", [(at_s, latitude) for at_s, latitude, _ in fixes])
        rows += make_rows(device, "longitude", [(at_s, longitude) for at_s, _, longitude in fixes])
    # Each reading has a topic of its own, and two longitudes are lost.
    rows += make_rows("topics", "latitude", [(1, 5.1), (2, 5.2), (3, 5.3), (4, 5.4)])
    rows += make_rows("topics", "longitude", [(1.01, 6.1), (2.99, 6.3)])
    write(directory, rows)

    now = datetime.now(UTC)
    defaults = {"changed_at": now, "since": now, "state": "raised", "kind": "limit", "rule": "watch"}
    alarms = [defaults | {"alarm": 1, "device": "van", "text": "too fast"}, defaults | {"alarm": 2, "device": "shelf"}]
    with open_commits(directory) as commits:
        commits.write({ALARMS: pa.Table.from_pylist(alarms, SCHEMA)})
        update_registry(commits, REGISTRY, now)
        yield commits.snapshot()


def read_map(snapshot, visible=None, **keys):
    dashboard = decode_dashboard(json.dumps({"version": 9, "name": "x", "panels": [{"kind": "map", **keys}]}))
    fleet = FleetReader().read(snapshot, visible)
    (panel,) = query_dashboard(snapshot, fleet, dashboard, View(3600, START_S + 3600), START_S + 1800)["panels"]
    assert "error" not in panel, panel
    return panel


def test_marker_is_the_last_real_fix_or_else_the_registered_position(snapshot):
    panel = read_map(snapshot)
    markers = {item["device"]: (item["latitude"], item["longitude"], item["at"]) for item in panel["markers"]}
    assert markers.pop("twice")[:2] in [(10, 21), (11, 20)]
    assert markers == {
        "van": (49, 12, START_S + 4000),
        "garaged": (40.2, -3.2, START_S + 10),
        "topics": (5.3, 6.3, START_S + 3),
        "pump": (-33.9, 151.2, None),
    }
    assert [alarm["text"] for alarm in panel["markers"][0]["open_alarms"]] == ["too fast"]
    assert panel["note"] == "2 devices have no position (1 with an open alarm)."


@pytest.mark.parametrize("slice_fixes", [1000, 1])
def test_track_has_the_real_fixes_of_the_time_range(snapshot, monkeypatch, slice_fixes):
    monkeypatch.setattr(positions, "SLICE_FIXES", slice_fixes)
    tracks = {
        track["device"]: sorted((at - START_S, north, east) for part in track["parts"] for north, east, at in part)
        for track in read_map(snapshot)["tracks"]
    }
    assert tracks == {
        "van": [(0, 48.1, 11.1), (40, 51.5, 0)],
        "garaged": FIXES["garaged"][:2],
        "twice": FIXES["twice"],
        "topics": [(1, 5.1, 6.1), (3, 5.3, 6.3)],
        "sold": FIXES["sold"],
    }
    assert read_map(snapshot, tracks=False)["tracks"] == []


def test_customer_learns_nothing_of_other_devices(snapshot):
    panel = read_map(snapshot, frozenset(["garaged"]), devices="van,garaged,pump,shelf")
    assert [item["device"] for item in panel["markers"] + panel["tracks"]] == ["garaged", "garaged"]
    assert (panel["more"], panel["note"]) == (0, "")
    assert read_map(snapshot, frozenset())["markers"] == []


@pytest.mark.parametrize(
    ("limit", "value", "tracks", "more", "note"),
    [
        ("LINES_MAX", 1, 1, 0, "5 tracks are left out; select fewer devices"),
        ("FIXES_MAX", 5, 1, 0, "5 tracks are left out, because a map reads up to 5 fixes"),
        ("MARKERS_MAX", 2, 5, 3, ""),
    ],
)
def test_map_says_what_a_limit_leaves_out_and_keeps_devices_with_alarms(
    snapshot, monkeypatch, limit, value, tracks, more, note
):
    monkeypatch.setattr(map_panel, limit, value)
    panel = read_map(snapshot)
    assert (len(panel["tracks"]), panel["more"]) == (tracks, more)
    assert panel["markers"][0]["device"] == panel["tracks"][0]["device"] == "van"
    assert note in panel["note"]


def test_map_says_what_it_needs_and_what_has_expired(snapshot, monkeypatch):
    assert "the readings 'lat' and 'longitude'" in read_map(snapshot, devices="garaged", latitude="lat")["note"]
    monkeypatch.setattr(map_panel, "find_complete_from_s", lambda *_: START_S + 60)
    assert "have expired" in read_map(snapshot)["note"]


@pytest.mark.parametrize(
    "text", ["", "3,4", "48,137", "48,137, 11,575", "0.0,0.0", "91.0,1.0", "1.0,181.0", "1.5,2.5 left"]
)
def test_other_text_in_the_registry_is_no_position(text):
    assert parse_position(text) is None

"""A reading's name with `*` is reported where it is taken literally, unless a reading has that name."""

import json

import pyarrow as pa
import pytest

from edgewater_server.console.dashboards.document import decode_dashboard
from edgewater_server.console.dashboards.fleet import FleetReader
from edgewater_server.console.dashboards.panels import query_dashboard
from edgewater_server.console.dashboards.view import parse_view
from edgewater_server.console.write_api import apply_change
from lake.commits import open_commits
from tests.support.data.lake_rows import START_US, readings
from tests.support.forked import run
from tests.support.processes import edgewater

EXISTING = "force*arm"
PANELS = [
    {"kind": "chart", "readings": [EXISTING, "disk.*"]},
    {"kind": "value", "reading": "*.used"},
    {"kind": "chart", "readings": [EXISTING]},
    {"kind": "value", "reading": EXISTING},
]
DASHBOARD = json.dumps({"version": 1, "name": "Disks", "panels": PANELS})


@pytest.fixture
def site(tmp_path):
    rows = readings(2, device="pi")
    names = pa.array([EXISTING] * 2).cast(rows.schema.field("name").type)
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({"readings": rows.set_column(rows.schema.get_field_index("name"), rows.schema.field("name"), names)})
    return tmp_path


def list_warnings(site, *arguments):
    done = run(edgewater(*arguments, "--dir", site))
    assert done.returncode == 0, done.stderr
    return [line for line in done.stderr.splitlines() if line.startswith("warning: ")]


def test_devices_set_warns_once_of_a_pattern_but_not_of_clearing_one(site):
    changes = ("disk.*.high=90", "disk.*.unit=%", f"{EXISTING}.unit=Nm", "mem.*.high=", "name=a*")

    (warning,) = list_warnings(site, "devices", "set", "*", *changes)

    assert "'disk.*', which is not a pattern" in warning


def test_console_warns_of_a_pattern_in_the_registry(site):
    (warning,) = apply_change(site, "register", b'{"device": "pi", "values": {"disk.*.high": "90"}}', "anna")

    assert "not a pattern" in warning


def test_dashboards_import_warns_of_each_pattern(site):
    (site / "disks.json").write_text(DASHBOARD)

    first, second = list_warnings(site, "dashboards", "import", site / "disks.json")

    assert "'disk.*'" in first
    assert "'*.used'" in second


def test_panel_with_a_pattern_has_a_note(site):
    dashboard = decode_dashboard(DASHBOARD)
    with open_commits(site / "lake") as lake:
        snapshot = lake.snapshot()
        fleet = FleetReader().read(snapshot)
        data = query_dashboard(snapshot, fleet, dashboard, parse_view({}, dashboard), START_US / 1e6 + 60)

    notes = [panel["note"].partition(". ")[0] for panel in data["panels"]]
    assert notes == ["No reading is called disk.*", "No reading is called *.used", "", ""]

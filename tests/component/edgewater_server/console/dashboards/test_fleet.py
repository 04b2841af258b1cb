"""Panels and the overview with more fridges than they have room for, and with selectors."""

from datetime import UTC, datetime
from typing import Any

import pyarrow as pa
import pytest

from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.dashboards import fleet_summary
from edgewater_server.console.dashboards.fleet import FleetReader
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.aggregate import partials_from
from tests.component.edgewater_server.console.dashboards.test_panels import NOW, START_S, get_devices, query
from tests.support.cases import as_extended
from tests.support.data.lake_rows import readings, receive_on_time

CHART = {"kind": "chart", "readings": ["temperature"]}
VALUE = {"kind": "value", "reading": "temperature"}
SQL = {"kind": "sql", "sql": "SELECT unnest($devices)"}
FRIDGES = [f"fridge-{number:02}" for number in range(20)]
TEMPERATURES = dict.fromkeys([*FRIDGES, "gw~a", "gw~b"], 4.0) | {"fridge-15": 12.0, "fridge-14": 30.0}
"""fridge-14 is retired."""
OVENS = {f"oven-{number:02}": 201.0 + number for number in range(14)}


def make_texts(device: str) -> pa.Table:
    """Return a text that is newer than the device's numbers."""
    rows = readings(3, device=device, names=["temperature"], step_us=1_000_000).slice(2)
    return receive_on_time(rows.set_column(rows.column_names.index("value"), "value", pa.array(["ERR"])))


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> InternalSnapshot:
    values = [(device, "temperature", value) for device, value in TEMPERATURES.items()]
    values += [(device, "heat", value) for device, value in OVENS.items()]
    values += [(device, "door", 0.0) for device in FRIDGES]
    tables = [readings(1, device=device, names=[name], values=[value]) for device, name, value in values]
    rows = receive_on_time(pa.concat_tables(tables).unify_dictionaries())
    texts = pa.concat_tables(map(make_texts, ["fridge-19", "display"])).unify_dictionaries()

    start = datetime.fromtimestamp(START_S, UTC)
    alarms = [
        {"alarm": 1, "device": "fridge-16", "reading": "temperature", "rule": "rises"},
        {"alarm": 2, "device": "fridge-17", "reading": "temperature", "stream": "motor", "rule": "motor"},
        {"alarm": 3, "device": "fridge-18", "reading": "temperature", "state": "ended", "until": NOW},
        {"alarm": 4, "device": "fridge-13", "reading": "temperature", "closed_by": "anna"},
        {"alarm": 5, "device": "gw~a"},
        {"alarm": 6, "device": "", "site": "north"},
    ]
    alarm_rows = [{"changed_at": NOW, "since": start, "state": "raised", **alarm} for alarm in alarms]
    registry = {
        "*": {"temperature.high": "8", "heat.high": "200"},
        "gw": {"site": "north", "label.kind": "freezer"},
        "gw~b": {"site": "n*"},
        "fridge-01": {"label.kind": "freezer"},
        "fridge-14": {"expected": "retired"},
    }
    with open_commits(tmp_path_factory.mktemp("fleet") / "lake", create=True) as lake:
        alarm_table = pa.Table.from_pylist(alarm_rows, SCHEMA)
        lake.write({"readings": rows, "readings_1m": partials_from(rows), "readings_text": texts, ALARMS: alarm_table})
        update_registry(lake, registry, NOW)
        return lake.snapshot()


def test_panels_that_must_cut_show_alarms_values_out_of_limits_and_error_texts_first(snapshot) -> None:
    chart, value = query(snapshot, CHART, VALUE)["panels"]
    urgent = ["fridge-16", "fridge-15", "fridge-17", "gw~a"]
    assert get_devices(chart["lines"]) == [*urgent, "fridge-18", "fridge-19", *FRIDGES[:6]]
    assert chart["lines"][5]["sum"] == [4.0]
    assert get_devices(value["values"]) == [*urgent, "fridge-19", "display", *FRIDGES[:6]]
    alarms = [(item["alarm"]["rule"], item["alarm"]["is_other"]) for item in value["values"] if "alarm" in item]
    assert alarms == [("rises", False), ("motor", True), (None, False)]
    assert [(panel["more"], panel["urgent"]) for panel in (chart, value)] == [(10, 4), (10, 4)]


def test_of_too_many_values_out_of_limits_the_farthest_are_shown_in_the_order_of_their_names(snapshot) -> None:
    (chart,) = query(snapshot, {**CHART, "readings": ["heat"]})["panels"]
    assert (get_devices(chart["lines"]), chart["more"], chart["urgent"]) == ([*OVENS][2:], 2, 14)


@pytest.mark.parametrize(
    ("selector", "devices", "alarms"),
    [
        ("fridge-1[67]", ["fridge-16", "fridge-17"], [2, 1]),
        ("site=north", ["gw", "gw~a"], [6, 5]),
        ("gw~* label.kind=freezer site=n*", ["gw~a", "gw~b"], [5]),
        *as_extended(
            ("fridge-02,fridge-16", ["fridge-02", "fridge-16"], [1]),
            ("label.kind=freezer", ["fridge-01", "gw", "gw~a", "gw~b"], [5]),
        ),
    ],
)
def test_selector_of_the_dashboard_or_of_a_panel_chooses_its_devices(snapshot, selector, devices, alarms) -> None:
    panels: list[dict[str, Any]] = [CHART, VALUE, SQL, {"kind": "alarms"}]
    own = [{**panel, "devices": selector} for panel in panels]
    for data in (query(snapshot, *panels, devices=selector), query(snapshot, *own, device="oven-00")):
        chart, value, sql, listed = data["panels"]
        senders = [device for device in devices if device != "gw"]
        assert get_devices(chart["lines"]) == sorted(get_devices(value["values"])) == senders
        assert sql["rows"] == [[device] for device in devices]
        assert [alarm["alarm"] for alarm in listed["alarms"]] == alarms


def test_device_and_site_of_earlier_releases_are_not_patterns(snapshot) -> None:
    assert query(snapshot, SQL, site="n*")["panels"][0]["rows"] == [["gw~b"]]
    assert query(snapshot, {**VALUE, "device": "fridge-*"})["panels"][0]["values"] == []


def test_selector_that_matches_nothing_or_names_an_unknown_device_says_so(snapshot) -> None:
    data = query(snapshot, {"kind": "alarms", "devices": "fridge-01,frigde-02"}, devices="frigde-*")
    assert data["note"] == "No device matches 'frigde-*'."
    assert data["panels"][0]["note"].startswith("There is no device 'frigde-02'.")
    assert data["labels"] == ["label.kind=freezer"]


def test_overview_shows_the_urgent_readings_and_devices_first_and_counts_the_rest(snapshot, monkeypatch) -> None:
    fleet = FleetReader().read(snapshot)
    summary = fleet_summary.summarize_fleet(snapshot, fleet)
    assert [(item["name"], item["more"]) for item in summary["readings"]] == [
        ("temperature", 18),
        ("heat", 10),
        ("door", 15),
    ]
    assert get_devices(summary["readings"][0]["values"]) == ["fridge-16", "fridge-15", "fridge-17", "gw~a"]
    assert summary["readings"][0]["span"] == {"min": 4.0, "max": 12.0, "unit": ""}
    assert (summary["more"], summary["out_of_limits"]) == (0, 15)

    monkeypatch.setattr(fleet_summary, "VALUES_READ_MAX", 2 * len(fleet))
    summary = fleet_summary.summarize_fleet(snapshot, fleet)
    assert ([item["name"] for item in summary["readings"]], summary["more"]) == (["temperature", "heat"], 1)

"""The files of a dashboard's panels of readings and of SQL, for the operator anna and the customer oak."""

import csv
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from starlette.testclient import TestClient

from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.dashboards import panel_download, panels
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.sql import excel_download
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.query.errors import QueryTimeoutError
from tests.component.edgewater_server.console.dashboards.test_reading_kinds import write
from tests.component.edgewater_server.console.dashboards.test_routes import WORDS
from tests.component.edgewater_server.console.dashboards.test_sharing import (
    NOON,
    OAKS,
    get,
    make_readings,
    read_meter,
    share,
)

BERLIN = ZoneInfo("Europe/Berlin")
SQL = "SELECT ts, device FROM readings WHERE name = 'level' AND device IN $devices AND ts >= $from AND ts < $to"
PANELS = [
    {"kind": "sql", "sql": f"{SQL} ORDER BY ALL", "devices": "elm-*"},
    {"kind": "chart", "readings": ["level"], "title": "Levels"},
    {"kind": "chart", "readings": ["energy"], "every": "day"},
    {"kind": "total", "reading": "energy"},
    {"kind": "gauge", "reading": "level", "devices": "oak-01,elm-1"},
    {"kind": "state", "reading": "door"},
    {"kind": "alarms"},
]
LEVELS, BARS, TOTAL, GAUGE, STATE = range(5)
"""The indexes that a customer has, who sees no SQL panel."""


@pytest.fixture(scope="module")
def page(tmp_path_factory):
    directory = tmp_path_factory.mktemp("panels")
    counts = [(at_s, read_meter(at_s)) for at_s in range(-2 * 86_400, 18 * 86_400, 1800)]
    rows = [row for device in [*OAKS, "elm-1"] for row in make_readings(device, "level", [(0, 1.5), (1, 2.5)])]
    for device in ("oak-00", "elm-1"):
        rows += make_readings(device, "energy", counts) + make_readings(device, "unshown", [(0, 7)])
    rows += make_readings("oak-01", "door", [(-60, "RUN"), (600, "=1+1")])
    rows += make_readings("oak-02", "door", [(0, "RUN"), (600, "FAULT")])
    write(directory / "lake", rows)

    registry = {device: {"site": device[:3]} for device in [*OAKS, "elm-1"]}
    registry["*"] = {"energy.kind": "counter", "energy.unit": "kWh"}
    registry["oak-01"] |= {"name": "Tank", "level.low": "1.75", "level.high": "2"}
    registry["oak-02"] |= {"door.kind": "state"}
    with open_commits(directory / "lake") as commits:
        update_registry(commits, registry, NOON)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
        set_password(directory, "anna", WORDS)
        set_password(directory, "oak", WORDS, devices="site=oak")
        app = ConsoleApp(StatusPoller(directory)).app
        app.access = Authenticator(ConsoleUsers(directory))
        with TestClient(app, base_url="http://127.0.0.1:8088") as client:
            yield client


@pytest.fixture(scope="module")
def download(page):
    shared = share(page, PANELS, version=9)
    return lambda user, panel, **params: get(page, user, "download", dashboard=shared, panel=panel, **params)


def read_cells(answer, *columns):
    assert answer.status_code == 200, answer.text
    return [tuple(row[column] for column in columns) for row in csv.DictReader(answer.text.splitlines())]


def test_chart_has_all_of_a_customers_lines_and_marks_breaches(download):
    answer = download("oak", LEVELS)
    assert read_cells(answer, "device", "mean", "count") == [(device, "2", "2") for device in OAKS]
    marked = [row for row in read_cells(answer, "label", "beyond_limits") if row[1]]
    assert marked == [("Tank", "min below 1.75; max above 2")]
    assert "plant-levels-2024-03-15.csv" in answer.headers["content-disposition"]


def test_counter_has_its_use_per_local_day_and_a_total_has_their_sum(download):
    # The second day has 23 hours.
    midnights = [datetime(2024, 3, 30, tzinfo=BERLIN) + timedelta(days=day) for day in range(3)]
    first, second, third = (read_meter(midnight.timestamp() - NOON.timestamp()) for midnight in midnights)
    view = {"from": midnights[0].timestamp(), "to": midnights[2].timestamp(), "zone": BERLIN.key}

    def read_use(panel):
        rows = read_cells(download("oak", panel, **view), "ts", "until", "use", "device", "unit", "quality")
        assert {row[3:] for row in rows} == {("oak-00", "kWh", "measured")}
        return [(ts[5:16], until[5:16], float(use)) for ts, until, use, *_ in rows]

    assert read_use(BARS) == [
        ("03-30 00:00", "03-31 00:00", second - first),
        ("03-31 00:00", "04-01 00:00", third - second),
    ]
    assert read_use(TOTAL) == [("03-30 00:00", "04-01 00:00", third - first)]


def test_gauge_has_the_devices_of_its_panel_that_the_viewer_may_see(download):
    columns = "device", "value", "beyond_limits"
    assert read_cells(download("oak", GAUGE), *columns) == [("oak-01", "2.5", "value above 2")]
    assert read_cells(download("anna", GAUGE + 1, device="oak-05"), "device") == [("elm-1",), ("oak-01",)]


def test_state_has_its_timeline(download):
    rows = read_cells(download("oak", STATE), "device", "ts", "state", "duration_s")
    sampled = [(ts[11:16], state) for device, ts, state, _ in rows if device == "oak-01"]
    assert sampled == [("12:00", "RUN"), ("12:10", "'=1+1")]
    assert sum(float(seconds) for device, _, state, seconds in rows if (device, state) == ("oak-02", "RUN")) == 600


def test_sql_panel_runs_with_its_range_and_devices_in_the_zone_of_the_page(download):
    rows = read_cells(download("anna", 0, zone=BERLIN.key), "ts", "device")
    assert [(ts[11:19], device) for ts, device in rows] == [("13:00:00", "elm-1"), ("13:00:01", "elm-1")]


def test_single_readings_are_those_of_each_panels_own_devices(page):
    chosen = [{"kind": "chart", "readings": ["level"], "devices": "oak-01,elm-1"}, PANELS[3], PANELS[5]]
    shared = share(page, chosen, version=9, device="oak-00")

    def list_series(user, **params):
        answer = get(page, user, "download", dashboard=shared, panel="readings", **params)
        return sorted(set(read_cells(answer, "device", "name")))

    assert list_series("anna") == [("elm-1", "level"), ("oak-00", "energy"), ("oak-01", "level")]
    assert list_series("oak") == [("oak-00", "energy"), ("oak-01", "door"), ("oak-01", "level"), ("oak-02", "door")]
    assert list_series("oak", device="elm-1") == [("oak-01", "level")]


@pytest.mark.parametrize(
    ("panel", "params", "message"),
    [
        (BARS, {"device": "elm-1"}, "nothing to download"),
        (5, {}, "choose from 0, 1, 2, 3, 4, readings"),
        ("", {}, "shows no results of jobs"),
        (LEVELS, {}, "more than 14 lines"),
    ],
)
def test_customer_is_told_why_there_is_no_file(download, monkeypatch, panel, params, message):
    monkeypatch.setattr(panel_download, "LINES_MAX", 14)
    assert message in download("oak", panel, **params).json()["error"]


def test_failure_of_a_panel_is_concealed_from_a_customer(download, monkeypatch):
    def fail(*_, **__):
        raise QueryTimeoutError("elm-1 is slow")

    monkeypatch.setattr(panels, "query_lines", fail)
    assert "elm-1" in download("anna", LEVELS + 1, to=NOON.timestamp() + 600).json()["error"]
    assert "cannot be read now" in download("oak", LEVELS, to=NOON.timestamp() + 600).json()["error"]


@pytest.mark.parametrize(("csv_rows_max", "needs"), [(1000, "csv"), (10, None)])
def test_too_large_workbook_asks_for_csv_if_that_may_hold_it(download, monkeypatch, csv_rows_max, needs):
    monkeypatch.setattr(excel_download, "CELLS_MAX", 10)
    monkeypatch.setattr(excel_download, "CSV_ROWS_MAX", csv_rows_max)
    answer = download("oak", "readings", format="xlsx")
    assert (answer.status_code, answer.json().get("needs")) == (400, needs)
    assert "more than 10 cells" in answer.json()["error"]

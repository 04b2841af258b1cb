"""Sort a Table and mark its values beyond limits, for the operator anna and the customer oak."""

import math
from datetime import timedelta

import pyarrow as pa
import pytest
from starlette.testclient import TestClient

from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.dashboards import table_panel
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from lake.devices.registry import update_registry
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.console.dashboards.test_job_download import read_rows
from tests.component.edgewater_server.console.dashboards.test_routes import WORDS
from tests.component.edgewater_server.console.dashboards.test_sharing import NOON, get, share
from tests.support.cases import as_extended
from tests.support.data.registered_jobs import add_step, build_job

BARELY_WARM = 8.00000000001
ODD_NAME = 'to: "shop"'
COLUMNS = ("stop", "device", "max_temp", ODD_NAME, "level", "level__text")
ROWS = [
    (0, "oak-1", 12.5, "bakery", 10.0, None),
    (1, "oak-1", None, "", None, "low"),
    (2, "oak-2", 9.0, "Cafe", 9.0, None),
    (3, "elm-1", 99.0, "Zoo", 1.0, None),
    (4, "oak-1", math.nan, None, None, None),
    (5, "oak-1", BARELY_WARM, "Abbey", -1.0, None),
    (6, "oak-1", 8.0, "deli", None, None),
    (7, "oak-1", -3.0, "deli", None, None),
]
REGISTRY = {
    "oak-1": {"site": "oak", "max_temp.low": "2", "max_temp.high": "8", "level.high": "9.5"},
    "oak-2": {"site": "oak", "name": "Big van", "max_temp.high": "8", "stops.max_temp.high": "10"},
    "elm-1": {"site": "elm"},
}
VIEW = "SELECT *, to_minutes(stop * 37 % 100) AS took, max_temp::FLOAT AS small FROM stops"
TABLE = {"kind": "table", "stream": "stops", "columns": ["stop", "max_temp", ODD_NAME, "level"]}
OF_VIEW = {"kind": "table", "stream": "timed", "columns": ["stop", "max_temp", "took", "small"]}


@pytest.fixture(scope="module")
def page(tmp_path_factory):
    directory = tmp_path_factory.mktemp("stops")
    rows = [
        dict(zip(COLUMNS, row, strict=True), ts=NOON + timedelta(minutes=row[0]), margin=row[0] % 3) for row in ROWS
    ]
    with open_commits(directory / "lake", create=True) as lake:
        lake.write({"stops": pa.Table.from_pylist(rows)})
        register_job(lake, add_step(build_job("deliveries", "view", timed=VIEW), "stops"))
        update_registry(lake, REGISTRY, NOON)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
        set_password(directory, "anna", WORDS)
        set_password(directory, "oak", WORDS, devices="site=oak")
        app = ConsoleApp(StatusPoller(directory)).app
        app.access = Authenticator(ConsoleUsers(directory))
        with TestClient(app, base_url="http://127.0.0.1:8088") as client:
            yield client


def read_panels(page, user, dashboard, *orders):
    params = {f"sort.{index}": order for index, order in enumerate(orders) if order}
    return get(page, user, "dashboard-data", id=dashboard, **params).raise_for_status().json()["panels"]


def list_stops(panel):
    return [int(row["cells"][1]) for row in panel["rows"]]


@pytest.mark.parametrize(
    ("panel", "order", "stops"),
    [
        (TABLE, "desc:max_temp", [0, 2, 5, 6, 7, 4, 1]),
        (TABLE, f"asc:{ODD_NAME}", [5, 0, 2, 7, 6, 4, 1]),
        (TABLE, "beyond:desc:ts", [7, 5, 0, 6, 4, 2, 1]),
        (OF_VIEW, "beyond:desc:device", [7, 5, 0, 2, 6, 4, 1]),
        *as_extended(
            (TABLE, "asc:MAX_TEMP", [7, 6, 5, 2, 0, 4, 1]),
            (TABLE, "asc:ts", [0, 1, 2, 4, 5, 6, 7]),
            (TABLE, "desc:level", [0, 2, 5, 1, 7, 6, 4]),
            (TABLE, "asc:device", [2, 7, 6, 5, 4, 1, 0]),
            (OF_VIEW, "desc:took", [5, 2, 7, 4, 1, 6, 0]),
            (OF_VIEW, "desc:small", [0, 2, 6, 5, 7, 4, 1]),
        ),
    ],
)
def test_customers_rows_and_their_file_are_sorted_with_empty_cells_last(page, panel, order, stops):
    shared = share(page, [panel])
    assert list_stops(read_panels(page, "oak", shared, order)[0]) == stops

    _, *rows = read_rows(get(page, "oak", "download", dashboard=shared, **{"sort.0": order}))
    assert [int(row[2]) for row in rows] == stops


def test_order_covers_the_whole_range_and_only_its_own_panel_and_request(page, monkeypatch):
    monkeypatch.setattr(table_panel, "ROWS_MAX", 2)
    shared = share(page, [TABLE | {"title": "Twins"}] * 2)
    document = get(page, "anna", "dashboard", id=shared).json()

    by_warmth, by_time = read_panels(page, "anna", shared, "desc:max_temp")
    assert (list_stops(by_warmth), by_warmth["more"], list_stops(by_time)) == ([3, 0], 6, [7, 6])
    assert [*map(list_stops, read_panels(page, "anna", shared, "", "asc:ts"))] == [[7, 6], [0, 1]]

    answer = get(page, "anna", "dashboard-data", id=shared, **{"sort.0": "asc:ts"}).json()
    assert answer["dashboard"] == document["dashboard"]
    assert get(page, "anna", "dashboard", id=shared).json() == document


@pytest.mark.parametrize("user", ["oak", "anna"])
def test_hidden_column_is_refused_exactly_like_a_missing_one(page, user):
    shared = share(page, [TABLE, OF_VIEW])
    for column in ("margin", "margim", "took", "level__text", "2"):
        error = (
            f"this panel has no column '{column}' to sort by; choose from ts, device, stop, max_temp, {ODD_NAME}, level"
        )
        refused, other = read_panels(page, user, shared, f"desc:{column}")
        assert refused == {"kind": "table", "error": error}
        assert list_stops(other)[0] == 7

        download = get(page, user, "download", dashboard=shared, **{"sort.0": f"desc:{column}"})
        assert (download.status_code, download.json()["error"]) == (400, error)


@pytest.mark.parametrize("order", ["max_temp", "down:max_temp", *as_extended("", "asc:", "beyond:max_temp")])
def test_malformed_order_is_explained(page, order):
    answer = get(page, "oak", "dashboard-data", id=share(page, [TABLE]), **{"sort.0": order})
    assert answer.status_code == 400
    assert "neither asc:COLUMN nor desc:COLUMN" in answer.json()["error"]


def test_named_order_stays_with_its_table_when_panels_are_moved_or_hidden(page):
    query = {"kind": "sql", "sql": "SELECT 1"}
    own, foreign = (TABLE | {"title": "Warm stops", "devices": devices} for devices in ("oak-*", "elm-1"))
    for panels in ([query, foreign, own, OF_VIEW], [OF_VIEW, own, query, foreign]):
        shared = share(page, panels)
        order = {"sort.warm-stops.2": "desc:max_temp"}
        for user in ("anna", "oak"):
            answer = get(page, user, "dashboard-data", id=shared, **order).json()
            indexes = {names[0]: int(index) for index, names in answer["table_aliases"].items()}
            assert list_stops(answer["panels"][indexes["warm-stops.2"]])[:2] == [0, 2]
            assert list_stops(answer["panels"][0 if panels[0] is OF_VIEW else -1])[:2] == [7, 6]

        _, *rows = read_rows(get(page, "oak", "download", dashboard=shared, panel=indexes["warm-stops.2"], **order))
        assert [row[2] for row in rows[:2]] == ["0", "2"]


def test_name_in_a_link_outlasts_a_new_title(page):
    name = get(page, "anna", "dashboard-data", id=share(page, [TABLE | {"title": "Stops"}])).json()["table_names"]["0"]
    renamed = share(page, [TABLE | {"title": "Deliveries"}])
    answer = get(page, "oak", "dashboard-data", id=renamed, **{f"sort.{name}": "desc:max_temp"}).json()
    assert list_stops(answer["panels"][0])[:2] == [0, 2]


@pytest.mark.parametrize("rows_max", [2, 200])
def test_rows_beyond_limits_are_counted_in_the_whole_range(page, monkeypatch, rows_max):
    monkeypatch.setattr(table_panel, "ROWS_MAX", rows_max)
    tables = [TABLE, OF_VIEW, TABLE | {"columns": ["level"]}, TABLE | {"columns": ["stop"]}]
    shared = share(page, [table | {"title": f"{rows_max} rows"} for table in tables])
    panels = read_panels(page, "oak", shared, "beyond:asc:ts", "", "", "beyond:asc:ts")
    assert [panel["beyond"] for panel in panels] == [3, 4, 1, 0]
    assert list_stops(panels[0])[:2] == [0, 5]


def test_file_for_people_says_which_limits_a_row_is_beyond(page):
    header, *rows = read_rows(get(page, "oak", "download", dashboard=share(page, [TABLE]), spreadsheet=1))
    assert header[-2:] == ["label", "beyond_limits"]
    assert {int(row[2]): row[-1] for row in rows if row[-1]} == {
        0: "max_temp above 8; level above 9.5",
        5: "max_temp above 8",
        7: "max_temp below 2",
    }


def list_marks(panel):
    return {
        (int(row["cells"][1]), column["name"]): (state, cell)
        for row in panel["rows"]
        for column, cell, state in zip(panel["columns"], row["cells"], row["states"], strict=True)
        if state in ("low", "high")
    }


def test_stored_values_are_compared_with_the_limits_of_their_own_device_and_table(page):
    of_table, of_view = read_panels(page, "oak", share(page, [TABLE, OF_VIEW]))
    of_first_van = {
        (0, "max_temp"): ("high", "12.5"),
        (5, "max_temp"): ("high", str(BARELY_WARM)),
        (7, "max_temp"): ("low", "-3"),
    }
    assert list_marks(of_table) == of_first_van | {(0, "level"): ("high", "10.0")}
    assert list_marks(of_view) == of_first_van | {(2, "max_temp"): ("high", "9")}

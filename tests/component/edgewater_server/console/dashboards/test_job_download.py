"""The download of a dashboard's results of jobs, by the operator anna and the customer oak."""

import csv
import io
import math
from datetime import timedelta
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest
from python_calamine import CalamineWorkbook
from starlette.testclient import TestClient

from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.dashboards import job_panels
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.sql import query_api
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from lake.devices.registry import update_registry
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.console.dashboards.test_routes import WORDS
from tests.component.edgewater_server.console.dashboards.test_sharing import NOON, get, share
from tests.support.data.registered_jobs import add_step, build_job

TRIPS = [
    ("oak-1", -1, 1.0, "early"),
    ("oak-1", 0, 2.0, "=1+1"),
    ("oak-2", 1, 3.0, "Ben"),
    ("oak-2", 2, math.nan, "Ben"),
    ("elm-1", 3, 4.0, "Eve"),
    ("oak-unregistered", 4, 5.0, "Uma"),
    ("oak-1", 60, 6.0, "late"),
]
VIEWS = {
    "daily": 'SELECT device, ts::DATE AS ts, count(*) AS "=trips" FROM trips GROUP BY ALL',
    "broken": "SELECT device, ts, (SELECT min(device) FROM trips)::DOUBLE AS cost FROM trips",
    "drivers": "SELECT if(cost IN (4, 5), 'elm-1', 'oak-1') AS device, ts, driver AS name, cost FROM trips",
}
COST = {"kind": "total", "stream": "trips", "reading": "cost", "adds_up": True}
BY_DRIVER = COST | {"stream": "drivers"}
PANELS = [
    COST,
    {"kind": "value", "stream": "daily", "reading": "=trips"},
    COST | {"stream": "broken"},
    COST | {"stream": "removed"},
    {"kind": "value", "stream": "trips", "reading": "driver", "device": "oak-1"},
    {"kind": "chart", "stream": "trips", "readings": ["margin", "driver"]},  # It shows only an error.
    {"kind": "chart", "stream": "trips", "readings": ["margin", "COST"], "device": "elm-1"},
]


@pytest.fixture(scope="module")
def page(tmp_path_factory):
    directory = tmp_path_factory.mktemp("trips")
    rows = [
        {"device": device, "ts": NOON + timedelta(minutes=minute), "cost": cost, "driver": driver, "margin": 9}
        for device, minute, cost, driver in TRIPS
    ]
    with open_commits(directory / "lake", create=True) as lake:
        lake.write({"trips": pa.Table.from_pylist(rows)})
        register_job(lake, add_step(build_job("billing", "view", **VIEWS), "trips"))
        update_registry(lake, {device: {"site": device[:3]} for device in ("oak-1", "oak-2", "elm-1")}, NOON)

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
    shared = share(page, PANELS, version=6)
    return lambda user, **params: get(page, user, "download", dashboard=shared, **params)


def read_rows(answer):
    assert answer.status_code == 200, answer.text
    return [*csv.reader(answer.text.splitlines())]


def test_customer_gets_each_column_only_for_their_devices_in_its_panels(download):
    answer = download("oak", zone="Europe/Berlin")
    header, *rows = read_rows(answer)
    assert header == ["ts", "device", "cost", "driver"]
    assert [row[1:] for row in rows] == [["oak-1", "2", "'=1+1"], ["oak-2", "3", ""]]
    assert "13:00:00" in rows[0][0]
    assert '"plant-cost-2024-03-15.csv"' in answer.headers["content-disposition"]


def test_isolated_line_narrows_the_file_and_cannot_widen_it(page):
    chart = {"kind": "chart", "stream": COST["stream"], "readings": ["cost"]}
    shared = share(page, [chart], version=6)
    narrow = share(page, [chart | {"devices": "oak-1"}], version=6)

    def download_line(dashboard, device, name):
        return get(page, "oak", "download", dashboard=dashboard, **{"lines.0": f'[["{device}", "{name}"]]'})

    assert [row[1:] for row in read_rows(download_line(shared, "oak-2", "cost"))[1:]] == [["oak-2", "3"]]
    for line in ((shared, "elm-1", "cost"), (shared, "oak-1", "margin"), (narrow, "oak-2", "cost")):
        assert "the chart has no line" in download_line(*line).json()["error"]


def test_workbook_has_local_times_numbers_and_no_formula(download):
    answer = download("oak", format="xlsx", zone="Europe/Berlin")
    cells = (
        CalamineWorkbook.from_filelike(io.BytesIO(answer.content))
        .get_sheet_by_index(0, load_merged_cells=False)
        .to_python()
    )
    assert cells[1] == [NOON.replace(hour=13, tzinfo=None), "oak-1", 2, "=1+1"]


@pytest.mark.parametrize(("devices", "costs"), [("", ["2", "3", "4", "5"]), ("oak-u*", ["", "4", "5"])])
def test_operator_gets_the_chosen_devices_and_those_that_a_panel_names(download, devices, costs):
    header, *rows = read_rows(download("anna", devices=devices))
    assert header[2:] == ["cost", "driver", "margin"]
    assert [row[2] for row in rows] == costs
    assert [row[1] for row in rows if row[4]] == ["elm-1"]


def test_days_of_a_view_begin_at_midnight_on_the_page_as_in_the_panel(download):
    midnight_s = NOON.replace(hour=0, tzinfo=ZoneInfo("America/New_York")).timestamp()
    view = {"from": midnight_s, "to": midnight_s + 60, "zone": "America/New_York"}
    header, *rows = read_rows(download("oak", panel=1, **view))
    assert header[2:] == ["'=trips"]
    assert rows == [["2024-03-15", "oak-1", "3"], ["2024-03-15", "oak-2", "2"]]


@pytest.mark.parametrize(("panel", "secret"), [(2, "elm-1"), (3, "removed")])
def test_error_is_concealed_from_a_customer(download, panel, secret):
    assert secret in download("anna", panel=panel).json()["error"]
    assert download("oak", panel=panel).json()["error"].startswith("the data cannot be read now")


def test_customer_gets_nothing_of_a_private_dashboard_or_by_the_name_of_the_table(page):
    private = share(page, [COST], version=6, shared=False)
    assert [get(page, user, "download", dashboard=private).status_code for user in ("anna", "oak")] == [200, 404]
    assert "nothing to download" in get(page, "oak", "download", stream="trips").json()["error"]


@pytest.mark.parametrize(
    ("params", "message"),
    [
        ({"panel": 6}, "choose from 0, 1, 2, 3, 4, 5"),
        ({"panel": 1, "device": "elm-1"}, "nothing to download"),
        ({"stream": "trips"}, "either dashboard= or stream="),
        ({}, "more than 1 rows"),
    ],
)
def test_customer_is_told_what_is_wrong_with_a_request(download, monkeypatch, params, message):
    monkeypatch.setattr(query_api, "CSV_ROWS_MAX", 1)
    assert message in download("oak", **params).json()["error"]


def test_file_says_that_rows_have_expired_without_naming_the_table(download, monkeypatch):
    monkeypatch.setattr(job_panels, "find_complete_from_s", lambda *_: int(NOON.timestamp()) + 60)
    headers = download("oak").headers
    assert "partly-expired" in headers["content-disposition"]
    assert headers["edgewater-note"].startswith("Rows before 2024-03-15 12:01")


def read_panels(page, user, dashboard):
    answer = get(page, user, "dashboard-data", id=dashboard)
    assert answer.status_code == 200, answer.text
    return answer.text, answer.json()["panels"]


def list_totals(panel):
    return {value["device"]: value["use"]["total"] for value in panel["values"]}


def test_panel_takes_the_rows_of_its_name_and_says_when_it_mixes_several(page):
    shared = share(page, [BY_DRIVER, BY_DRIVER | {"name": "Ben"}, BY_DRIVER | {"name": "O'Neil"}], version=7)
    _, (mixed, chosen, unmatched) = read_panels(page, "anna", shared)
    assert (list_totals(mixed), list_totals(chosen)) == ({"oak-1": 5, "elm-1": 9}, {"oak-1": 3})
    assert "such as 'Eve' and 'Uma'" in mixed["note"]
    assert chosen["note"] == ""
    assert "O'Neil" in unmatched["note"]

    text, (mixed, chosen, _) = read_panels(page, "oak", shared)
    assert (list_totals(mixed), list_totals(chosen)) == ({"oak-1": 5}, {"oak-1": 3})
    assert "several kinds" in mixed["note"]
    assert [name for name in ("=1+1", "Ben", "Eve", "Neil") if name in text] == []


def test_file_has_a_column_for_each_chosen_name_which_a_customer_does_not_learn(page):
    chosen = [BY_DRIVER | {"name": "Ben", "title": "Van"}, BY_DRIVER | {"name": "Eve"}, COST | {"name": "Ben"}]
    shared = share(page, chosen, version=7)

    header, *rows = read_rows(get(page, "anna", "download", dashboard=shared))
    assert header[1:] == ["device", "cost (Ben)", "cost (Eve)"]
    assert [row[1:] for row in rows] == [["oak-1", "3", ""], ["elm-1", "", "4"]]

    header, *rows = read_rows(get(page, "oak", "download", dashboard=shared))
    assert header[1:] == ["device", "cost (Van)", "cost (2)"]
    assert [row[1:] for row in rows] == [["oak-1", "3", ""]]

    assert "has no text column name" in get(page, "anna", "download", dashboard=shared, panel=2).json()["error"]


def test_only_operators_can_list_the_names(page):
    assert get(page, "anna", "job-names", stream="drivers").json()["names"] == [
        "=1+1",
        "Ben",
        "Eve",
        "Uma",
        "early",
        "late",
    ]
    assert get(page, "oak", "job-names", stream="drivers").status_code == 403

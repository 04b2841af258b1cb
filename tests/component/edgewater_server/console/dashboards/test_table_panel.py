"""A panel that lists a job's rows, and its download, for the operator anna and the customers oak and new."""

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
from tests.component.edgewater_server.console.dashboards.test_job_download import read_panels, read_rows
from tests.component.edgewater_server.console.dashboards.test_routes import WORDS
from tests.component.edgewater_server.console.dashboards.test_sharing import NOON, get, share
from tests.support.data.registered_jobs import add_step, build_job

CARD = 2**53 + 1
ROWS = [
    ("oak-1", -1, 1.5, "early"),
    ("oak-1", 0, 2.5, "=1+1"),
    ("oak-rental", 1, None, "Ben"),
    ("elm-1", 2, 4.5, "Eve"),
    ("oak-unregistered", 3, 5.5, "Uma"),
    ("oak-1", 60, 6.5, "late"),
]
VIEWS = {
    "broken": "SELECT device, ts, (SELECT min(device) FROM sessions)::DOUBLE AS kwh FROM sessions",
    "spans": "SELECT device, ts, ended_at - ts AS took, ts::DATE AS day, kwh > 2 AS paid, [1] AS list FROM sessions",
}
TABLE = {"kind": "table", "stream": "sessions", "columns": ["kwh", "card", "ended_at"]}


@pytest.fixture(scope="module")
def page(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sessions")
    constants = {
        "card": CARD,
        "ended_at": NOON + timedelta(hours=2),
        "margin": 777,
        "level": None,
        "level__text": "low",
    }
    rows = [
        {"device": device, "ts": NOON + timedelta(minutes=minute), "kwh": kwh, "name": name, **constants}
        for device, minute, kwh, name in ROWS
    ]
    rows[1] |= {"level": 3.5, "level__text": None}
    registry = {"oak-1": {"site": "oak", "kwh.unit": "kWh"}, "oak-rental": {"site": "oak", "name": "Digger"}}
    with open_commits(directory / "lake", create=True) as lake:
        lake.write({"sessions": pa.Table.from_pylist(rows)})
        register_job(lake, add_step(build_job("billing", "view", **VIEWS), "sessions"))
        update_registry(lake, registry | {"elm-1": {"site": "elm"}}, NOON)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
        set_password(directory, "anna", WORDS)
        for customer in ("oak", "new"):
            set_password(directory, customer, WORDS, devices=f"site={customer}")
        app = ConsoleApp(StatusPoller(directory)).app
        app.access = Authenticator(ConsoleUsers(directory))
        with TestClient(app, base_url="http://127.0.0.1:8088") as client:
            yield client


def list_devices(panel):
    return [row["device"] for row in panel["rows"]]


def test_customer_gets_the_named_columns_of_their_own_rows_newest_first(page):
    shared = share(page, [TABLE, TABLE | {"name": "Ben", "devices": "oak-rental,elm-1"}])
    answer = get(page, "oak", "dashboard-data", id=shared, zone="Europe/Berlin")
    panel, named = answer.json()["panels"]

    assert [column["name"] for column in panel["columns"]] == ["ts", "kwh", "card", "ended_at"]
    assert list_devices(panel) == ["oak-rental", "oak-1"]
    assert panel["rows"][0]["cells"][1] == ""
    times = "2024-03-15 13:00:00.000000+01:00", "2024-03-15 15:00:00.000000+01:00"
    assert panel["rows"][1]["cells"] == [times[0], "2.5", str(CARD), times[1]]
    assert (panel["devices"]["oak-rental"]["label"], panel["devices"]["oak-1"]["units"][1]) == ("Digger", "kWh")
    assert list_devices(named) == ["oak-rental"]
    assert [word for word in ("sessions", "elm", "Ben", "margin") if word in answer.text] == []

    _, (panel,) = read_panels(page, "new", shared)
    assert panel["rows"] == []


def test_operator_gets_unregistered_devices_and_the_number_of_rows_left_out(page, monkeypatch):
    monkeypatch.setattr(table_panel, "ROWS_MAX", 2)
    _, (everything, matched) = read_panels(page, "anna", share(page, [TABLE, TABLE | {"devices": "oak-*"}]))
    assert (list_devices(everything), everything["more"]) == (["oak-unregistered", "elm-1"], 2)
    assert (list_devices(matched), matched["more"]) == (["oak-unregistered", "oak-rental"], 1)


def test_durations_dates_booleans_and_values_of_another_type_are_shown(page):
    panels = [TABLE | {"stream": "spans", "columns": ["took", "day", "paid"]}, TABLE | {"columns": ["level", "TS"]}]
    _, (spans, levels) = read_panels(page, "oak", share(page, panels))
    assert spans["rows"][1]["cells"][1:] == ["2 h", "2024-03-15", "true"]
    assert [row["cells"][1:] for row in levels["rows"]] == [["low"], ["3.5"]]


@pytest.mark.parametrize(
    ("change", "secret"),
    [
        ({"stream": "broken", "columns": ["kwh"]}, "elm-1"),
        ({"columns": ["margim"]}, "did you mean margin?"),
        ({"stream": "spans", "columns": ["list"]}, "numbers, texts or times"),
    ],
)
def test_error_is_concealed_from_a_customer(page, change, secret):
    shared = share(page, [TABLE | change])
    assert secret in read_panels(page, "anna", shared)[1][0]["error"]
    assert read_panels(page, "oak", shared)[1][0]["error"].startswith("the data cannot be read now")
    assert get(page, "oak", "download", dashboard=shared).json()["error"].startswith("the data cannot be read now")


def test_table_has_a_file_of_its_own_with_all_its_rows(page, monkeypatch):
    monkeypatch.setattr(table_panel, "ROWS_MAX", 1)
    value = {"kind": "value", "stream": "sessions", "reading": "kwh"}
    shared = share(page, [value, TABLE | {"columns": ["name", "card"]}])
    assert get(page, "oak", "dashboard-data", id=shared).json()["downloads"] == [[0], [1]]

    header, *rows = read_rows(get(page, "oak", "download", dashboard=shared, panel=1))
    assert header == ["ts", "device", "name", "card"]
    assert [row[1:] for row in rows] == [["oak-1", "'=1+1", str(CARD)], ["oak-rental", "Ben", str(CARD)]]
    assert read_rows(get(page, "oak", "download", dashboard=shared, panel=0))[0] == ["ts", "device", "kwh"]
    assert "nothing to download" in get(page, "new", "download", dashboard=shared, panel=1).json()["error"]

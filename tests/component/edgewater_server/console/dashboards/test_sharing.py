"""A shared dashboard and the download of readings, as two customers use them."""

import csv
import io
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from threading import Event
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest
from python_calamine import CalamineWorkbook
from starlette.testclient import TestClient

from edgewater.errors import RetryError
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.dashboards import fleet_summary, pacing, panels
from edgewater_server.console.devices import readings_download
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.sql import query_api
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from lake.devices.registry import update_registry
from tests.component.edgewater_server.console.dashboards.test_reading_kinds import START_S, by_device, make_rows, write
from tests.component.edgewater_server.console.dashboards.test_routes import WORDS, save, sign_in
from tests.support.cases import as_extended
from tests.support.wait import DEADLINE_S

NOON = datetime(2024, 3, 15, 12, tzinfo=UTC)
HOUR = {"from": NOON.timestamp(), "to": NOON.timestamp() + 3600}
OAKS = [f"oak-{number:02}" for number in range(15)]
PANELS = [
    {"kind": "sql", "sql": "SELECT 'elm'"},
    {"kind": "value", "reading": "level", "device": "elm-1", "title": "The tank of elm"},
    {"kind": "value", "reading": "level", "devices": "oak-01,elm-1"},
    {"kind": "value", "reading": "level"},
    {"kind": "alarms"},
]


def make_readings(device, name, points):
    """Return the rows for pairs of the seconds since NOON and a value."""
    return make_rows(device, name, [(NOON.timestamp() - START_S + at_s, value) for at_s, value in points])


def read_meter(at_s):
    """Return a meter's count at a time since NOON. It speeds up, so a shifted month has another use."""
    return (at_s // 1800 + 1000) ** 2


def write_customers(directory):
    counts = [(at_s, read_meter(at_s)) for at_s in range(-17 * 86_400, 19 * 86_400, 1800)]
    rows = [row for device in [*OAKS, "elm-1"] for row in make_readings(device, "level", [(0, 1.5)])]
    rows += make_readings("oak-00", "energy", counts) + make_readings("elm-1", "elm_energy", counts[:2])
    rows += make_readings("oak-old", "energy", [(-7200, 10), (-3600, 17)])
    rows += make_readings("oak-01", "mode", [(1, "=1+1"), (3600, "later")])
    rows += make_readings("oak-02", "mode", [(-60, "RUN"), (0, "FAULT"), (60, "RUN")])
    write(directory, rows)

    motors = pa.table({"ts": [NOON] * 2, "device": ["oak-01", "elm-1"], "rpm": [7, 8], "elm_torque": [None, 9]})
    alarms = [
        {"alarm": 1, "device": "elm-1", "reading": "level"},
        {"alarm": 2, "device": "", "site": "elm", "kind": "silence"},
        {"alarm": 3, "device": "oak-01", "kind": "asked", "text": "lower than elm"},
        {"alarm": 4, "device": "oak-02", "reading": "mode", "state": "ended", "until": NOON.replace(minute=1)},
    ]
    defaults = {"changed_at": NOON, "since": NOON, "state": "raised", "kind": "limit", "rule": "watch"}
    registry = {device: {"site": "oak"} for device in OAKS} | {
        "oak-03": {"site": "oak", "label.also": "elm"},
        "oak-old": {"site": "oak", "expected": "retired"},
        "elm-1": {"site": "elm", "name": "Brewery", "elm_energy.kind": "counter"},
    }
    with open_commits(directory) as commits:
        alarm_rows = pa.Table.from_pylist([defaults | alarm for alarm in alarms], SCHEMA)
        commits.write({"motors": motors, "presses": motors.slice(1), ALARMS: alarm_rows})
        update_registry(commits, registry, NOON)


@pytest.fixture(scope="module")
def page(tmp_path_factory):
    directory = tmp_path_factory.mktemp("customers")
    write_customers(directory / "lake")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
        patch.setattr(pacing, "PAUSE_MIN_S", 300)
        set_password(directory, "anna", WORDS)
        for customer in ("oak", "elm", "new"):
            set_password(directory, customer, WORDS, devices=f"site={customer}")

        app = ConsoleApp(StatusPoller(directory)).app
        app.access = Authenticator(ConsoleUsers(directory))
        with TestClient(app, base_url="http://127.0.0.1:8088") as client:
            yield client


def share(page, panels, **keys):
    sign_in(page, "anna")
    document = {"version": 1, "name": "Plant", "shared": True, "panels": panels, **keys}
    return save(page, document).raise_for_status().json()["id"]


def get(page, user, route, **params):
    sign_in(page, user)
    return page.get(f"/api/{route}", params=HOUR | params)


def test_shared_dashboard_names_no_other_customer_and_no_author(page):
    shared = share(page, PANELS, site="elm")
    for route in ("dashboards", "dashboard", "current-values", "dashboard-data"):
        get(page, "elm", route, id=shared).raise_for_status()
        answer = get(page, "oak", route, id=shared).raise_for_status()
        assert [word for word in ("elm", "Brewery", "anna") if word in answer.text] == []

    named, _, alarms = answer.json()["panels"]
    assert [*by_device(named["values"])] == [*by_device(alarms["alarms"])] == ["oak-01"]


def test_equal_requests_get_each_customers_own_devices_and_all_of_them_on_demand(page):
    shared = share(page, [{"kind": "value", "reading": "level"}])
    for user, devices in {"anna": ["elm-1", *OAKS], "elm": ["elm-1"], "oak": OAKS, "new": []}.items():
        (panel,) = get(page, user, "dashboard-data", id=shared, rows=200).json()["panels"]
        assert (sorted(by_device(panel["values"])), panel["more"]) == (devices, 0)

    assert get(page, "oak", "dashboard-data", id=shared).json()["panels"][0]["more"] == 3
    assert get(page, "oak", "dashboard-data", id=shared, rows=-1).status_code == 400


def test_foreign_device_is_neither_selected_nor_counted(page, monkeypatch):
    answer = get(page, "oak", "dashboard-data", id=share(page, PANELS), device="elm-1").json()
    assert (answer["label"], answer["panels"][1]["values"]) == ("elm-1", [])
    assert answer["note"].startswith("There is no device")
    assert get(page, "oak", "selection", devices="site=oak site=elm").json()["count"] == 16

    monkeypatch.setattr(fleet_summary, "NAMES_MAX", 1)
    assert get(page, "new", "current-values").json()["more"] == 0


def test_dashboard_that_is_not_shared_is_unknown_to_customers(page):
    private = share(page, PANELS[:1], version=5, shared=False)
    exported = get(page, "anna", "dashboard-export", id=private).json()
    assert "shared" not in exported
    assert private not in get(page, "oak", "dashboards").text
    assert get(page, "oak", "dashboard-data", id=private).status_code == 404


@pytest.mark.parametrize("zone", ["Europe/Berlin", *as_extended("Asia/Calcutta", "America/New_York")])
def test_month_of_energy_is_the_difference_of_the_meter_between_the_viewers_midnights(page, zone):
    days = [(3, day) for day in range(1, 32)] + [(4, 1)]
    midnights = [datetime(2024, *day, tzinfo=ZoneInfo(zone)).timestamp() for day in days]
    counts = [read_meter(at_s - NOON.timestamp()) for at_s in midnights]
    shared = share(page, [{"kind": "total", "reading": "energy"}, {"kind": "chart", "readings": ["energy"]}])

    month = {"from": midnights[0], "to": midnights[-1], "zone": zone}
    totals, chart = get(page, "oak", "dashboard-data", id=shared, **month).json()["panels"]
    uses = {item["device"]: item["use"]["total"] for item in totals["values"]}
    assert uses == {"oak-00": counts[-1] - counts[0], "oak-old": 7}
    bars = [(bar["from"], bar["use"]) for bar in by_device(chart["counters"])["oak-00"]["bars"]]
    assert bars == [(midnights[day], counts[day + 1] - counts[day]) for day in range(31)]


def test_state_that_raised_an_alarm_is_named_after_the_alarm_has_ended(page):
    shared = share(page, [{"kind": "state", "reading": "mode"}, {"kind": "chart", "readings": ["mode"]}])
    timeline, chart = get(page, "oak", "dashboard-data", id=shared).json()["panels"]
    for items in (timeline["values"], chart["states"]):
        assert {item["device"]: item["alarm_states"] for item in items} == {"oak-01": [], "oak-02": ["FAULT"]}


def test_many_timelines_get_longer_steps_and_keep_their_durations(page, monkeypatch):
    monkeypatch.setattr(panels, "TIMELINE_POINTS_MAX", 8)
    shared = share(page, [{"kind": "state", "reading": "mode"}])
    (panel,) = get(page, "oak", "dashboard-data", id=shared).json()["panels"]
    history = by_device(panel["values"])["oak-02"]["history"]
    assert (len(history["steps"]), dict(history["durations"])) == (4, {"RUN": 3540, "FAULT": 60})


def test_failure_of_the_lake_is_not_quoted_to_a_customer(page, monkeypatch):
    def fail(*_):
        raise RetryError("cannot read elm.parquet")

    monkeypatch.setattr(panels, "query_open_alarms", fail)
    shared = share(page, [{"kind": "alarms"}])
    errors = [get(page, user, "dashboard-data", id=shared).json()["panels"][0]["error"] for user in ("anna", "oak")]
    assert ["elm" in error for error in errors] == [True, False]


def test_download_has_the_customers_numbers_and_texts_in_the_period(page):
    rows = [*csv.DictReader(io.StringIO(get(page, "oak", "download", zone="Europe/Berlin").text.lstrip("\ufeff")))]
    assert sorted({row["device"] for row in rows}) == OAKS
    assert "13:00:00" in rows[0]["ts"]
    assert [(row["value"], row["text"]) for row in rows if row["device"] == "oak-01"] == [("1.5", ""), ("", "'=1+1")]

    answer = get(page, "oak", "download", format="xlsx", device="oak-01", zone="Etc/Unknown")
    cells = (
        CalamineWorkbook.from_filelike(io.BytesIO(answer.content))
        .get_sheet_by_index(0, load_merged_cells=False)
        .to_python()
    )
    assert [row[3:] for row in cells] == [["value", "text"], [1.5, ""], ["", "=1+1"]]
    assert "readings-2024-03-15.xlsx" in answer.headers["content-disposition"]


def test_download_of_a_stream_has_only_the_customers_rows_and_columns(page):
    lines = get(page, "oak", "download", stream="motors").text.splitlines()
    assert [row[1:] for row in csv.reader(lines)] == [["device", "rpm"], ["oak-01", "7"]]


@pytest.mark.parametrize(("key", "value"), [("device", "elm-1"), ("stream", "presses"), ("stream", ALARMS)])
def test_download_refuses_what_is_foreign_like_what_is_unknown(page, key, value):
    foreign, unknown = (get(page, "oak", "download", **{key: name}) for name in (value, "o'ther"))
    assert (foreign.status_code, foreign.text) == (400, unknown.text)


def test_download_that_is_too_large_advises_a_shorter_period(page, monkeypatch):
    monkeypatch.setattr(query_api, "CSV_ROWS_MAX", 2)
    assert get(page, "oak", "download").json()["error"].endswith("choose a shorter period or fewer devices")


def test_user_has_one_download_at_a_time(page, monkeypatch):
    started, release = Event(), Event()

    def write_slowly(*_):
        started.set()
        assert release.wait(DEADLINE_S)
        return io.BytesIO(), ""

    monkeypatch.setattr(readings_download, "query_to_excel", write_slowly)
    with ThreadPoolExecutor() as pool:
        pool.submit(get, page, "oak", "download", format="xlsx")
        assert started.wait(DEADLINE_S)
        second, other = (get(page, user, "download") for user in ("oak", "elm"))
        release.set()
    assert (second.status_code, other.status_code) == (503, 200)
    assert second.json()["error"].startswith("your previous download is still being written")
    assert get(page, "oak", "download").status_code == 200

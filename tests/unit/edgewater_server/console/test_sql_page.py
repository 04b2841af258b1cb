"""The routes of the SQL page: the list of tables, the configured time zone, and the Excel download."""

import io
from concurrent.futures import ThreadPoolExecutor, as_completed
from datetime import UTC, datetime
from threading import Event
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest
from python_calamine import CalamineWorkbook
from starlette.testclient import TestClient

import lake
from edgewater import Job
from edgewater_server.console.access.auth import get_required_role
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.sql import excel_download, query_api
from lake.commits import open_commits
from lake.output import excel_output
from lake.snapshot import unwrap_snapshot
from stream_jobs.engine.registration import register_job
from tests.support.data.lake_rows import readings
from tests.support.wait import DEADLINE_S, until

LARGE = {"sql": "FROM range(100001)"}
LATE = "SELECT ts, ts::DATE AS day, '=1+1' AS note FROM (SELECT TIMESTAMPTZ '2026-03-01 20:10:00Z' AS ts)"


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    path = tmp_path_factory.mktemp("stack")
    with lake.open(path / "lake", create=True) as here:
        here.commit({"readings": readings(4), "tariffs": pa.table({"day": [datetime.now(UTC)], "price": [0.3]})})
    job = Job("plant")
    job.sql("doubled", "SELECT ts, 2 * value AS twice FROM readings")
    with open_commits(path / "lake") as commits:
        register_job(commits, job)
    return path


def connect(directory, timezone=None):
    return TestClient(ConsoleApp(StatusPoller(directory), timezone).app, base_url="http://127.0.0.1")


def test_tables_of_users_come_first_with_their_columns_and_internal_ones_last(directory):
    tables = connect(directory).get("/api/tables").json()["tables"]
    columns = {table["name"]: table["columns"] for table in tables}
    assert [*columns.items()][:2] == [("doubled", ["ts", "twice"]), ("tariffs", ["day", "price"])]
    assert [*columns][2:6] == ["readings", "readings_text", "readings_all", "wide"]
    assert {"a", "b"} < set(columns["wide"])
    assert "site" in columns["devices"]
    is_internal = [table["is_internal"] for table in tables]
    assert is_internal == sorted(is_internal)
    assert is_internal[-1]


@pytest.mark.parametrize(
    ("timezone", "shown"),
    [(None, "2026-03-01 20:10:00.000000Z"), ("Asia/Kolkata", "2026-03-02 01:40:00.000000+05:30")],
)
def test_result_and_downloads_have_the_times_and_days_of_the_configured_zone(directory, timezone, shown):
    page, local = connect(directory, timezone), datetime.fromisoformat(shown).replace(tzinfo=None)
    assert page.post("/api/ask", json={"sql": LATE}).json()["rows"] == [[shown, shown[:10], "=1+1"]]
    assert f'"{shown}","{shown[:10]}"' in page.post("/api/csv", json={"sql": LATE}).text
    book = CalamineWorkbook.from_filelike(io.BytesIO(page.post("/api/xlsx", json={"sql": LATE}).content))
    assert book.get_sheet_by_index(0, load_merged_cells=False).to_python() == [
        ["ts", "day", "note"],
        [local, local.date(), "=1+1"],
    ]


@pytest.mark.parametrize(
    ("configured", "browser"),
    [(None, "America/Chicago"), (None, "America/Santiago"), ("Asia/Kolkata", "Europe/Vienna")],
)
@pytest.mark.parametrize(
    ("column_type", "texts"),
    [
        ("DATE", ["2026-03-08", "2026-03-09", "2026-09-06", "2026-12-01"]),  # Santiago skips 6 September's midnight.
        ("TIMESTAMP", ["2026-03-08 01:30", "2026-03-08 03:30", "2026-11-01 01:30"]),
        ("TIMESTAMPTZ", ["2026-03-08 01:30:00Z", "2026-12-01 00:00:00+01:00"]),
    ],
)
def test_charts_draw_dates_and_zoneless_times_in_the_zone_of_the_page(
    directory, configured, browser, column_type, texts
):
    sql = " UNION ALL ".join(f"SELECT '{text}'::{column_type} AS ts, 1 AS total" for text in texts)
    times = map(datetime.fromisoformat, texts)
    expected = [[at.replace(tzinfo=at.tzinfo or ZoneInfo(configured or browser)).timestamp(), 1] for at in times]

    page = connect(directory, configured)
    result = page.post("/api/ask", params={"zone": browser}, json={"sql": sql}).json()
    dashboard = {"version": 1, "name": "Days", "panels": [{"kind": "sql", "sql": sql, "show": "chart"}]}
    preview = page.post("/api/dashboard-preview", params={"zone": browser}, json={"dashboard": dashboard}).json()
    for answer in (result, *preview["panels"]):
        assert answer["chart"]["plots"][0]["lines"][0]["points"] == expected


def test_viewer_may_download_a_workbook():
    assert get_required_role("POST", "/api/xlsx") == "look"


def test_workbook_of_too_many_cells_is_refused_and_the_next_one_is_written(directory, monkeypatch):
    monkeypatch.setattr(excel_download, "CELLS_MAX", 6)
    page = connect(directory)
    refused = page.post("/api/xlsx", json={"sql": "SELECT ts, value FROM readings"})
    assert (refused.status_code, "--output FILE.xlsx" in refused.json()["error"]) == (400, True)
    assert page.post("/api/xlsx", json={"sql": "SELECT ts, value FROM readings LIMIT 3"}).status_code == 200


def test_writing_a_large_workbook_blocks_no_small_workbook_and_no_query(directory, monkeypatch):
    page, statuses = connect(directory), []

    def ask_meanwhile(_book, names, _batches):
        if names == ["range"]:
            snapshot = unwrap_snapshot(lake.open(directory / "lake").snapshot())
            with query_api.stream_query(snapshot, "SELECT 1"):  # Takes the other slot.
                paths = ("/api/xlsx", "/api/ask")
                statuses.extend(page.post(path, json={"sql": "SELECT 1"}).status_code for path in paths)

    monkeypatch.setattr(excel_output, "_write_sheet", ask_meanwhile)
    page.post("/api/xlsx", json=LARGE)
    assert statuses == [200, 200]


def test_large_workbooks_take_turns_and_one_too_many_is_refused(directory, monkeypatch):
    page, release, turn_states = connect(directory), Event(), []

    def write_slowly(*_):
        turn_states.append(release.is_set())
        assert release.wait(DEADLINE_S)

    monkeypatch.setattr(excel_output, "_write_sheet", write_slowly)
    with ThreadPoolExecutor(excel_download.LARGE_PENDING_MAX + 1) as pool:
        requests = [
            pool.submit(page.post, "/api/xlsx", json=LARGE) for _ in range(excel_download.LARGE_PENDING_MAX + 1)
        ]
        refused = next(as_completed(requests)).result()
        until(lambda: turn_states, what="the first workbook")
        release.set()

    assert "download CSV" in refused.json()["error"]
    assert sorted(request.result().status_code for request in requests) == [200, 200, 200, 200, 503]
    assert turn_states == [False, True, True, True]

"""The routes of dashboards, as an editor and a viewer use them."""

import json
from collections.abc import Iterator
from pathlib import Path
from threading import Event
from typing import Any

import pyarrow as pa
import pytest
from starlette.testclient import TestClient

import lake
from edgewater_server.console.access.auth import Authenticator, get_required_role
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.dashboards import pacing, panels, store
from edgewater_server.console.dashboards.document import VERSION
from edgewater_server.console.dashboards.routes import list_dashboard_routes
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.tables.aggregate import partials_from
from tests.support.data.lake_rows import START_US, readings
from tests.support.wait import DEADLINE_S, until

WORDS = "plum kettle north"
RANGE = {"from": START_US / 1e6, "to": START_US / 1e6 + 86_400}
DOCUMENT = {
    "version": 1,
    "name": "Kühlhaus 2",
    "device": "pi4",
    "panels": [
        {"kind": "sql", "sql": "SELECT count(*), current_setting('TimeZone') FROM readings"},
        {"kind": "chart", "readings": ["a"]},
        {"kind": "value", "reading": "a"},
    ],
}


@pytest.fixture
def page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    """Provide a client of a console with an empty lake. The editor anna is signed in, and guest is a viewer."""
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    set_password(tmp_path, "anna", WORDS)
    set_password(tmp_path, "guest", WORDS, "look")
    lake.open(tmp_path / "lake", create=True).close()
    app = ConsoleApp(StatusPoller(tmp_path), "Asia/Kolkata").app
    app.access = Authenticator(ConsoleUsers(tmp_path))
    with TestClient(app, base_url="http://127.0.0.1:8088") as client:
        sign_in(client, "anna")
        yield client


def sign_in(page: TestClient, name: str) -> None:
    page.post("/api/session", json={"name": name, "password": WORDS}).raise_for_status()


def save(page: TestClient, document: Any, **body: Any) -> Any:
    return page.post("/api/do/save-dashboard", json={"dashboard": document, **body})


def write_readings(directory: Path, count: int, seq: int) -> None:
    rows = readings(count, seq=seq, names=["a"])
    with lake.open(directory / "lake") as opened:
        opened.commit({"readings": rows, "readings_1m": partials_from(rows)})


def get_figures(page: TestClient, dashboard_id: str) -> tuple[int, int, float]:
    """Return the rows that SQL counts, the rows in the chart, and the current value."""
    sql, chart, value = page.get("/api/dashboard-data", params={"id": dashboard_id, **RANGE}).json()["panels"]
    assert sql["rows"][0][1] == "Asia/Kolkata"
    return int(sql["rows"][0][0]), sum(chart["lines"][0]["count"]), value["values"][0]["value"]


def test_editor_saves_renames_exports_imports_and_deletes_and_a_viewer_only_looks(page: TestClient, tmp_path) -> None:
    assert page.get("/api/dashboards").json() == {"dashboards": []}
    first = {key: value for key, value in save(page, DOCUMENT).json().items() if key in ("id", "revision")}
    write_readings(tmp_path, 10, 1)
    exported = page.get("/api/dashboard-export", params={"id": first["id"]})
    assert exported.headers["content-disposition"] == 'attachment; filename="k-hlhaus-2.json"'
    assert save(page, {**DOCUMENT, "name": "attic"}, **first).json()["revision"] == 2
    for stale in (save(page, DOCUMENT, **first), page.post("/api/do/delete-dashboard", json=first)):
        assert (stale.status_code, stale.json()["error"][:14]) == (409, "anna has saved")
    imported = save(page, exported.json()).json()
    assert imported["dashboard"] == exported.json()

    sign_in(page, "guest")
    current = {"id": first["id"], "revision": 2}
    for path in ("do/save-dashboard", "do/delete-dashboard", "dashboard-preview"):
        assert page.post(f"/api/{path}", json={"dashboard": DOCUMENT, **current}).status_code == 403
    listed = page.get("/api/dashboards").json()["dashboards"]
    assert [(row["name"], row["revision"], row["panels"]) for row in listed] == [("attic", 2, 3), ("Kühlhaus 2", 1, 3)]
    assert get_figures(page, first["id"]) == (10, 10, 9.0)

    sign_in(page, "anna")
    assert page.post("/api/do/delete-dashboard", json=current).json() == {}
    for path in ("dashboard", "dashboard-data", "dashboard-export"):
        assert page.get(f"/api/{path}", params={"id": first["id"]}).status_code == 404
    assert save(page, DOCUMENT, **current).status_code == 404
    assert page.get("/api/dashboard", params={"id": imported["id"]}).json() == imported


def test_every_route_needs_a_user_and_every_post_an_editor(tmp_path: Path) -> None:
    for method, path, _ in list_dashboard_routes(StatusPoller(tmp_path), lambda: lake.open(tmp_path).snapshot()):
        assert get_required_role(method, path) == ("change" if method == "POST" else "look")


def test_panels_read_one_snapshot_while_rows_arrive_and_the_next_refresh_has_them(page, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(pacing, "PAUSE_MAX_S", 0.0)
    write_readings(tmp_path, 10, 1)
    dashboard_id, query_lines = save(page, DOCUMENT).json()["id"], panels.query_lines

    def write_and_query(*arguments, **options):
        monkeypatch.setattr(panels, "query_lines", query_lines)
        write_readings(tmp_path, 20, 2)
        return query_lines(*arguments, **options)

    monkeypatch.setattr(panels, "query_lines", write_and_query)
    assert get_figures(page, dashboard_id) == (10, 10, 9.0)
    assert get_figures(page, dashboard_id) == (30, 30, 19.0)


def test_shared_answer_is_not_used_for_another_revision_or_selection(page: TestClient, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(pacing, "PAUSE_MIN_S", pacing.PAUSE_MAX_S)
    dashboard_id = save(page, DOCUMENT).json()["id"]

    def get_data(**params: str) -> Any:
        return page.get("/api/dashboard-data", params={"id": dashboard_id, **params}).json()

    first = get_data()
    assert (first["device"], [panel.get("error") for panel in first["panels"]]) == ("pi4", [None] * 3)
    assert get_data() == first
    assert get_data(device="")["device"] == ""
    save(page, {**DOCUMENT, "panels": []}, id=dashboard_id, revision=1)
    assert (get_data()["revision"], get_data()["panels"]) == (2, [])
    preview = page.post("/api/dashboard-preview?site=north", json={"dashboard": DOCUMENT}).json()
    assert (preview["device"], preview["site"], len(preview["panels"])) == ("", "north", 3)


def test_dashboard_of_a_newer_release_can_be_exported_and_deleted_but_not_overwritten(page, tmp_path) -> None:
    newer = {"version": VERSION + 1, "name": "Later", "pages": []}
    row = {"id": "a", "revision": 1, "changed_at": "2026-01-01T00:00:00+00:00", "changed_by": "ben", "name": "Later"}
    rows = pa.Table.from_pylist([{**row, "document": json.dumps(newer)}], store.SCHEMA)
    with lake.open(tmp_path / "lake") as opened:
        opened.commit({store.DASHBOARDS: rows.append_column("folder", [["x"]])})
    (listed,) = page.get("/api/dashboards").json()["dashboards"]
    refused = page.get("/api/dashboard-data?id=a"), save(page, DOCUMENT, id="a", revision=1), save(page, newer)
    assert "upgrade Edgewater" in listed["error"]
    assert [(answer.status_code, answer.json()["error"]) for answer in refused] == [(400, listed["error"])] * 3
    assert page.get("/api/dashboard-export?id=a").json() == newer
    page.post("/api/do/delete-dashboard", json={"id": "a", "revision": 1}).raise_for_status()
    assert page.get("/api/dashboards").json() == {"dashboards": []}


def test_malformed_requests_are_rejected_and_store_nothing(page: TestClient) -> None:
    for body in (
        b"",
        b"[]",
        b"{}",
        b'{"dashboard": 1}',
        b" " * 1_000_001 + json.dumps({"dashboard": DOCUMENT}).encode(),
    ):
        assert page.post("/api/do/save-dashboard", content=body).status_code == 400
    assert save(page, DOCUMENT, id="a").status_code == save(page, DOCUMENT, revision=1).status_code == 400
    for body in ({"new_id": "../a"}, {"new_id": "a" * 12 + "\n"}, {"new_id": "a" * 12, "id": "a", "revision": 1}):
        assert save(page, DOCUMENT, **body).status_code == 400
    assert page.get("/api/dashboards").json() == {"dashboards": []}


def test_request_for_some_panels_gets_only_their_groups_and_marks_a_slow_one(page, tmp_path, monkeypatch) -> None:
    write_readings(tmp_path, 10, 1)
    release, query_lines = Event(), panels.query_lines

    def wait_and_query(*arguments, **options):
        assert release.wait(DEADLINE_S)
        return query_lines(*arguments, **options)

    monkeypatch.setattr(panels, "query_lines", wait_and_query)
    params = {"id": save(page, DOCUMENT).json()["id"], **RANGE}

    def get_panels(wanted: str) -> Any:
        return page.get("/api/dashboard-data", params={**params, "panels": wanted}).json()["panels"]

    until(lambda: "values" in get_panels("all")[2], what="the value")
    assert get_panels("1,7") == [None, {"pending": True}, None]
    release.set()
    until(lambda: "lines" in get_panels("1")[1], what="the chart")
    assert page.get("/api/dashboard-data", params={**params, "panels": "x"}).status_code == 400

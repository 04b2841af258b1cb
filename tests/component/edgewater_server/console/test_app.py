"""The console's routes, without a server: access checks, the data of each page, and the limits of queries."""

import io
import shutil
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from threading import Event
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv
import pytest
from starlette.testclient import TestClient

import lake
from edgewater.errors import StopError
from edgewater.status.ingest import BridgeStatus, DevicesStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.device_data import device_list
from edgewater_server.console.monitoring.overview import list_problems
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.pages import PAGES
from edgewater_server.console.sql import query_api
from lake.tables.aggregate import partials_from
from tests.support.cases import as_extended
from tests.support.data.lake_rows import START_US, readings, receive_on_time
from tests.support.data.landed_lake import landed_lake
from tests.support.wait import DEADLINE_S

START_S = START_US // 1_000_000
DAY_S = 86_400
REMOVED_FROM = datetime.fromtimestamp((START_S + DAY_S) // 60 * 60, UTC)
STEPS = """
    SELECT name, floor(epoch(ts) / {step})::BIGINT * {step} AS at, count(*) AS count,
        sum(value) AS sum, min(value) AS min, max(value) AS max
    FROM readings WHERE device = 'cellar' AND epoch(ts) >= ? AND epoch(ts) < ? GROUP BY ALL ORDER BY ALL
"""
FORMULA = '=cmd|"/c calc"!A0'


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide a lake with 1,000 rows of two devices."""
    directory = tmp_path_factory.mktemp("made") / "lake"
    with lake.open(directory, create=True) as here:
        for device in ("cellar", FORMULA):
            rows = receive_on_time(readings(500, device=device))
            here.commit({"readings": rows, "readings_1m": partials_from(rows)})
    return directory


@pytest.fixture
def directory(tmp_path: Path, made: Path) -> Path:
    """Provide that lake, and a bridge that reports one of its devices and a silent one."""
    shutil.copytree(made, tmp_path / "lake")
    now_s = time.time()
    devices: list[dict[str, Any]] = [
        {"device": "cellar", "seen_at": now_s - 3, "rows": 500},
        {"device": "<b>attic", "seen_at": now_s - 400, "rows": 8, "silent": True, "usual_s": 10.0},
    ]
    StatusFile(tmp_path / "run", "bridge-devices").write(DevicesStatus(known=2, silent=1, devices=devices))
    StatusFile(tmp_path / "run", "bridge").write(BridgeStatus(durable_rows=500, ready=True, state="running"))
    return tmp_path


@pytest.fixture
def page(directory: Path) -> Iterator[TestClient]:
    """Provide an HTTP client for the console."""
    with TestClient(ConsoleApp(StatusPoller(directory)).app, base_url="http://127.0.0.1:8088") as client:
        yield client


def post_query(page: TestClient, sql: str, what: str = "ask") -> Any:
    """Post a query and return the response."""
    return page.post(f"/api/{what}", json={"sql": sql})


def test_foreign_host_names_and_cross_site_requests_are_rejected_except_links(page: TestClient) -> None:
    assert page.get("/").status_code == 200
    assert page.get("/", headers={"host": "localhost:9000"}).status_code == 200
    for host in ("rebound.example:8088", "127.0.0.1.rebound.example", "", "[", "192.0.2.1:8088"):
        answer = page.get("/api/devices", headers={"host": host})
        assert answer.status_code == 403, host
        assert "http://127.0.0.1" in answer.text
    foreign = {"sec-fetch-site": "cross-site", "origin": "http://other.example"}
    assert page.get("/", headers=foreign).status_code == 200
    for headers in (foreign, {"sec-fetch-site": "same-site"}, {"origin": "http://127.0.0.1:9999"}):
        assert page.get("/api/devices", headers=headers).status_code == 403
        assert page.post("/api/ask", json={"sql": "FROM readings"}, headers=headers).status_code == 403


def test_every_response_has_the_security_headers(page: TestClient) -> None:
    for answer in (page.get("/"), page.get("/nix"), page.get("/", headers={"host": "x"}), page.get("/api/series")):
        policy = answer.headers["content-security-policy"]
        assert "default-src 'none'" in policy
        assert "unsafe" not in policy
        assert answer.headers["x-content-type-options"] == "nosniff"
    for name in PAGES:
        text = page.get(f"/{name}.html").raise_for_status().text
        assert "<style" not in text
        assert text.count("<script") == text.count('<script src="')


def test_routes_reject_the_wrong_http_method(page: TestClient) -> None:
    assert page.get("/api/ask", params={"sql": "FROM readings"}).status_code == 405
    assert page.post("/api/devices").status_code == 405


def test_overview_lists_the_same_problems_as_status(page: TestClient, directory: Path) -> None:
    found = page.get("/api/overview").json()
    silent = next(one for one in found["needs"] if one["device"])
    assert (silent["device"], silent["title"], silent["level"]) == ("<b>attic", "device <b>attic is silent", "warn")
    assert silent["since"] == pytest.approx(time.time() - 400, abs=60)
    assert found["devices"]["silent"] == 1
    assert [one["name"] for one in found["parts"]] == ["bridge"]


def test_problems_from_before_and_after_the_first_poll_have_their_start_times(directory: Path) -> None:
    watch = StatusPoller(directory)
    watch.poll()
    StatusFile(directory / "run", "bridge").write(BridgeStatus(durable_rows=500, ready=False, mqtt="away", log="here"))
    watch.poll()
    found = {one["title"]: one["since"] for one in watch.get_overview()["needs"]}
    assert found["device <b>attic is silent"] == pytest.approx(time.time() - 400, abs=60)
    assert abs(found["bridge does not work"] - time.time()) < 60


def test_overview_without_a_stack_suggests_up(tmp_path: Path) -> None:
    watch = StatusPoller(tmp_path)
    assert "edgewater up --dir" in watch.get_overview()["nothing"]
    with TestClient(ConsoleApp(watch).app, base_url="http://127.0.0.1") as page:
        assert "there is no lake" in post_query(page, "FROM readings").json()["error"]


def test_problems_list_a_stopped_service_before_a_silent_device() -> None:
    common = {"part": "", "kind": "", "device": "", "since": None}
    document: dict[str, Any] = {
        "workers": [],
        "problem_details": [
            common | {"text": "device a is silent: it was last seen 60 s ago", "mild": True},
            common | {"text": "worker is down: process 7 is gone", "mild": False},
        ],
    }
    assert [(one["level"], one["title"]) for one in list_problems(document)] == [
        ("bad", "worker is down"), ("warn", "device a is silent"),
    ]  # fmt: skip


def test_device_search_filters_by_name_reading_and_state(page: TestClient) -> None:
    found = page.get("/api/devices").json()
    assert found["states"] == {"": 3, "trouble": 1, "silent": 1}
    assert found["devices"][0]["device"] == "<b>attic"
    assert [one["device"] for one in page.get("/api/devices?q=CELL").json()["devices"]] == ["cellar"]
    assert page.get("/api/devices?q=a&state=silent").json()["count"] == 1
    few = page.get("/api/devices?rows=1").json()
    assert (len(few["devices"]), few["count"]) == (1, 3)
    assert page.get("/api/devices?rows=x").json() == {"error": "rows='x' is not a number"}


def test_expired_device_list_is_served_while_it_is_rebuilt(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the first request waits, or one after a long pause. If a rebuild fails, the next request gets the error."""
    began, go_on, names = Event(), Event(), iter(["first", "second"])

    def made(_: Path, **_options: object) -> tuple[list[dict[str, Any]], None]:
        name = next(names, None)
        if name is None:
            raise StopError("no stack")
        if name == "second":
            began.set()
            assert go_on.wait(DEADLINE_S)
        return [{"device": name, "readings": ["Heat"], "silent": False, "trouble": ""}], None

    monkeypatch.setattr(device_list, "device_list", made)
    monkeypatch.setattr(device_list, "CACHE_TTL_S", -1000.0)
    devices = device_list.DeviceListCache(directory)
    monkeypatch.setattr(device_list, "STALE_MAX_S", 2000.0)
    assert devices.get_device("first")
    assert devices.search("heat", "", 9)["count"] == 1
    assert began.wait(DEADLINE_S)
    assert devices.get_device("first")
    go_on.set()
    monkeypatch.setattr(device_list, "STALE_MAX_S", 0.0)
    with pytest.raises(StopError, match="no stack"):
        devices.list_devices()


def test_expired_device_list_is_not_served_if_it_is_quick_to_rebuild(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    device = {"device": "fridge", "readings": [], "silent": False, "trouble": "open alarm: warm"}
    monkeypatch.setattr(device_list, "device_list", lambda *_, **_options: ([device.copy()], None))
    monkeypatch.setattr(device_list, "CACHE_TTL_MAX_S", 0.0)
    monkeypatch.setattr(device_list, "REBUILD_WAIT_S", DEADLINE_S)
    devices = device_list.DeviceListCache(directory)
    assert devices.search("", "trouble", 9)["count"] == 1

    device["trouble"] = ""
    assert devices.search("", "trouble", 9)["count"] == 0


def test_device_returns_its_latest_values_or_404(page: TestClient) -> None:
    found = page.get("/api/device", params={"id": "cellar"}).json()
    assert [(one["name"], one["value"]) for one in found["values"]] == [("a", 498.0), ("b", 499.0)]
    assert page.get("/api/device", params={"id": "nix"}).status_code == 404


def test_values_returns_the_latest_numbers_of_the_listed_devices(page: TestClient) -> None:
    found = page.get("/api/values").json()
    assert found == {"cellar": {"a": 498.0, "b": 499.0}, FORMULA: {"a": 498.0, "b": 499.0}}
    assert list(page.get("/api/values?q=cell").json()) == ["cellar"]
    assert page.get("/api/values?state=silent").json() == {}


@pytest.mark.parametrize(
    ("points", "step"), [(1, 900), (50, 15), (800, 1), *as_extended((3, 300), (7, 120), (100, 10))]
)
def test_series_totals_are_equal_at_every_zoom_level(page: TestClient, points: int, step: int) -> None:
    answer = page.get(
        "/api/series", params={"device": "cellar", "from": START_S, "to": START_S + 600, "points": points}
    )
    found = answer.json()
    one = next(each for each in found["readings"] if each["name"] == "a")
    assert (sum(one["count"]), sum(one["sum"]), min(one["min"]), max(one["max"])) == (250, 62250.0, 0.0, 498.0)
    assert found["step"] == step
    assert all(at % step == 0 for at in one["at"])


def buckets_match_rows(page: TestClient, here: lake.Lake) -> bool:
    """Compare hourly buckets with the raw rows, for ranges with and without partial hours."""
    for start, end in ((0, 2 * DAY_S), (1234, 2 * DAY_S - 7200), (-840, 3 * 3600 - 840), (100, 2700), (70_000, 90_000)):
        between = [(START_S + at) // 60 * 60 for at in (start, end)]
        asked: dict[str, str | int] = {
            "device": "cellar",
            "from": between[0],
            "to": between[1],
            "points": 1 + (end - start) // 7200,
        }
        found = page.get("/api/series", params=asked).json()
        assert found["step"] >= 3600
        wanted = here.query(STEPS.format(step=found["step"]), between).arrow().to_pydict()
        steps: dict[str, list[Any]] = {key: [] for key in wanted}
        for one in found["readings"]:
            for key in steps:
                steps[key] += [one["name"]] * len(one["at"]) if key == "name" else one[key]
        assert steps == wanted
    return True


def test_long_buckets_match_the_rows_after_late_rows_maintenance_and_deletion(
    directory: Path, page: TestClient
) -> None:
    with lake.open(directory / "lake") as here:
        assert buckets_match_rows(page, here)
        for seq, late_s in enumerate((0, -DAY_S, 600, 2 * DAY_S - 3600, -1800, 3600), start=2):
            rows = readings(200, seq=seq, device="cellar", step_us=1_700_000_000 // seq)
            late = pc.add(rows["ts"], pa.scalar(late_s * 1_000_000, pa.duration("us")))
            rows = rows.set_column(0, "ts", late)
            here.commit({"readings": rows, "readings_1m": partials_from(rows)})
            assert seq % 3 or buckets_match_rows(page, here)
        assert "readings_1m" in " ".join(here.maintain())
        assert buckets_match_rows(page, here)
        with here.transaction() as change:
            for table, column in (("readings", "ts"), ("readings_1m", "minute")):
                change.delete(table, f"name = 'b' OR {column} >= ?", [REMOVED_FROM])
        assert buckets_match_rows(page, here)


def test_series_falls_back_to_minutes_if_raw_rows_were_deleted(directory: Path, page: TestClient) -> None:
    with lake.open(directory) as here, here.transaction() as change:
        change.delete("readings", where="value < 100")
        change.delete("readings_1m", where="false")  # The minutes stay, as they do after retention.
    found = page.get("/api/series", params={"device": "cellar", "from": START_S, "to": START_S + 600}).json()
    assert found["step"] == 60
    assert sum(found["readings"][0]["count"]) == 250


@pytest.mark.parametrize(
    "times", [{"from": "5", "to": "4"}, {"from": "nan", "to": "4"}, *as_extended({}, {"from": "0", "to": "1e14"})]
)
def test_series_rejects_an_invalid_time_range(page: TestClient, times: dict[str, str]) -> None:
    answer = page.get("/api/series", params={"device": "cellar", **times})
    assert answer.status_code == 400
    assert answer.json()["error"]


def test_query_returns_the_first_rows_as_strings_and_counts_all(page: TestClient) -> None:
    found = post_query(page, "SELECT value, value, device FROM readings WHERE device = 'cellar' ORDER BY ts").json()
    assert [column["name"] for column in found["columns"]][2] == "device"
    assert (len(found["rows"]), found["count"], found["more"]) == (100, 500, False)
    assert found["rows"][7] == ["7", "7", "cellar"]


def test_query_with_time_and_numbers_returns_a_chart_in_time_order(page: TestClient) -> None:
    sql = "SELECT ts, seq, name, value, -value AS other FROM readings WHERE device = 'cellar' ORDER BY ts DESC"
    chart = post_query(page, sql).json()["chart"]
    assert [(plot["name"], [line["name"] for line in plot["lines"]]) for plot in chart["plots"]] == [
        ("value", ["b", "a"]),
        ("other", ["b", "a"]),
    ]
    assert chart["plots"][0]["lines"][1]["points"][:2] == [[START_S, 0.0], [START_S + 2, 2.0]]
    assert (chart["rows"], chart["left_out"]) == (500, 0)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT value FROM readings",
        "SELECT ts, value FROM readings LIMIT 1",
        "SELECT ts, 'nan'::DOUBLE AS value FROM readings",
        *as_extended(
            "SELECT ts, device FROM readings",
            "SELECT 'infinity'::TIMESTAMP AS ts, value FROM readings",
            "SELECT DATE '2024-01-01' AS day, 1 AS one WHERE false",
        ),
    ],
)
def test_query_without_a_time_series_returns_no_chart(page: TestClient, sql: str) -> None:
    assert post_query(page, sql).json()["chart"]["plots"] == []


def test_query_chart_draws_twelve_lines_and_counts_the_rest(page: TestClient) -> None:
    sql = "SELECT ts, (value % 20)::VARCHAR AS kind, value FROM readings WHERE device = 'cellar'"
    chart = post_query(page, sql).json()["chart"]
    assert (len(chart["plots"][0]["lines"]), chart["left_out"]) == (12, 8)


@pytest.mark.parametrize(
    ("sql", "words"),
    [
        ("SELECT valeu FROM readings", "value"),
        ("DROP TABLE readings", "one SELECT"),
        ("FROM read_csv('/etc/hosts')", "reads the lake's tables and nothing else"),
        ("", "one SELECT"),
    ],
)
def test_invalid_query_returns_the_command_line_error_message(page: TestClient, sql: str, words: str) -> None:
    answer = post_query(page, sql)
    assert answer.status_code == 400
    assert words in answer.json()["error"]


def test_slow_query_times_out_with_a_message(page: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(query_api, "TIMEOUT_S", 0.3)
    answer = post_query(
        page, "SELECT sum(a.value * b.value * c.value) FROM readings a, readings b, readings c, readings d"
    )
    assert answer.status_code == 400
    assert "0.3 s" in answer.json()["error"]


def test_csv_has_all_rows_escapes_formulas_and_is_rejected_if_too_long(
    page: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer = post_query(page, "SELECT device, value FROM readings ORDER BY device", "csv")
    rows = pyarrow.csv.read_csv(io.BytesIO(answer.content))
    assert rows.num_rows == 1000
    assert rows["device"][0].as_py() == f"'{FORMULA}"
    monkeypatch.setattr(query_api, "CSV_ROWS_MAX", 999)
    assert "edgewater query --output" in post_query(page, "FROM readings", "csv").json()["error"]


@pytest.mark.parametrize("body", [b"", b"{}", b"[]", b'{"sql": 5}', b"sql=FROM+readings", b"[" * 100_000])
def test_query_rejects_a_malformed_or_oversized_body(page: TestClient, body: bytes) -> None:
    answer = page.post("/api/ask", content=body)
    assert answer.status_code == 400
    assert "send the query as JSON" in answer.json()["error"]
    assert "exceeds its limit" in page.post("/api/ask", content=b"x" * 1_100_000).json()["error"]


def test_jobs_groups_dead_letters_by_source_and_reason_newest_first(tmp_path: Path) -> None:
    landed_lake(tmp_path / "lake")
    with TestClient(ConsoleApp(StatusPoller(tmp_path)).app, base_url="http://127.0.0.1") as page:
        found = page.get("/api/jobs").json()["letters"]
        assert found["count"] == 4
        assert [(source["job"], source["count"]) for source in found["sources"]] == [(None, 3), ("alerts", 1)]
        groups = [group for source in found["sources"] for group in source["groups"]]
        assert [group["count"] for group in groups] == [1, 1, 1, 1]
        assert groups[0]["newest"] == "pi6/3/1"
        assert all("\n" not in group["reason"] for group in groups)
        shown = page.get("/api/letter", params={"id": "edgewater.batches/0/7#2"}).json()["text"]
        assert "received  2026-09-21 14:13:21Z" in shown
        assert 'File "job.py", line 3' in shown
        assert "there is no dead letter" in page.get("/api/letter", params={"id": "nix"}).json()["error"]


def test_jobs_without_dead_letters_returns_empty_lists(page: TestClient) -> None:
    letters = {"sources": [], "count": 0}
    assert page.get("/api/jobs").json() == {"jobs": [], "sources": [], "failures": [], "tables": [], "letters": letters}

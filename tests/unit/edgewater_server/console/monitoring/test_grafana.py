"""The routes for Grafana's Infinity data source: every query of the dashboard, and the errors for invalid ones."""

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from starlette.testclient import TestClient

import lake
from edgewater.status.ingest import BridgeStatus, DevicesStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring import grafana
from edgewater_server.console.monitoring.grafana import RefreshSnapshots, build_chart_rows
from edgewater_server.console.monitoring.status_poller import StatusPoller
from lake.tables.aggregate import partials_from
from tests.support.data.lake_rows import START_US, readings
from tests.support.fakes.infinity import HEADERS, Dashboard, columns_of

START_MS = START_US // 1000
UGLY = "[a], 'b' & \"c\""
DEVICES = ["cellar", UGLY]
FILES = Path(grafana.__file__).parents[1] / "files"
DASHBOARD = json.loads((FILES / "dashboard.json").read_text("utf-8"))
PANELS = {panel["title"] or "figures": panel for panel in DASHBOARD["panels"]}


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide a lake with 500 rows per device, and a bridge that reports one of these devices and a silent one."""
    directory = tmp_path_factory.mktemp("grafana")
    with lake.open(directory / "lake", create=True) as here:
        for device in DEVICES:
            rows = readings(500, device=device)
            here.commit({"readings": rows, "readings_1m": partials_from(rows)})
    silent = {"device": "attic", "seen_at": time.time() - 400, "rows": 8, "silent": True, "usual_s": 10.0}
    StatusFile(directory / "run", "bridge-devices").write(DevicesStatus(known=2, silent=1, devices=[silent]))
    StatusFile(directory / "run", "bridge").write(BridgeStatus(durable_rows=500, ready=True, state="running"))
    return directory


@pytest.fixture
def client(directory: Path) -> Iterator[TestClient]:
    """Provide an HTTP client that stands in for Infinity."""
    console = ConsoleApp(StatusPoller(directory)).app
    with TestClient(console, base_url="http://127.0.0.1:8088", headers=HEADERS) as client:
        yield client


@pytest.fixture
def board() -> Dashboard:
    """Provide the dashboard with ten minutes of both devices and both readings selected."""
    return Dashboard(START_MS, START_MS + 600_000, {"device": DEVICES, "reading": ["a", "b"], "__interval_ms": "60000"})


def fetch_rows(client: TestClient, address: str) -> list[dict[str, Any]]:
    """Return the rows that a URL responds with."""
    answer = client.get(address)
    assert answer.status_code == 200, answer.text
    found = answer.json()
    assert isinstance(found, list)
    return found


def test_every_panel_query_returns_its_columns_with_the_declared_types(client: TestClient, board: Dashboard) -> None:
    for title, panel in PANELS.items():
        (target,) = panel["targets"]
        address = board.address(target)
        assert "%24%7B" not in address
        assert len(columns_of(fetch_rows(client, address), target)) == len(target["columns"]) > 0, title


def test_dashboard_variables_list_devices_and_their_readings(client: TestClient, board: Dashboard) -> None:
    found = {
        one["name"]: columns_of(fetch_rows(client, board.address(query)), query)
        for one in DASHBOARD["templating"]["list"]
        if one["type"] == "query"
        for query in [one["query"]["infinityQuery"]]
    }
    assert set(found["device"]["device"]) == {*DEVICES, "attic"}
    assert found["reading"] == {"name": ["a", "b"]}


def test_series_counts_every_value_once_in_time_order(client: TestClient, board: Dashboard) -> None:
    """Grafana's alerting requires time order."""
    board.variables["reading"] = "a"
    (target,) = PANELS["$reading"]["targets"]
    rows = fetch_rows(client, board.address(target))
    assert [row["time"] for row in rows] == sorted(row["time"] for row in rows)
    assert {row["device"] for row in rows} == set(DEVICES)
    assert {row["name"] for row in rows} == {"a"}
    assert len({(row["time"], row["device"]) for row in rows}) == len(rows)
    series = {"device": UGLY, "from": START_MS / 1000, "to": START_MS / 1000 + 600, "points": 10, "name": "a"}
    one = client.get("/api/series", params=series).json()["readings"][0]
    own = [row for row in rows if row["device"] == UGLY]
    assert [(row["time"], row["mean"] * row["count"]) for row in own] == [
        (at * 1000, pytest.approx(total)) for at, total in zip(one["at"], one["sum"], strict=True)
    ]


def test_series_accepts_an_unexpanded_interval_variable(client: TestClient, board: Dashboard) -> None:
    """Grafana evaluates alerts without a dashboard, so it does not fill in the interval."""
    del board.variables["__interval_ms"]
    (target,) = PANELS["$reading"]["targets"]
    assert "__interval_ms" in board.address(target)
    assert fetch_rows(client, board.address(target))


def test_missing_values_produce_a_null_row_that_breaks_the_line(monkeypatch: pytest.MonkeyPatch) -> None:

    def series(*_: Any) -> dict[str, Any]:
        one = {"name": "a", "at": [0, 20, 40, 200, 220], "count": [2] * 5, "sum": [3.0] * 4 + [None], "min": [1.0] * 5}
        return {"step": 10, "readings": [{**one, "max": [2.0] * 5}]}

    monkeypatch.setattr("edgewater_server.console.device_data.device_history.query_series", series)
    rows = build_chart_rows(None, ["d"], 0, 300, 30, [])  # type: ignore[arg-type]
    assert [(row["time"], row["mean"]) for row in rows] == [
        (0, 1.5), (20_000, 1.5), (40_000, 1.5), (50_000, None), (200_000, 1.5), (220_000, None),
    ]  # fmt: skip


def test_query_returns_decimals_as_numbers_and_nan_as_null(client: TestClient) -> None:
    sql = "SELECT sum(seq) AS whole, 1.5 AS decimal, 'nan'::DOUBLE AS none, 'NaN' AS text, max(ts) AS at FROM readings"
    (row,) = fetch_rows(client, f"/grafana/query?sql={sql}")
    assert isinstance(row.pop("whole"), float)
    assert row.pop("at").endswith("Z")
    assert row == {"decimal": 1.5, "none": None, "text": "NaN"}


def test_queries_with_the_same_refresh_id_read_the_same_snapshot(directory: Path, client: TestClient) -> None:
    count = "/grafana/query?sql=SELECT count(*) AS n FROM readings&refresh="
    before = fetch_rows(client, f"{count}1")
    with lake.open(directory / "lake") as here:
        here.commit({"readings": readings(10, device="later")})
    assert fetch_rows(client, f"{count}1") == before
    assert fetch_rows(client, f"{count}2")[0]["n"] == fetch_rows(client, count)[0]["n"] == before[0]["n"] + 10


def test_snapshot_cache_is_limited_in_size_and_age(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without expiry, a dashboard with a fixed time range would never show new rows."""
    now_s = 0.0
    monkeypatch.setattr(grafana.time, "monotonic", lambda: now_s)
    made = iter(range(1000))
    refreshes = RefreshSnapshots(lambda: next(made))  # type: ignore[arg-type, return-value]
    assert [refreshes.get_snapshot(name) for name in ("a", "b", "a", "")] == [0, 1, 0, 2]
    now_s = grafana.SNAPSHOT_TTL_S
    assert refreshes.get_snapshot("a") == 3
    for number in range(grafana.SNAPSHOTS_MAX):
        refreshes.get_snapshot(str(number))
    assert refreshes.get_snapshot("a") == 4 + grafana.SNAPSHOTS_MAX


@pytest.mark.parametrize(
    ("address", "says"),
    [
        ("query?sql=DROP TABLE readings", "SELECT"),
        ("query", "sql=SELECT"),
        ("series?device=cellar&from=now&to=1", "from='now' is not a time"),
        ("series?from=0&to=1", "device= is missing"),
        ("series?from=0&to=1" + "&device=x" * 21, "devices of one chart"),
    ],
)
def test_invalid_request_returns_400_with_the_reason(client: TestClient, address: str, says: str) -> None:
    answer = client.get(f"/grafana/{address}")
    assert answer.status_code == 400
    assert says in answer.json()["error"]


def test_query_cannot_read_files(client: TestClient, tmp_path: Path) -> None:
    (tmp_path / "own.csv").write_text("a\n1\n")
    answer = client.get(f"/grafana/query?sql=FROM read_csv('{tmp_path}/own.csv')")
    assert answer.status_code == 400


def test_oversized_query_result_is_rejected(client: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(grafana, "RESULT_BYTES_MAX", 1000)
    answer = client.get("/grafana/query?sql=FROM readings")
    assert answer.status_code == 400
    assert "LIMIT" in answer.json()["error"]


def test_metrics_dashboard_and_alert_rules_are_served(client: TestClient, tmp_path: Path) -> None:
    """Without a stack there must be no metrics, so that Prometheus reports the target as down."""
    metrics = client.get("/metrics")
    assert metrics.headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
    assert 'edgewater_bridge_rows_total{part="bridge"} 500\n' in metrics.text
    assert 'edgewater_disk_size_bytes{holds="stack"}' in metrics.text
    assert 'edgewater_device_silent{device="attic"} 1\n' in client.get("/metrics?devices=all").text
    assert client.get("/grafana/dashboard.json").json() == DASHBOARD
    assert client.get("/grafana/alerts.yml").text == (FILES / "alerts.yml").read_text("utf-8")
    with TestClient(ConsoleApp(StatusPoller(tmp_path)).app, base_url="http://127.0.0.1:8088") as nothing:
        for address in ("/metrics", "/grafana/status"):
            assert nothing.get(address).status_code == 503

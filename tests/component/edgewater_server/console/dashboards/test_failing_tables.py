"""The error of a failing stored table names a device. The operator anna gets it, and the customer oak never does."""

from datetime import timedelta

import psycopg
import pyarrow as pa
import pytest
from starlette.testclient import TestClient

from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.dashboards import pacing
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_limit, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from lake.devices.registry import update_registry
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.console.dashboards.test_routes import WORDS, sign_in
from tests.component.edgewater_server.console.dashboards.test_sharing import NOON, get, share
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.services.postgres_port import serve_postgres

BILLS = "SELECT device, time_bucket(INTERVAL 1 HOUR, ts) AS ts, sum(kwh)::INTEGER AS cost FROM meters GROUP BY ALL"
TABLES = {
    "bills": BILLS,
    "shares": "SELECT device, ts, cost / sum(cost) OVER (PARTITION BY ts) AS cost FROM bills",
    "limited": f"{BILLS} LIMIT 10",  # It needs a full refresh, so all its queries are refused.
}
SECRETS = ("elm", "4294967")


def write_use(lake, minute, **use):
    rows = [{"device": f"{site}-1", "ts": NOON + timedelta(minutes=minute), "kwh": kwh} for site, kwh in use.items()]
    lake.write({"meters": pa.Table.from_pylist(rows)})


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    directory = tmp_path_factory.mktemp("failing")
    with open_commits(directory / "lake", create=True) as lake:
        write_use(lake, 0, oak=1.0, elm=1.0)
        update_registry(lake, {"oak-1": {"site": "oak"}, "elm-1": {"site": "elm"}}, NOON)
        register_job(lake, build_job("billing", **TABLES))
        refresh(lake)
        write_use(lake, 1, oak=2.0, elm=4294967295.0)
        refresh(lake)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
        patch.setattr(pacing, "PAUSE_MAX_S", 0.0)
        set_password(directory, "anna", WORDS)
        set_password(directory, "oak", WORDS, devices="site=oak")
        yield directory


@pytest.fixture(scope="module")
def page(directory):
    app = ConsoleApp(StatusPoller(directory)).app
    app.access = Authenticator(ConsoleUsers(directory))
    with TestClient(app, base_url="http://127.0.0.1:8088") as client:
        yield client


def list_secrets(answer):
    text = answer.text + str(dict(answer.headers))
    return [secret for secret in SECRETS if secret in text]


@pytest.mark.parametrize("table", TABLES)
def test_panels_and_downloads_name_the_device_only_to_the_operator(page, table):
    panels = [
        {"kind": "total", "stream": table, "reading": "cost", "adds_up": True},
        {"kind": "value", "stream": table, "reading": "cost"},
        {"kind": "chart", "stream": table, "readings": ["cost"]},
        {"kind": "table", "stream": table, "columns": ["cost"]},
        {"kind": "sql", "sql": f"FROM {table}"},
    ]
    shared = share(page, panels, version=9)
    errors = [panel["error"] for panel in get(page, "anna", "dashboard-data", id=shared).json()["panels"]]
    assert ["elm-1" in error for error in errors] == [True] * len(panels), errors
    assert "elm-1" in get(page, "anna", "download", dashboard=shared).json()["error"]

    answer = get(page, "oak", "dashboard-data", id=shared).raise_for_status()
    assert list_secrets(answer) == []
    if table != "bills":
        assert [panel["error"][:27] for panel in answer.json()["panels"]] == ["the data cannot be read now"] * 4

    for route, params in [
        ("current-values", {"id": shared}),
        ("download", {"dashboard": shared}),
        ("download", {"dashboard": shared, "panel": 3, "format": "xlsx"}),
        ("download", {"stream": table}),
    ]:
        assert list_secrets(get(page, "oak", route, **params)) == [], (route, params)


def test_sql_api_refuses_the_customer_without_the_error(page):
    sign_in(page, "anna")
    assert "elm-1" in page.post("/api/ask", json={"sql": "FROM limited"}).text

    sign_in(page, "oak")
    for route in ("ask", "csv", "xlsx", "arrow"):
        answer = page.post(f"/api/{route}", json={"sql": "FROM limited"})
        assert (answer.status_code, list_secrets(answer)) == (403, []), route


def test_postgres_port_refuses_a_limited_viewer_without_the_error(directory):
    with serve_postgres(directory / "lake") as port:
        with psycopg.connect(port.uri) as connection, pytest.raises(psycopg.Error, match="elm-1"):
            connection.execute("SELECT * FROM limited")

        set_limit(directory / "lake", port.user, "site=oak")
        with pytest.raises(psycopg.OperationalError, match="FATAL") as refusal:
            psycopg.connect(port.uri)
    assert "elm" not in str(refusal.value)

"""Walk every route as the limited viewer oak, on a server that also has the customer zebra.

No answer may contain zebra's marked names and values. To find counts too, each must equal the answer of a server on
which zebra does not exist. `alarms/test_customer_mails.py` searches the mails.
"""

import asyncio
import io
import json
import re
import zipfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from difflib import unified_diff
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import pytest
from starlette.testclient import TestClient

from edgewater.errors import RejectError
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.access.routes import LIMITED_PAGES, ROUTES, Audience
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.dashboards import fleet_summary, pacing, panels
from edgewater_server.console.device_data import device_list
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.tables.file_checksums import DamagedFileError
from tests.support.data.two_customers import MARKS, START_S, write_customers
from tests.support.wait import DEADLINE_S, until

PASSWORD = "plum kettle north"  # noqa: S105 - for tests
LIMITS = {"admin": None, "oak": "site=oak", "zebra": "site=zebra-site", "newcomer": "site=nowhere"}
RANGE = {"from": START_S - 600, "to": START_S + 600}
CLOCK_KEYS = {"served_at", "age_s", "refresh_s", "since", "transaction"}
"""Their values differ between any two servers."""

SEARCHES = ["", "q=zebra", "q=pump&times", "state=silent", "rows=1&sort=site", "sort=x"]
BY_ID = ["id=oak-1", "id=zebra-1", "id=oak-1~zebra", "id=*", ""]
BY_DEVICE = ["device=oak-1", "device=zebra-1", "device=", ""]
SELECTIONS = ["", "device=zebra-1", "device=zebra-2", "site=zebra-site", "devices=oak-1,zebra-1", "devices=x=y"]
SELECTORS = ["devices=all", "devices=zebra-1", "devices=site=zebra-site", "devices=label.kind=pump", "devices=x=y"]
CHART_FILES = [f'lines=[["{device}","level"]]' for device in ("oak-1", "zebra-1")]
STREAMS = ["stream=vibration", "stream=zebra_stream", "stream=ranking", "stream=edgewater_alarms"]
RESULTS = ["id=Results", "id=Results&device=zebra-1"]
RESULT_FILES = ["dashboard=Zebra", *(f"dashboard=Results&panel={index}" for index in (0, 1, 4, 6))]
QUERIES = {
    **{f"/{name}.html": [""] for name in [*LIMITED_PAGES, "signin"]},
    **{path: [""] for path in ("/", "/assets/{address:path}", "/settings.js", "/api/me")},
    "/api/overview": [""],
    "/api/live": [""],
    "/api/devices": SEARCHES,
    "/api/values": SEARCHES,
    "/api/device": BY_ID,
    "/api/newest": BY_ID,
    "/api/series": [*BY_DEVICE, "device=oak-1&name=level", "device=zebra-1&name=level"],
    "/api/selected-readings": [f"name=level&{selection}" for selection in SELECTORS],
    "/api/columns": BY_DEVICE,
    "/api/kinds": BY_DEVICE,
    "/api/alarms": BY_DEVICE,
    "/api/controls": BY_DEVICE,
    "/api/current-values": [""],
    "/api/selection": SELECTORS,
    "/api/dashboards": [""],
    "/api/dashboard": ["id=Mixed", "id=Results", "id=Zebra", ""],
    "/api/dashboard-data": [*(f"id=Plain&{selection}" for selection in SELECTIONS), "id=Mixed", "id=Zebra", *RESULTS],
    "/api/download": [*SELECTIONS, *STREAMS, "format=xlsx", *RESULT_FILES, *CHART_FILES],
}
"""The queries to send to each route that limited viewers may use. The first must succeed."""
CONTROL_PATH = "/api/do/control"
"""The only change that they may make. `test_controls_api.py` tests it."""


class StreamScript(asyncio.Event):
    """Stands in for the console's shutdown: a stream sends one event after each step, and then ends."""

    def __init__(self, *steps: Callable[[], object]) -> None:
        super().__init__()
        self.set()
        self._steps = list(steps)

    def is_set(self) -> bool:
        if not self._steps:
            return True
        self._steps.pop(0)()
        return False


class Server:
    """A console at which all users have signed in."""

    def __init__(self, directory: Path, console: ConsoleApp, client: TestClient, dashboards: dict[str, str]) -> None:
        self.directory = directory
        self.console = console
        self.client = client
        self._dashboards = dashboards
        self._cookies = {}
        for name in LIMITS:
            response = client.post("/api/session", json={"name": name, "password": PASSWORD})
            self._cookies[name] = response.headers["set-cookie"].partition(";")[0]
            client.cookies.clear()

    def send(self, user: str, method: str, path: str, **options: Any) -> Any:
        return self.client.request(method, path, headers={"cookie": self._cookies[user]}, **options)

    def read(self, user: str, path: str, query: str = "") -> tuple[int, str]:
        """Return the status and the text of an answer, with the names of dashboards in the place of their ids."""
        params = {key: self._dashboards.get(value, value) for key, value in parse_qsl(query, keep_blank_values=True)}
        self.console.ending = StreamScript(lambda: None)
        response = self.send(user, "GET", path, params=RANGE | params)

        text = response.headers.get("content-disposition", "") + decode_body(response)
        for name, dashboard_id in self._dashboards.items():
            text = text.replace(dashboard_id, name)
        return response.status_code, text

    def move(self, device: str, site: str) -> None:
        """Change the registry as another process does, without telling the console."""
        with open_commits(self.directory / "lake") as lake:
            update_registry(lake, {device: {"site": site}}, datetime.now(UTC))


def decode_body(response: Any) -> str:
    if response.content.startswith(b"PK"):
        with zipfile.ZipFile(io.BytesIO(response.content)) as workbook:
            return "\n".join(workbook.read(name).decode() for name in workbook.namelist() if name.startswith("xl/"))
    if not response.headers["content-type"].startswith(("application/json", "text/event-stream")):
        return response.text

    document = json.loads(response.text.removeprefix("data: "), object_hook=drop_clock)
    if isinstance(document, dict):
        document.pop("at", None)
    return json.dumps(document, indent=1)


def drop_clock(document: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in document.items() if key not in CLOCK_KEYS}


def find_marks(text: str, query: str = "") -> list[str]:
    """Return the marks in an answer, except where it repeats the request."""
    for _, value in parse_qsl(query):
        for word in filter(MARKS.search, value.split(",")):
            text = re.sub(rf"{re.escape(word)}(?![\w-])", "", text)
    return [line for line in text.splitlines() if MARKS.search(line)]


@contextmanager
def serve(directory: Path, *, has_zebra: bool) -> Iterator[Server]:
    dashboards = write_customers(directory, has_zebra=has_zebra)
    for name, limit in LIMITS.items():
        set_password(directory, name, PASSWORD, devices=limit)

    poller = StatusPoller(directory)
    console = ConsoleApp(poller)
    console.app.access = Authenticator(ConsoleUsers(directory))
    with TestClient(console.app, base_url="http://127.0.0.1:8088", follow_redirects=False) as client:
        server = Server(directory, console, client, dashboards)
        for path in ("/api/overview", "/api/devices"):  # They keep the status from before its files grow old.
            server.send("admin", "GET", path).raise_for_status()
        yield server


@pytest.fixture(scope="module", autouse=True)
def _settings() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
        patch.setattr(fleet_summary, "NAMES_MAX", 4)  # oak has as many readings.
        for name in ("PAUSE_MIN_S", "PAUSE_MAX_S"):
            patch.setattr(pacing, name, 3600)
        for name in ("SQL_TIMEOUT_S", "SQL_TOTAL_S"):
            patch.setattr(panels, name, DEADLINE_S)
        for name in ("CACHE_TTL_S", "CACHE_TTL_MAX_S"):
            patch.setattr(device_list, name, 3600)
        yield


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with serve(tmp_path_factory.mktemp("zebra"), has_zebra=True) as server:
        yield server


@pytest.fixture(scope="module")
def server_without_zebra(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with serve(tmp_path_factory.mktemp("alone"), has_zebra=False) as server:
        yield server


def test_every_route_is_classified_and_every_open_one_has_queries(server: Server) -> None:
    served = {f"{method} {route.path}" for route in server.console.routes for method in route.methods - {"HEAD"}}
    assert served | {"GET /api/me"} == set(ROUTES), "classify each route in console/access/routes.py"

    allowed = {route for route, audience in ROUTES.items() if audience <= Audience.LIMITED}
    assert allowed == {f"POST {CONTROL_PATH}", *(f"GET {path}" for path in QUERIES)}


def test_all_other_routes_are_refused_with_a_cookie_and_with_basic_authentication(server: Server) -> None:
    for path in [*(route.path for route in server.console.routes), "/api/unclassified", "/api/devices/"]:
        methods = ["GET", "HEAD"] if path == CONTROL_PATH else ["GET", "HEAD", "POST"]
        for method in ["POST"] if path in QUERIES else methods:
            response = server.send("oak", method, path, json={"sql": "FROM readings"})
            assert response.status_code == (303 if method == "GET" and path.endswith(".html") else 403), path
            assert not find_marks(response.text)

    for method, path in (("GET", "/metrics"), ("GET", "/grafana/devices"), ("POST", "/api/arrow")):
        assert server.client.request(method, path, auth=("oak", PASSWORD)).status_code == 403


def test_sign_in_of_the_postgres_port_is_refused(server: Server) -> None:
    with pytest.raises(RejectError, match="its own devices"):
        asyncio.run(server.console.app.access.sign_in_sql_client("127.0.0.1", "oak", PASSWORD))


@pytest.mark.parametrize("path", QUERIES)
def test_answers_reveal_nothing_of_another_customer(server: Server, server_without_zebra: Server, path: str) -> None:
    # The other users go first, to warm the caches.
    for user in ("zebra", "admin"):
        server.read(user, path, QUERIES[path][0])

    for query in QUERIES[path]:
        status, text = server.read("oak", path, query)
        assert not find_marks(text, query), query

        expected_status, expected = server_without_zebra.read("oak", path, query)
        assert text == expected, "\n".join(unified_diff(expected.splitlines(), text.splitlines(), query))
        assert status == expected_status
        assert status < 500, text
        if query == QUERIES[path][0] and "{" not in path:
            assert status == 200, text

    # No visible device must not be mistaken for no limit.
    status, text = server.read("newcomer", path, QUERIES[path][0])
    assert status < 500, text
    assert not find_marks(text)
    assert "Freezer" not in text


@pytest.mark.parametrize(
    ("path", "query", "own_text"),
    [
        ("/api/live", "", "Freezer is too full"),
        ("/api/devices", "", "oak-1~meter"),
        ("/api/values", "", '"level": 9.0'),
        ("/api/device", "id={}-1", "Freezer"),
        ("/api/newest", "id={}-1", "picture"),
        ("/api/series", "device={}-1", "level"),
        ("/api/selected-readings", "devices=all&name=level", "Freezer"),
        ("/api/download", 'lines=[["{}-1","level"]]', "Freezer"),
        ("/api/columns", "device={}-1", "2.5"),
        ("/api/kinds", "device={}-1", "energy"),
        ("/api/alarms", "", "Site oak: silent"),
        ("/api/current-values", "", "Freezer"),
        ("/api/dashboard-data", "id=Plain", "Freezer is too full"),
        ("/api/dashboard-data", "id=Plain", '"labels": []'),
        ("/api/dashboard-data", "id=Results", '"total": 6.5'),
        ("/api/dashboard-data", "id=Results", "The calculation is behind"),
        ("/api/download", "format=xlsx", "oak-1~meter"),
    ],
)
def test_each_customer_gets_their_own_data(server: Server, path: str, query: str, own_text: str) -> None:
    assert own_text in server.read("oak", path, query.format("oak"))[1]

    status, text = server.read("zebra", path, query.format("zebra"))
    assert status == 200
    assert find_marks(text)


@pytest.mark.parametrize(
    ("function", "path", "query"),
    [
        ("access.visible_devices.VisibleDevices.select", "/api/devices", ""),
        ("devices.chart_lines.query_series", "/api/series", "device=oak-1"),
        ("dashboards.panels._PanelReader._read_values", "/api/dashboard-data", "id=Plain&rows=7"),
        ("dashboards.panels._PanelReader.read", "/api/dashboard-data", "id=Plain&rows=8&panels=0"),
    ],
)
def test_failure_of_the_lake_names_no_file(
    server: Server, monkeypatch: pytest.MonkeyPatch, function: str, path: str, query: str
) -> None:
    def fail(*_: object) -> None:
        raise DamagedFileError("lake/zebra_stream/1.parquet", "cannot be decoded")

    monkeypatch.setattr(f"edgewater_server.console.{function}", fail)
    until(lambda: '"error"' in server.read("oak", path, query)[1], what="the error")
    assert not find_marks(server.read("oak", path, query)[1])


def test_only_unlimited_users_get_the_names_and_errors_of_jobs(server: Server) -> None:
    text = server.read("admin", "/api/dashboard-data", "id=Results")[1]
    assert "Could not convert string 'zebra'" in text
    assert "zebra has no price" in text
    assert "zebra_gross" in server.read("admin", "/api/job-columns")[1]

    text = server.read("newcomer", "/api/dashboard-data", "id=Results")[1]
    assert not find_marks(text)
    assert "oak-1" not in text


def test_limit_follows_the_registry_in_the_next_event_and_request_despite_caches(server: Server) -> None:
    paths = ["/api/devices", "/api/values", "/api/current-values", "/api/dashboard-data", "/api/download"]
    for path in paths:
        assert "oak-1~meter" in server.read("oak", path, "id=Plain")[1], path

    server.console.ending = StreamScript(lambda: None, lambda: server.move("oak-1~meter", "nowhere"))
    try:
        events = server.send("oak", "GET", "/api/live").text.split("data: ")[1:]
        assert [json.loads(event)["devices"]["known"] for event in events] == [3, 2]
        for path in paths:
            assert "oak-1~meter" not in server.read("oak", path, "id=Plain")[1], path
            assert "oak-1~meter" in server.read("newcomer", path, "id=Plain")[1], path
    finally:
        server.move("oak-1~meter", "")

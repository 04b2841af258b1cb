"""Test the log of the console's sign-ins and changes."""

import asyncio
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest
from starlette.testclient import TestClient

from edgewater.errors import RejectError
from edgewater_server.console.access import audit, auth
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits

WORDS = "plum kettle north"
READ_ONLY_POSTS = {"/api/ask", "/api/csv", "/api/xlsx", "/api/arrow", "/api/dashboard-preview"}


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Iterator[TestClient]:
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    monkeypatch.setattr(auth, "FAILURE_DELAY_S", 0.0)
    caplog.set_level(logging.INFO, audit.log.name)
    set_password(tmp_path, "anna", WORDS)
    set_password(tmp_path, "guest", WORDS, "look")

    app = ConsoleApp(StatusPoller(tmp_path)).app
    app.access = auth.Authenticator(ConsoleUsers(tmp_path))
    with TestClient(app, base_url="http://127.0.0.1", client=("127.0.0.1", 1)) as client:
        yield client


def take_lines(caplog: pytest.LogCaptureFixture) -> list[str]:
    lines = [record.getMessage() for record in caplog.records if record.name == audit.log.name]
    caplog.clear()
    return lines


def sign_in(client: TestClient, name: str, password: str = WORDS) -> None:
    client.post("/api/session", json={"name": name, "password": password})


def test_every_route_that_is_not_known_to_be_read_only_is_logged_with_its_user(client, caplog) -> None:
    sign_in(client, "anna")
    caplog.clear()

    logged = set()
    for route in client.app._app._app.routes:
        path = route.path.replace("{id}", "7")
        for method in route.methods:
            if method in ("GET", "HEAD") and not path.startswith("/api/do/"):
                continue
            client.request(method, path, json={})
            if path in READ_ONLY_POSTS:
                assert take_lines(caplog) == []
            else:
                assert [line.split()[:5] for line in take_lines(caplog)] == [["anna", "at", "127.0.0.1:", method, path]]
                logged.add(path)
    assert {"/api/do/mute", "/api/do/register", "/api/do/delete-dashboard", "/api/do/import/7"} < logged


def test_change_is_logged_with_its_subject_and_outcome_but_no_other_content(client, caplog, tmp_path) -> None:
    open_commits(tmp_path / "lake", create=True).close()
    sign_in(client, "anna")
    caplog.clear()

    client.post("/api/do/register", json={"password": WORDS * 1000, "device": "pump", "values": {"site": "north"}})
    client.post("/api/do/mute", json={"alarm": 7})
    client.post("/api/do/x%0Aforged")
    upload = client.post("/api/do/file", json={"name": "a.json", "bytes": 999}).json()["id"]
    client.post(f"/api/do/file/{upload}", json={"name": "private"})

    assert take_lines(caplog) == [
        'anna at 127.0.0.1: POST /api/do/register device="pump" values={"site": "north"} succeeded',
        "anna at 127.0.0.1: POST /api/do/mute alarm=7 failed with status 400",
        r"anna at 127.0.0.1: POST /api/do/x\nforged failed with status 404",
        f'anna at 127.0.0.1: POST /api/do/file id="{upload}" name="a.json" bytes=999 succeeded',
        f"anna at 127.0.0.1: POST /api/do/file/{upload} failed with status 400",
    ]


def test_browser_sign_ins_and_refusals_are_logged_without_passwords(client, caplog) -> None:
    sign_in(client, WORDS, "guest")
    sign_in(client, "guest", f"{WORDS}x")
    sign_in(client, "guest")
    client.post("/api/do/mute")
    client.delete("/api/session")
    sign_in(client, "guest")

    assert take_lines(caplog) == [
        "login failed for browser 127.0.0.1: unknown name",
        "login failed for browser 127.0.0.1: wrong password for guest",
        "guest at 127.0.0.1 signed in (browser)",
        "guest at 127.0.0.1: POST /api/do/mute was refused to a viewer",
        "guest at 127.0.0.1 signed out",
        "guest at 127.0.0.1 signed in (browser)",
    ]


def test_programs_and_sql_clients_are_logged_once_for_each_address(client, caplog) -> None:
    for address in ("127.0.0.1", "127.0.0.2") * 3:
        client.post("/api/arrow", auth=("guest", WORDS))
        asyncio.run(client.app.access.sign_in_sql_client(address, "guest", WORDS))
    with pytest.raises(RejectError):
        asyncio.run(client.app.access.sign_in_sql_client("127.0.0.3", "guest", "old"))

    assert take_lines(caplog) == [
        "guest at 127.0.0.1 signed in (program)",
        "guest at 127.0.0.1 signed in (SQL)",
        "guest at 127.0.0.2 signed in (SQL)",
        "login failed for SQL 127.0.0.3: wrong password for guest",
    ]


def test_repeated_refusals_take_few_lines_until_the_next_hour(caplog) -> None:
    log = audit.AuditLog()
    for _ in range(10_000):
        log.record_refusal("refused")
    lines = take_lines(caplog)
    assert (len(lines), lines[-1]) == (14, "refused (8192 times within an hour)")

    for number in range(10_000):
        log.record_refusal(f"refused {number}")
    assert len(take_lines(caplog)) == audit.REFUSALS_MAX - 1 + 14

    log._window_end_s -= audit.WINDOW_S
    log.record_refusal("refused")
    assert take_lines(caplog) == ["refused"]

"""Console sign-in, roles, sessions and the users file."""

import asyncio
import io
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from starlette.testclient import TestClient

from edgewater.cli.main import main
from edgewater.errors import RejectError, StopError
from edgewater_server.console import users
from edgewater_server.console.access import auth as access
from edgewater_server.console.access.auth import Authenticator, get_required_role
from edgewater_server.console.access.security_middleware import LOOPBACK_NAMES
from edgewater_server.console.access.sessions import IDLE_TIMEOUT_S, LIFETIME_S, SESSIONS_PER_USER_MAX, SessionStore
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import FILE, ConsoleUser, ConsoleUsers, read_users, remove_user, set_password
from edgewater_server.serving import password_files
from edgewater_server.stack.console_service import format_console_line

WORDS = "plum kettle north"
HOST = "pi4.local"


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make password hashing cheap, and remove the delay after a wrong password."""
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    monkeypatch.setattr(access, "FAILURE_DELAY_S", 0.0)


def create_client(directory: Path, url: str = f"https://{HOST}:8088") -> TestClient:
    """Return an HTTP client for a console that is either reachable from other machines or local only."""
    app = ConsoleApp(StatusPoller(directory)).app
    app.names = (*LOOPBACK_NAMES, HOST)
    app.access = Authenticator(ConsoleUsers(directory), elsewhere=url.startswith("https"))
    return TestClient(app, base_url=url, follow_redirects=False)


@pytest.fixture
def page(tmp_path: Path) -> Iterator[TestClient]:
    """Provide a client for a console with the editor anna and the viewer guest."""
    set_password(tmp_path, "anna", WORDS)
    set_password(tmp_path, "guest", WORDS, "look")
    with create_client(tmp_path) as client:
        yield client


def sign_in(page: TestClient, name: str, password: str = WORDS) -> Any:
    """Sign in and return the response."""
    return page.post("/api/session", json={"name": name, "password": password})


def test_without_a_session_pages_redirect_to_sign_in_and_data_returns_401(page: TestClient) -> None:
    answer = page.get("/charts.html?d=a%26b&r=x")
    assert (answer.status_code, answer.headers["location"]) == (
        303,
        "signin.html?to=.%2Fcharts.html%3Fd%3Da%2526b%26r%3Dx",
    )
    for path in ("/api/me", "/api/devices", "/api/live", "/settings.js", "/metrics", "/grafana/x", "/nix"):
        answer = page.get(path)
        assert (answer.status_code, answer.json()) == (401, {"error": "sign in first"}), path
    assert page.post("/api/ask", json={"sql": "FROM readings"}).status_code == 401
    files = re.findall(r'(?:src|href)="([^"]+)"', page.get("/signin.html").text)
    assert len(files) > 10
    for path in files:
        assert page.get(path).status_code == 200, path


def test_session_has_a_protected_cookie_and_ends_at_sign_out(page: TestClient) -> None:
    answer = sign_in(page, "anna")
    assert answer.json() == page.get("/api/me").json() == {"user": "anna", "role": "change"}
    cookie = answer.headers["set-cookie"]
    assert {"HttpOnly", "SameSite=Strict", "Secure", "Path=/"} <= set(cookie.split("; "))
    assert page.get("/devices.html").status_code == 200
    assert page.delete("/api/session").status_code == 200
    assert page.get("/api/me", headers={"cookie": cookie.partition(";")[0]}).status_code == 401


def test_viewer_can_query_but_cannot_send_other_modifying_requests(page: TestClient) -> None:
    sign_in(page, "guest")
    assert page.get("/api/me").json() == {"user": "guest", "role": "look"}
    assert page.get("/api/overview").status_code == 200
    assert "there is no lake" in page.post("/api/ask", json={"sql": "FROM readings"}).json()["error"]
    for method, path in (("POST", "/api/do/x"), ("POST", "/api/ask/"), ("PUT", "/api/ask"), ("DELETE", "/api/devices")):
        answer = page.request(method, path)
        assert (answer.status_code, answer.json()["error"]) == (403, "viewers cannot make changes; ask an editor")
    sign_in(page, "anna")
    assert page.post("/api/do/x").status_code in (404, 405)
    assert get_required_role("GET", "/signin.html/../index.html") == "look"


def test_unknown_user_gets_the_same_response_and_hashing_as_a_wrong_password(
    page: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    hashed: list[str] = []
    real = password_files._hash_with_salt
    monkeypatch.setattr(password_files, "_hash_with_salt", lambda *given: hashed.append("") or real(*given))
    answers = [sign_in(page, name, "wrong") for name in ("anna", "nobody")]
    assert len(hashed) == 2
    assert [one.status_code for one in answers] == [401, 401]
    assert answers[0].json() == answers[1].json() == {"error": "the name or the password is wrong"}


def test_too_many_failures_block_sign_in_but_not_existing_sessions(
    page: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    sign_in(page, "anna")
    for _ in range(access.FAILURES_MAX):
        assert sign_in(page, "guest", "wrong").status_code == 401
    monkeypatch.setattr(access, "verify_password", lambda *_: pytest.fail("this costs time"))
    answer = sign_in(page, "guest")
    assert answer.status_code == 429
    assert "wait a minute" in answer.json()["error"]
    assert page.get("/api/me").status_code == 200


def test_sign_in_is_rejected_if_too_many_are_waiting(page: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "WAITING_MAX", 0)
    assert "in a few seconds" in sign_in(page, "anna").json()["error"]


@pytest.mark.parametrize(
    "body", [b"", b"[]", b'{"name": "anna"}', b'{"name": 1, "password": ""}', b"[" * 4000, b"\xff"]
)
def test_sign_in_rejects_a_malformed_or_oversized_body(page: TestClient, body: bytes) -> None:
    for sent in (body, body + b" " * 5000):
        answer = page.post("/api/session", content=sent)
        assert answer.status_code == 400
        assert "to sign in send JSON" in answer.json()["error"]


def test_cross_site_requests_cannot_sign_in_or_out(page: TestClient) -> None:
    for headers in ({"origin": "https://other.example"}, {"sec-fetch-site": "cross-site"}, {"host": "other.example"}):
        for method in ("POST", "DELETE"):
            assert page.request(method, "/api/session", headers=headers).status_code == 403
    assert HOST in page.get("/", headers={"host": "other.example"}).text
    assert page.post("/api/session", headers={"origin": f"https://{HOST}:8088"}).status_code == 400


def test_basic_auth_works_only_for_metrics_and_grafana_and_is_hashed_once(
    page: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    hashed: list[str] = []
    monkeypatch.setattr(access, "verify_password", lambda password, _: hashed.append(password) or password == WORDS)
    for _ in range(3):
        assert "nothing was ever started" in page.get("/metrics", auth=("guest", WORDS)).text
        assert page.get("/grafana/alerts.yml", auth=("guest", WORDS)).status_code == 200
    assert hashed == [WORDS]
    assert page.get("/api/me", auth=("guest", WORDS)).status_code == 401
    assert page.post("/grafana/x", auth=("guest", WORDS)).status_code == 403
    for headers in ({"authorization": "Basic !"}, {"authorization": "Bearer x"}, {}):
        answer = page.get("/metrics", headers=headers)
        assert (answer.status_code, answer.headers["www-authenticate"][:5]) == (401, "Basic")
    for _ in range(access.FAILURES_MAX + 1):
        answer = page.get("/metrics", auth=("guest", "old"))
    assert answer.status_code == 429
    assert sign_in(page, "guest").status_code == 200


def test_locked_out_address_cannot_guess_against_the_session_of_another(page: TestClient) -> None:
    assert page.get("/grafana/alerts.yml", auth=("guest", WORDS)).status_code == 200
    other = TestClient(page.app, base_url=str(page.base_url), client=("127.0.0.2", 50000))
    for _ in range(access.FAILURES_MAX):
        assert other.get("/grafana/alerts.yml", auth=("guest", "wrong")).status_code == 401

    assert other.get("/grafana/alerts.yml", auth=("guest", WORDS)).status_code == 429
    assert page.get("/grafana/alerts.yml", auth=("guest", WORDS)).status_code == 200


def test_new_password_new_role_or_removal_ends_only_that_users_sessions(page: TestClient, tmp_path: Path) -> None:
    sign_in(page, "anna")
    set_password(tmp_path, "guest", "another password")
    assert page.get("/api/me").status_code == 200
    set_password(tmp_path, "anna", WORDS)
    assert page.get("/api/me").status_code == 401
    sign_in(page, "anna")
    remove_user(tmp_path, "anna")
    assert page.get("/api/me").status_code == 401
    assert sign_in(page, "anna").status_code == 401


def test_event_stream_closes_when_its_session_ends(tmp_path: Path) -> None:
    set_password(tmp_path, "anna", WORDS)
    sent: list[Any] = []

    async def app(_scope: Any, _receive: Any, send: Any) -> None:
        headers = [(b"content-type", b"text/event-stream; charset=utf-8")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": b"before", "more_body": True})
        remove_user(tmp_path, "anna")
        for _ in range(2):
            await send({"type": "http.response.body", "body": b"after", "more_body": True})

    async def run() -> None:
        door = Authenticator(ConsoleUsers(tmp_path), elsewhere=True)
        door._sessions.create("token", "anna", read_users(tmp_path), time.time())
        headers = [(b"cookie", b"other=1; edgewater-1=token")]
        scope = {"path": "/api/live", "method": "GET", "headers": headers, "server": ("", 1), "client": ("", 2)}

        async def send(message: Any) -> None:
            sent.append(message)

        await door(app, scope, lambda: pytest.fail("nothing is read"), send)

    asyncio.run(run())
    assert [one.get("body") for one in sent] == [None, b"before", b""]
    assert not sent[-1].get("more_body")


def test_without_users_a_local_console_is_open_and_a_remote_one_is_locked(tmp_path: Path) -> None:
    with create_client(tmp_path, "http://127.0.0.1:8088") as here, create_client(tmp_path) as elsewhere:
        assert here.get("/api/me").json() == {"user": None, "role": "change"}
        assert elsewhere.get("/api/me").status_code == 401
        set_password(tmp_path, "anna", WORDS)
        assert here.get("/api/me").status_code == 401
        assert "Secure" not in sign_in(here, "anna").headers["set-cookie"]
        assert here.get("/api/me").json()["user"] == "anna"


@pytest.mark.parametrize("loss", ["revoked", "deleted", "emptied"])
@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_local_console_that_lost_its_users_stays_closed_and_says_how_to_reopen(
    tmp_path: Path, loss: str, is_from_earlier_release: bool
) -> None:
    url = "http://127.0.0.1:8088"
    set_password(tmp_path, "guest", WORDS, "look")
    if is_from_earlier_release:
        (tmp_path / users.MARKER_FILE).unlink()
    running = create_client(tmp_path, url)
    sign_in(running, "guest")

    if loss == "revoked":
        remove_user(tmp_path, "guest")
    elif loss == "deleted":
        (tmp_path / FILE).unlink()
    else:
        (tmp_path / FILE).write_text("")

    for client in (running, create_client(tmp_path, url)):
        for response in (client.get("/api/me"), client.post("/api/do/mute"), sign_in(client, "guest")):
            assert (response.status_code, response.json()) == (401, {"error": users.NO_USERS_LEFT})
    assert users.NO_USERS_LEFT in format_console_line(8088, tmp_path, "127.0.0.1")

    set_password(tmp_path, "anna", WORDS)
    assert sign_in(running, "anna").status_code == 200

    (tmp_path / FILE).unlink()
    (tmp_path / users.MARKER_FILE).unlink()
    assert running.get("/api/me").status_code == 401
    assert create_client(tmp_path, url).get("/api/me").json() == {"user": None, "role": "change"}


def test_truncated_users_file_closes_an_open_console_and_is_reported(tmp_path: Path) -> None:
    running = create_client(tmp_path, "http://127.0.0.1:8088")
    line = f"anna change {password_files.hash_password(WORDS, 1)}"

    for length in range(1, len(line)):
        (tmp_path / FILE).write_text(line[:length])
        assert running.get("/api/me").status_code == 401
        with pytest.raises(StopError, match="is malformed; remove the line"):
            ConsoleUsers(tmp_path)


def test_malformed_users_file_prevents_start_and_keeps_the_previous_users(tmp_path: Path) -> None:
    set_password(tmp_path, "anna", WORDS)
    known = ConsoleUsers(tmp_path)
    (tmp_path / FILE).write_text("anna admin x\n")
    assert list(known.get_current()) == ["anna"]
    with pytest.raises(StopError, match=f"{FILE}:1 is malformed"):
        ConsoleUsers(tmp_path)


def test_password_command_stores_a_private_hash_and_keeps_the_role(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for words in (["--role", "viewer"], []):
        monkeypatch.setattr("sys.stdin", io.StringIO(f"{WORDS}\n"))
        assert main(["console", "password", "guest", "--dir", str(tmp_path), *words]) == 0
    assert read_users(tmp_path)["guest"].role == "look"
    assert (tmp_path / FILE).stat().st_mode & 0o777 == 0o600
    assert "plum" not in (tmp_path / FILE).read_text()
    assert main(["console", "revoke", "guest", "--dir", str(tmp_path)]) == 0
    assert read_users(tmp_path) == {}


def test_password_prompt_changes_nothing_if_the_entries_differ(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = io.StringIO()
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr("sys.stdin", terminal)
    typed = iter([WORDS, "another one", WORDS, WORDS])
    monkeypatch.setattr("getpass.getpass", lambda _: next(typed))
    command = ["console", "password", "anna", "--dir", str(tmp_path)]
    assert main(command) == 1
    assert read_users(tmp_path) == {}
    assert main(command) == 0
    assert users.verify_password(WORDS, read_users(tmp_path)["anna"])


@pytest.mark.parametrize(
    ("name", "password"),
    [("a b", WORDS), ("", WORDS), ("a:b", WORDS), ("a", "short"), ("a", "x" * 201), ("a", "two\nlines of it")],
)
def test_invalid_name_or_password_is_rejected_and_nothing_is_written(tmp_path: Path, name: str, password: str) -> None:
    with pytest.raises(RejectError):
        set_password(tmp_path, name, password)
    assert not list(tmp_path.iterdir())


def test_password_matches_in_composed_and_decomposed_unicode(tmp_path: Path) -> None:
    user = set_password(tmp_path, "anna", "gr\u00fcne Wiese")
    assert users.verify_password("gru\u0308ne Wiese", user)
    assert not users.verify_password("grune Wiese", user)


def test_up_prints_a_remote_console_url_only_once_a_user_exists(tmp_path: Path) -> None:
    assert format_console_line(8088, tmp_path, "127.0.0.1") == "console http://127.0.0.1:8088"
    assert format_console_line(0, tmp_path, "127.0.0.1").endswith("pip install '.[console]' in your clone of Edgewater")
    output = format_console_line(8088, tmp_path, HOST)
    assert output.startswith(
        "console http://127.0.0.1:8088   (this machine only; for others: edgewater console password"
    )
    set_password(tmp_path, "anna", WORDS)
    assert format_console_line(8088, tmp_path, HOST) == f"console https://{HOST}:8088"


steps = st.lists(
    st.tuples(
        st.sampled_from(["begin", "find", "end", "password", "remove", "wait"]),
        st.integers(0, 3),
        st.floats(0, LIFETIME_S),
    ),
    max_size=60,
)


@given(steps)
def test_session_validity_matches_a_model_for_any_sequence_of_actions(taken: list[tuple[str, int, float]]) -> None:
    sessions, now_s = SessionStore(), 0.0
    known = {"a": ConsoleUser("look", "0"), "b": ConsoleUser("change", "0")}
    good: dict[str, list[Any]] = {}
    for number, (step, which, seconds) in enumerate(taken):
        name, token = "ab"[which % 2], str(which)
        if step == "begin" and name in known:
            sessions.create(token, name, known, now_s)
            good[token] = [name, now_s, now_s]
        elif step == "end":
            sessions.end(token)
            good.pop(token, None)
        elif step in ("password", "remove"):
            known = {key: one for key, one in known.items() if key != name}
            if step == "password":
                known[name] = ConsoleUser("look", str(number + 1))
            good = {key: one for key, one in good.items() if one[0] != name}
        elif step == "wait":
            now_s += seconds / 10
        good = {key: one for key, one in good.items() if now_s < min(one[1] + LIFETIME_S, one[2] + IDLE_TIMEOUT_S)}
        found = sessions.find(token, known, now_s)
        assert (found and found.name) == (good[token][0] if token in good else None)
        if token in good:
            good[token][2] = now_s


def test_session_limit_drops_that_users_least_recently_used_session() -> None:
    sessions = SessionStore()
    known = {"a": ConsoleUser("look", "0"), "b": ConsoleUser("look", "0")}
    sessions.create("other", "b", known, 0)
    for number in range(SESSIONS_PER_USER_MAX):
        sessions.create(str(number), "a", known, number)
    sessions.find("0", known, 100)
    sessions.create("new", "a", known, 101)
    assert len(sessions) == SESSIONS_PER_USER_MAX + 1
    assert sessions.find("1", known, 102) is None
    assert all(sessions.find(token, known, 102) for token in ("0", "2", "new", "other"))


@pytest.mark.parametrize(("role", "stored"), [("viewer", "look"), ("editor", "change")])
def test_role_option_is_stored_under_its_name_in_the_users_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, role: str, stored: str
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{WORDS}\n"))
    assert main(["console", "password", "anna", "--role", role, "--dir", str(tmp_path)]) == 0
    assert (tmp_path / FILE).read_text().split()[:2] == ["anna", stored]

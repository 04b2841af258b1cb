"""Sessions that survive a restart of the console."""

import stat

import pytest
from starlette.testclient import TestClient

from edgewater.errors import RetryError
from edgewater_server.console.access import sessions
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.access.sessions import IDLE_TIMEOUT_S, SAVE_INTERVAL_S, SessionStore
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUser, ConsoleUsers, set_password
from edgewater_server.operations.backup import create
from edgewater_server.serving import password_files

USERS = {"anna": ConsoleUser("look", "secret hash")}
WORDS = "plum kettle north"


@pytest.fixture
def file(tmp_path):
    """Return the file of a store in which anna signed in at the time 0."""
    path = tmp_path / sessions.FOLDER / "8088.json"
    SessionStore(path).create("token", "anna", USERS, 0, is_stored=True)
    return path


def test_file_is_private_has_no_secret_and_is_left_out_of_backups(file):
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert "token" not in file.read_text()
    assert "secret" not in file.read_text()
    assert sessions.FOLDER in create._EXCLUDED_NAMES


@pytest.mark.parametrize(
    "users", [{}, {"anna": ConsoleUser("change", "secret hash")}, {"anna": ConsoleUser("look", "")}]
)
def test_change_of_the_user_while_the_console_is_stopped_ends_the_session_for_good(file, users):
    assert SessionStore(file).find("token", users, 1) is None
    assert SessionStore(file).find("token", USERS, 2) is None


def test_use_extends_the_session_across_restarts_and_idleness_ends_it(file):
    for now_s in (SAVE_INTERVAL_S, IDLE_TIMEOUT_S + 1):
        assert SessionStore(file).find("token", USERS, now_s).name == "anna"
    assert SessionStore(file).find("token", USERS, 2 * IDLE_TIMEOUT_S + 1) is None


def fail(*_, **__):
    raise OSError(28, "No space left on device")


def test_signing_out_on_a_full_disk_is_durable_or_fails(file, monkeypatch):
    store = SessionStore(file)
    monkeypatch.setattr(sessions, "open_replacement", fail)
    with monkeypatch.context() as patch:
        patch.setattr(type(file), "unlink", fail)
        with pytest.raises(RetryError, match="No space left"):
            store.end("token")
    store.end("token")
    assert SessionStore(file).find("token", USERS, 1) is None


def test_damaged_file_only_makes_users_sign_in_again(file, caplog):
    file.write_text("{")
    assert len(SessionStore(file)) == 0
    assert "must sign in again" in caplog.text


def test_browser_stays_signed_in_until_it_signs_out_and_a_program_is_never_stored(tmp_path, monkeypatch):
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    set_password(tmp_path, "anna", WORDS)
    path, app = tmp_path / "sessions.json", ConsoleApp(StatusPoller(tmp_path)).app

    def restart():
        app.access = Authenticator(ConsoleUsers(tmp_path), session_file=path)

    restart()
    with TestClient(app, base_url="http://127.0.0.1:8088") as client:
        assert client.get("/metrics", auth=("anna", WORDS)).status_code == 503  # It is let in, but there is no stack.
        cookie = client.post("/api/session", json={"name": "anna", "password": WORDS}).headers["set-cookie"]
        assert len(SessionStore(path)) == 1
        restart()
        assert client.get("/api/me").json()["user"] == "anna"
        client.delete("/api/session").raise_for_status()
        restart()
        assert client.get("/api/me", headers={"cookie": cookie.partition(";")[0]}).status_code == 401

"""The accounts of limited viewers: their commands, their file and their sessions."""

import io
import shlex
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.errors import StopError
from edgewater_server.console import users
from edgewater_server.console.access.sessions import SessionStore
from edgewater_server.console.users import FILE, LIMITED_FILE, ConsoleUsers, read_users, set_limit, set_password
from edgewater_server.serving import password_files

WORDS = "plum kettle north"


@pytest.fixture(autouse=True)
def _oak(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    set_password(tmp_path, "oak", WORDS, devices="site=oak")


@pytest.mark.parametrize(
    ("command", "succeeds", "listed"),
    [
        ("password oak", True, "viewer, limited to site=oak"),
        ("password oak --role viewer", True, "viewer, limited to site=oak"),
        ("password oak --devices 'site=Süd 5%20'", True, "viewer, limited to site='Süd 5%20'"),
        ("limit oak --devices 'site=oak site=elm'", True, "viewer, limited to site=elm site=oak"),
        ("limit oak --devices all", True, "viewer"),
        ("password oak --role editor --devices all", True, "editor"),
        ("password oak --role editor", False, "viewer, limited to site=oak"),
        ("password oak --devices ''", False, "viewer, limited to site=oak"),
        ("limit oak --devices site=", False, "viewer, limited to site=oak"),
        ("limit oak", False, "viewer, limited to site=oak"),
        ("limit elm --devices site=elm", False, "viewer, limited to site=oak"),
    ],
)
def test_limit_changes_only_when_a_command_names_valid_devices(
    tmp_path: Path, monkeypatch, capsys, command: str, succeeds: bool, listed: str
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO(WORDS))
    assert (main(["console", *shlex.split(command), "--dir", str(tmp_path)]) == 0) == succeeds

    capsys.readouterr()
    assert main(["console", "users", "--dir", str(tmp_path)]) == 0
    assert capsys.readouterr().out == f"oak has the role {listed}\n"


def test_new_user_is_a_viewer_except_while_there_is_no_editor(tmp_path: Path) -> None:
    def add(name, role=None):
        return set_password(tmp_path, name, WORDS, role).role

    assert add("prometheus", "look") == "look"
    assert add("prometheus") == "look"
    assert add("anna") == "change"
    assert add("ben") == "look"
    assert add("anna") == "change"
    assert add("cora", "change") == "change"

    users.remove_user(tmp_path, "anna")
    assert add("dan") == "look"
    users.remove_user(tmp_path, "cora")
    assert add("eve") == "change"


def test_user_who_is_in_both_files_is_limited_and_is_removed_from_both(tmp_path: Path) -> None:
    oak = read_users(tmp_path)["oak"]
    (tmp_path / FILE).write_text(f"oak change {oak.scrypt}\n")
    assert read_users(tmp_path) == {"oak": oak}

    users.remove_user(tmp_path, "oak")
    assert read_users(tmp_path) == {}


@pytest.mark.parametrize("damaged", ["", "all", "site=", "%20"])
def test_damaged_limit_shuts_out_limited_viewers_and_prevents_a_start(tmp_path: Path, damaged: str) -> None:
    set_password(tmp_path, "anna", WORDS)
    running = ConsoleUsers(tmp_path)
    file = tmp_path / LIMITED_FILE
    file.write_text(file.read_text().replace("site=oak", damaged))

    assert list(running.get_current()) == ["anna"]
    with pytest.raises(StopError, match=f"{LIMITED_FILE}:1 is malformed"):
        ConsoleUsers(tmp_path)


def test_session_survives_a_restart_but_not_a_new_limit(tmp_path: Path) -> None:
    file = tmp_path / "sessions.json"
    SessionStore(file).create("token", "oak", read_users(tmp_path), 0, is_stored=True)
    assert SessionStore(file).find("token", read_users(tmp_path), 1) is not None

    set_limit(tmp_path, "oak", "site=elm")
    assert SessionStore(file).find("token", read_users(tmp_path), 2) is None

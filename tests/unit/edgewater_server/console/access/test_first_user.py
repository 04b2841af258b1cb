"""The user that a container or a password file creates at the first start."""

from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.system.processes.container import CONTAINER_VARIABLE
from edgewater_server.console import users
from edgewater_server.console.access.first_user import create_first_user
from edgewater_server.console.users import read_users, remove_user, verify_password
from edgewater_server.stack_files.console_settings import ConsoleSettings


@pytest.fixture(autouse=True)
def _quick_hashes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(users, "_SCRYPT_COST", 1)


def test_container_generates_a_password_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(CONTAINER_VARIABLE, "1")
    printed = "\n".join(create_first_user(tmp_path, "0.0.0.0", ConsoleSettings()))
    file = tmp_path / "console-first-password"
    password = file.read_text().strip()
    assert password not in printed
    assert str(file) in printed
    assert file.stat().st_mode & 0o777 == 0o600
    assert create_first_user(tmp_path, "0.0.0.0", ConsoleSettings()) == []
    assert verify_password(password, read_users(tmp_path)["admin"])
    remove_user(tmp_path, "admin")
    assert not file.exists()
    assert create_first_user(tmp_path, "0.0.0.0", ConsoleSettings()) == []
    assert read_users(tmp_path) == {}


def test_first_password_stays_until_that_password_changes(tmp_path, monkeypatch):
    monkeypatch.setenv(CONTAINER_VARIABLE, "1")
    create_first_user(tmp_path, "0.0.0.0", ConsoleSettings())
    users.set_password(tmp_path, "anna", "three unrelated words")
    remove_user(tmp_path, "anna")
    assert (tmp_path / "console-first-password").exists()

    users.set_password(tmp_path, "admin", "three unrelated words")
    assert not (tmp_path / "console-first-password").exists()


def test_no_user_is_created_if_the_password_cannot_be_written(tmp_path, monkeypatch):
    monkeypatch.setenv(CONTAINER_VARIABLE, "1")
    (tmp_path / "console-first-password").mkdir()
    with pytest.raises(IsADirectoryError):
        create_first_user(tmp_path, "0.0.0.0", ConsoleSettings())
    assert read_users(tmp_path) == {}


@pytest.mark.parametrize(("variable", "host"), [("", "0.0.0.0"), ("1", "127.0.0.1")])
def test_no_user_is_generated_outside_a_container_or_for_loopback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variable: str, host: str
) -> None:
    monkeypatch.setenv(CONTAINER_VARIABLE, variable)
    assert create_first_user(tmp_path, host, ConsoleSettings()) == []
    assert read_users(tmp_path) == {}


def test_password_from_a_file_is_used_and_not_printed(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("three unrelated words\n")
    [line] = create_first_user(tmp_path, "0.0.0.0", ConsoleSettings(admin_password_file=str(tmp_path / "secret")))
    assert "unrelated" not in line
    assert verify_password("three unrelated words", read_users(tmp_path)["admin"])


@pytest.mark.parametrize(("name", "cause"), [("missing", "No such file"), ("short", "8 to 200 characters")])
def test_unusable_password_file_names_the_setting_and_the_cause(tmp_path: Path, name: str, cause: str) -> None:
    (tmp_path / "short").write_text("1234")
    with pytest.raises(SettingsError, match=f"admin_password_file.*{cause}"):
        create_first_user(tmp_path, "0.0.0.0", ConsoleSettings(admin_password_file=str(tmp_path / name)))
    assert read_users(tmp_path) == {}

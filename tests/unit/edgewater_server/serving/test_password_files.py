"""Stored hashes do not include their cost, so these samples fail if the hashing of either file changes."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from edgewater.errors import RetryError
from edgewater_server.console.users import ConsoleUser, read_users, remove_user, set_password, verify_password
from edgewater_server.fleet.ca.sensor_passwords import (
    PasswordHashes,
    add_sensor,
    read_sensors,
    remove_sensor,
    verify_sensor_password,
)
from edgewater_server.serving import password_files


def test_concurrent_changes_of_users_and_sensors_all_last(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    sensors = tmp_path / "passwords"
    names = {f"user{number}" for number in range(6)}

    def add_two_and_remove_one(name: str) -> None:
        for added in (name, f"{name}-old"):
            set_password(tmp_path, added, "plum kettle north")
            add_sensor(sensors, added)
        remove_user(tmp_path, f"{name}-old")
        remove_sensor(sensors, f"{name}-old")

    with ThreadPoolExecutor(len(names)) as threads:
        list(threads.map(add_two_and_remove_one, names))
    assert set(read_users(tmp_path)) == set(read_sensors(sensors)) == names


def test_change_gives_up_if_the_lock_is_never_released(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(password_files, "LOCK_TIMEOUT_S", 0)
    with password_files.lock_password_file(tmp_path / "passwords"), pytest.raises(RetryError, match="has locked"):
        remove_sensor(tmp_path / "passwords", "shelly-7")


def test_stored_console_password_matches_when_typed_with_a_combining_accent() -> None:
    user = ConsoleUser("look", "scrypt$MDEyMzQ1Njc4OWFi$BJ4rLbzKrzeEqk2XsJ8ncBch6Q0plgoNvr35WaYIqRE=")
    assert verify_password("cafe\u0301 au lait", user)


def test_stored_mqtt_password_matches_and_another_does_not() -> None:
    hashes = PasswordHashes("scrypt$MDEyMzQ1Njc4OWFi$WCiaoNlqmuPv+1LtDa/jejGTrTVc9XdAJMf2mboETPM=", "")
    assert verify_sensor_password("abcdefghijkmnpqrstuv", hashes)
    assert not verify_sensor_password("abcdefghijkmnpqrstuw", hashes)

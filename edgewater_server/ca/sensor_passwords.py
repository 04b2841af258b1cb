"""Users with a password: small devices that have no certificate, such as Shelly, Tasmota and an ESP32.

    shelly-7 scrypt$SALT$HASH $7$ITERATIONS$SALT$HASH          a line of the file for each

Passwords are made here, 100 random bits each, and kept as hashes only: scrypt's for the embedded broker, and the one
that Mosquitto reads (PBKDF2, `edgewater mqtt passwords`).

**Delivery**: the file is replaced as a whole; a broker that runs reads it anew. **Bounds**: USERS_MAX users; a check
takes 16 MiB and about 50 ms.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import os
import secrets
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import LimitError, StopError
from edgewater.protocol.names import check_device
from edgewater.system.durable_folders import sync_folder

__all__ = ["PASSWORDS", "Sensor", "add_sensor", "fits", "mosquitto_passwords", "read_sensors", "remove_sensor"]

PASSWORDS = "passwords"
"""The file's name in the folder of a CA."""
USERS_MAX = 10_000
_LETTERS = "abcdefghijkmnpqrstuvwxyz23456789"
"""None that is taken for another one."""
_LENGTH = 20
_SALT_BYTES = 12
_COST = {"n": 2**14, "r": 8, "p": 1}
_ITERATIONS = 1000
"""Of Mosquitto's hash, which it computes while all others wait. Nobody guesses 100 bits, fast or slowly."""


@dataclass(frozen=True, slots=True)
class Sensor:
    """The hashes of a user's password."""

    scrypt: str
    mosquitto: str


def read_sensors(file: Path) -> dict[str, Sensor]:
    """By name; none where there is no file. StopError for a file that is none of ours."""
    try:
        lines = file.read_text("utf-8").splitlines()
    except FileNotFoundError:
        return {}
    except (OSError, UnicodeDecodeError) as error:
        raise StopError(f"{file} cannot be read: {error}") from None
    found = {}
    for number, line in enumerate(lines, 1):
        parts = line.split(" ")
        if len(parts) != 3:
            raise StopError(f"{file}:{number} is no user with two hashes; remove the line, and give the user a new one")
        found[parts[0]] = Sensor(parts[1], parts[2])
    return found


def add_sensor(file: Path, name: str) -> str:
    """A new password for `name`, in the place of the one that it had. RejectError for what is no name."""
    check_device(name)
    sensors = read_sensors(file)
    password = "".join(secrets.choice(_LETTERS) for _ in range(_LENGTH))
    if name not in sensors and len(sensors) >= USERS_MAX:
        raise LimitError("users with a password", len(sensors), USERS_MAX, "`edgewater ca revoke NAME` takes one away")
    _write(file, {**sensors, name: Sensor(_scrypt(password, _salt()), _pbkdf2(password, _salt()))})
    return password


def remove_sensor(file: Path, name: str) -> bool:
    """Take its password away; whether there was one."""
    sensors = read_sensors(file)
    if name not in sensors:
        return False
    _write(file, {one: found for one, found in sensors.items() if one != name})
    return True


def _write(file: Path, sensors: Mapping[str, Sensor]) -> None:
    beside = file.with_name(f".{file.name}.{os.getpid()}")
    text = "".join(f"{name} {one.scrypt} {one.mosquitto}\n" for name, one in sorted(sensors.items()))
    with open(beside, "w", encoding="utf-8", opener=lambda path, flags: os.open(path, flags, 0o600)) as written:
        written.write(text)
        written.flush()
        os.fsync(written.fileno())
    os.replace(beside, file)
    sync_folder(file.parent)


def fits(password: str, sensor: Sensor) -> bool:
    """Whether it is the user's."""
    salt = base64.b64decode(sensor.scrypt.split("$")[1])
    return hmac.compare_digest(_scrypt(password, salt), sensor.scrypt)


def mosquitto_passwords(sensors: Mapping[str, Sensor]) -> str:
    """The text of a `password_file` for Mosquitto 2.0."""
    return "".join(f"{name}:{one.mosquitto}\n" for name, one in sorted(sensors.items()))


def _salt() -> bytes:
    return secrets.token_bytes(_SALT_BYTES)


def _scrypt(password: str, salt: bytes) -> str:
    found = hashlib.scrypt(password.encode(), salt=salt, **_COST, dklen=32)
    return f"scrypt${_coded(salt)}${_coded(found)}"


def _pbkdf2(password: str, salt: bytes) -> str:
    found = hashlib.pbkdf2_hmac("sha512", password.encode(), salt, _ITERATIONS)
    return f"$7${_ITERATIONS}${_coded(salt)}${_coded(found)}"


def _coded(data: bytes) -> str:
    return base64.b64encode(data).decode()

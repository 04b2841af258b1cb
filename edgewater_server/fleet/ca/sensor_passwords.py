"""Store the passwords of small devices that cannot use certificates, such as Shelly, Tasmota and ESP32 devices.

The file has one line per user:

    shelly-7 scrypt$SALT$HASH $7$ITERATIONS$SALT$HASH

Passwords are generated here with 100 random bits, and only their hashes are stored. The embedded broker uses the scrypt
hash. Mosquitto uses the PBKDF2 hash, which `edgewater mqtt passwords` exports.

Guarantees: the file is replaced atomically, and a running embedded broker reloads it.

Limits: there are at most USERS_MAX users. Verifying a password takes 16 MiB and about 50 ms.
"""

import base64
import hashlib
import secrets
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import LimitError
from edgewater.protocol.names import check_device
from edgewater_server.serving.password_files import (
    generate_salt,
    hash_password,
    lock_password_file,
    password_matches,
    read_password_file,
    write_password_file,
)

PASSWORDS = "passwords"
"""The name of the password file in the CA's folder."""
USERS_MAX = 10_000
_ALPHABET = "abcdefghijkmnpqrstuvwxyz23456789"
"""Characters that are easily confused are left out."""
_PASSWORD_LENGTH = 20
_SCRYPT_COST = 1
_PBKDF2_ITERATIONS = 1000
"""This is low because Mosquitto blocks all clients while it hashes. A 100-bit password cannot be guessed anyway."""


@dataclass(frozen=True, slots=True)
class PasswordHashes:
    """The hashes of a user's password."""

    scrypt: str
    mosquitto: str


def read_sensors(file: Path) -> dict[str, PasswordHashes]:
    """Return the hashes by user name, or {} if the file is missing. Raise StopError if it is unreadable or invalid."""
    users = read_password_file(file, "is not a user with two hashes; remove it and enroll the user again")
    return {name: PasswordHashes(*hashes) for name, hashes in users.items()}


def add_sensor(file: Path, name: str) -> str:
    """Generate, store and return a new password for `name`, replacing any old one. Raise RejectError for a bad name."""
    check_device(name)
    password = "".join(secrets.choice(_ALPHABET) for _ in range(_PASSWORD_LENGTH))
    hashes = PasswordHashes(hash_password(password, _SCRYPT_COST), _hash_with_pbkdf2(password, generate_salt()))

    with lock_password_file(file):
        sensors = read_sensors(file)
        if name not in sensors and len(sensors) >= USERS_MAX:
            raise LimitError("users with a password", len(sensors), USERS_MAX, "`edgewater ca revoke NAME` removes one")
        sensors[name] = hashes
        _write_sensors(file, sensors)
    return password


def remove_sensor(file: Path, name: str) -> bool:
    """Delete a user's password, and return True if there was one."""
    with lock_password_file(file):
        sensors = read_sensors(file)
        if sensors.pop(name, None) is None:
            return False
        _write_sensors(file, sensors)
    return True


def _write_sensors(file: Path, sensors: Mapping[str, PasswordHashes]) -> None:
    write_password_file(file, {name: (hashes.scrypt, hashes.mosquitto) for name, hashes in sensors.items()})


def verify_sensor_password(password: str, sensor: PasswordHashes) -> bool:
    """Return True if `password` matches the stored scrypt hash."""
    return password_matches(password, sensor.scrypt, _SCRYPT_COST)


def render_mosquitto_passwords(sensors: Mapping[str, PasswordHashes]) -> str:
    """Return the text of a `password_file` for Mosquitto 2.0."""
    return "".join(f"{name}:{hashes.mosquitto}\n" for name, hashes in sorted(sensors.items()))


def _hash_with_pbkdf2(password: str, salt: bytes) -> str:
    digest = hashlib.pbkdf2_hmac("sha512", password.encode(), salt, _PBKDF2_ITERATIONS)
    return f"$7${_PBKDF2_ITERATIONS}${_encode_base64(salt)}${_encode_base64(digest)}"


def _encode_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()

"""Store the console's users (name, role and password hash) in the file `console-users` of the stack's directory.

    anna change scrypt$SALT$HASH

The stored roles are `look` (viewer) and `change` (editor). Users choose these passwords themselves, so hashing is five
times as expensive as for the random passwords in `ca/sensor_passwords.py`.

Guarantees: the file is replaced atomically, and a running console reloads it at the next request. A console that has
had users never opens by losing them. The empty file `console-had-users` keeps it closed if `console-users` is lost.

Limits: USERS_MAX users. Verifying a password takes 16 MiB, and half a second on a small CPU.
"""

from __future__ import annotations

import logging
import os
import re
import unicodedata
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import LimitError, RejectError, StopError, quote_value
from edgewater.system.file_versions import FileVersion, file_version
from edgewater.tls.identity_files import replace_file
from edgewater_server.password_files import (
    UNMATCHABLE_HASH,
    hash_password,
    is_password_hash,
    lock_password_file,
    password_matches,
    read_password_file,
    write_password_file,
)

__all__ = [
    "FILE",
    "NO_USERS_LEFT",
    "ROLES",
    "ConsoleUser",
    "ConsoleUsers",
    "has_had_users",
    "has_users",
    "read_users",
    "remove_user",
    "set_password",
    "verify_password",
]

FILE = "console-users"
MARKER_FILE = "console-had-users"
NO_USERS_LEFT = (
    "the console has no users left and stays closed; add one with `edgewater console password NAME`. To open it to "
    f"everyone on its machine, delete {FILE} and {MARKER_FILE} in the data folder, and start it again"
)
ROLES = ("look", "change")
USERS_MAX = 100
PASSWORD_CHARACTERS_MIN = 8
PASSWORD_CHARACTERS_MAX = 200
_NAME = re.compile(r"[A-Za-z0-9_.@+-]{1,64}\Z")
_SCRYPT_COST = 5

log = logging.getLogger("edgewater.console")


@dataclass(frozen=True, slots=True)
class ConsoleUser:
    """A user's role and password hash."""

    role: str
    scrypt: str


def has_users(directory: Path) -> bool:
    """Return True if at least one user exists."""
    try:
        return (directory / FILE).stat().st_size > 0
    except OSError:
        return False


def has_had_users(directory: Path) -> bool:
    """Return True if the folder shows that a user exists or has existed."""
    return os.path.lexists(directory / FILE) or os.path.lexists(directory / MARKER_FILE)


def read_users(directory: Path) -> dict[str, ConsoleUser]:
    """Return the users by name (none if there is no file). Raise StopError if the file is unreadable or malformed."""
    users = read_password_file(
        directory / FILE,
        "is malformed; remove the line, then run `edgewater console password NAME`",
        is_valid=lambda role, scrypt: role in ROLES and is_password_hash(scrypt),
    )
    return {name: ConsoleUser(*fields) for name, fields in users.items()}


def set_password(directory: Path, name: str, password: str, role: str = "") -> ConsoleUser:
    """Add a user or change a password. Raise RejectError if the name or the password is invalid.

    Without `role`, an existing user keeps the role, and a new user becomes an editor (`change`).
    """
    if _NAME.match(name) is None:
        raise RejectError(f"invalid user name {quote_value(name)}: use up to 64 ASCII letters, digits, and _ . @ + -")
    if not PASSWORD_CHARACTERS_MIN <= len(password) <= PASSWORD_CHARACTERS_MAX or not password.isprintable():
        raise RejectError(
            f"a password must have {PASSWORD_CHARACTERS_MIN} to {PASSWORD_CHARACTERS_MAX} characters on one line; "
            "three unrelated words make a good one"
        )
    password_hash = hash_password(_normalize(password), _SCRYPT_COST)

    with lock_password_file(directory / FILE):
        users = read_users(directory)
        if name not in users and len(users) >= USERS_MAX:
            advice = "`edgewater console revoke NAME` removes one"
            raise LimitError("users of the console", len(users), USERS_MAX, advice)
        role = role or (users[name].role if name in users else "change")
        users[name] = ConsoleUser(role, password_hash)
        _write_users(directory, users)
    return users[name]


def remove_user(directory: Path, name: str) -> None:
    """Remove a user. Raise RejectError, with the existing names, if there is no such user."""
    with lock_password_file(directory / FILE):
        users = read_users(directory)
        if users.pop(name, None) is None:
            existing = ", ".join(sorted(users)) or "none"
            raise RejectError(f"there is no user {quote_value(name)}; existing users: {existing}")
        _write_users(directory, users)


def _write_users(directory: Path, users: Mapping[str, ConsoleUser]) -> None:
    write_password_file(directory / FILE, {name: (user.role, user.scrypt) for name, user in users.items()})
    _write_marker(directory)


def _write_marker(directory: Path) -> None:
    marker = directory / MARKER_FILE
    try:
        if not marker.exists():
            replace_file(marker, "")
    except OSError as error:
        log.warning("cannot write %s, which keeps the console closed if %s is lost: %s", marker, FILE, error.strerror)


def verify_password(password: str, user: ConsoleUser | None) -> bool:
    """Return True if `password` is correct for `user`.

    An unknown user (None) is checked against a dummy hash, so the response time does not reveal who has an account.
    """
    return password_matches(_normalize(password), UNMATCHABLE_HASH if user is None else user.scrypt, _SCRYPT_COST)


def _normalize(password: str) -> str:
    # Some keyboards send an accented letter as one code point, and others as two.
    return unicodedata.normalize("NFKC", password)


class ConsoleUsers:
    """The users of `directory`, reloaded when their file changes. Without a directory there are no users."""

    def __init__(self, directory: Path | None = None) -> None:
        """Raise StopError if the file is unreadable or malformed, so that the console does not start unprotected."""
        self._directory = directory
        self._version = self._file_version()
        self._users = {} if directory is None else read_users(directory)
        self._has_had_users = directory is not None and has_had_users(directory)
        if directory is not None and self._users:
            _write_marker(directory)  # Earlier releases did not write it.

    def has_had_users(self) -> bool:
        """Return True if everyone must sign in. Once that is so, it stays so while this process runs."""
        if self._directory is not None and not self._has_had_users:
            self._has_had_users = has_had_users(self._directory)
        return self._has_had_users

    def _file_version(self) -> FileVersion:
        return None if self._directory is None else file_version(self._directory / FILE)

    def get_current(self) -> Mapping[str, ConsoleUser]:
        """Return the users by name. If the file has become invalid, return the last valid version."""
        version = self._file_version()
        if self._directory is not None and version != self._version:
            self._version = version
            try:
                self._users = read_users(self._directory)
            except StopError as error:
                log.error("the previous users stay active: %s", error)
        return self._users

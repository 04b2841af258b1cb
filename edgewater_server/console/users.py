"""Who signs in to the console: names, roles and hashes of passwords, in one file of the stack's directory.

    anna change scrypt$SALT$HASH       a line of `console-users` for each

People choose these passwords, so a hash takes five times as long as that of a random one (`sensor_passwords.py`).

**Delivery**: the file is replaced as a whole; a console that runs reads it anew at the next request. **Bounds**:
USERS_MAX users; a check takes 16 MiB, and half a second of a small processor.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import logging
import re
import secrets
import unicodedata
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import LimitError, RejectError, StopError, quoted
from edgewater.tls.identity_files import replace_file

__all__ = ["FILE", "ROLES", "User", "Users", "fits", "has_users", "read_users", "remove_user", "set_password"]

FILE = "console-users"
ROLES = ("look", "change")
USERS_MAX = 100
PASSWORD_CHARACTERS_MIN = 8
PASSWORD_CHARACTERS_MAX = 200
_NAME = re.compile(r"[A-Za-z0-9_.@+-]{1,64}\Z")
_COST = {"n": 2**14, "r": 8, "p": 5}
_SALT_BYTES = 12

log = logging.getLogger("edgewater.console")


@dataclass(frozen=True, slots=True)
class User:
    """What somebody may do, and the hash of the password."""

    role: str
    scrypt: str


_NOBODY = User("", f"scrypt${base64.b64encode(bytes(_SALT_BYTES)).decode()}$")


def has_users(directory: Path) -> bool:
    """Whether anybody can sign in."""
    try:
        return (directory / FILE).stat().st_size > 0
    except OSError:
        return False


def read_users(directory: Path) -> dict[str, User]:
    """By name; none where there is no file. StopError for a file that is none of ours."""
    file = directory / FILE
    try:
        lines = file.read_text("utf-8").splitlines()
    except FileNotFoundError:
        return {}
    except (OSError, UnicodeDecodeError) as error:
        raise StopError(f"{file} cannot be read: {error}") from None
    found = {}
    for number, line in enumerate(lines, 1):
        parts = line.split(" ")
        if len(parts) != 3 or parts[1] not in ROLES or parts[2].count("$") != 2:
            raise StopError(f"{file}:{number} is no user; remove the line, then `edgewater console password NAME`")
        found[parts[0]] = User(parts[1], parts[2])
    return found


def set_password(directory: Path, name: str, password: str, role: str = "") -> User:
    """A new user, or a new password; without `role` it stays what it was, `change` for a new one. RejectError for a
    name or password that cannot be."""
    if _NAME.match(name) is None:
        raise RejectError(f"{quoted(name)} is no name; use up to 64 letters without accents, digits, and _ . @ + -")
    if not PASSWORD_CHARACTERS_MIN <= len(password) <= PASSWORD_CHARACTERS_MAX or not password.isprintable():
        raise RejectError(
            f"a password has {PASSWORD_CHARACTERS_MIN} to {PASSWORD_CHARACTERS_MAX} characters on one line; three "
            "words that do not belong together are a good one"
        )
    users = read_users(directory)
    if name not in users and len(users) >= USERS_MAX:
        raise LimitError("users of the console", len(users), USERS_MAX, "`edgewater console revoke NAME` removes one")
    role = role or (users[name].role if name in users else "change")
    users[name] = User(role, _scrypt(password, secrets.token_bytes(_SALT_BYTES)))
    _write(directory, users)
    return users[name]


def remove_user(directory: Path, name: str) -> None:
    """RejectError names those that there are."""
    users = read_users(directory)
    if users.pop(name, None) is None:
        raise RejectError(f"{quoted(name)} cannot sign in here; these can: {', '.join(sorted(users)) or 'nobody'}")
    _write(directory, users)


def _write(directory: Path, users: Mapping[str, User]) -> None:
    text = "".join(f"{name} {one.role} {one.scrypt}\n" for name, one in sorted(users.items()))
    replace_file(directory / FILE, text, private=True)


def fits(password: str, user: User | None) -> bool:
    """Whether it is the user's; for nobody the answer takes as long."""
    salt = base64.b64decode((user or _NOBODY).scrypt.split("$")[1])
    return hmac.compare_digest(_scrypt(password, salt), (user or _NOBODY).scrypt)


def _scrypt(password: str, salt: bytes) -> str:
    # The same letters come composed from one keyboard and in two parts from another.
    text = unicodedata.normalize("NFKC", password).encode("utf-8", "surrogatepass")
    found = hashlib.scrypt(text, salt=salt, **_COST, dklen=32)
    return f"scrypt${base64.b64encode(salt).decode()}${base64.b64encode(found).decode()}"


class Users:
    """Those of a directory as they are now; without one there are none."""

    def __init__(self, directory: Path | None = None) -> None:
        """StopError as `read_users`: who cannot be told apart must not come in."""
        self._directory = directory
        self._stamp = self._stamped()
        self._found = {} if directory is None else read_users(directory)

    def _stamped(self) -> tuple[int, int] | None:
        try:
            found = None if self._directory is None else (self._directory / FILE).stat()
        except OSError:
            return None
        return None if found is None else (found.st_ino, found.st_mtime_ns)

    def now(self) -> Mapping[str, User]:
        """By name."""
        stamp = self._stamped()
        if self._directory is not None and stamp != self._stamp:
            self._stamp = stamp
            try:
                self._found = read_users(self._directory)
            except StopError as error:
                log.error("the former users stay: %s", error)
        return self._found

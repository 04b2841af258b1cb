"""Store the console's users (name, role and password hash) in the file `console-users` of the stack's directory.

    anna change scrypt$SALT$HASH

The stored roles are `look` (viewer) and `change` (editor). Users choose these passwords themselves, so hashing is five
times as expensive as for the random passwords in `ca/sensor_passwords.py`.

A user with single sign-on has `sso$SALT` in the place of the hash. The first sign-in appends `$DIGEST`, of the issuer
and the subject. The salt keeps earlier sessions from becoming valid again when the same person is linked anew.

Viewers who are limited to some devices are only in `console-limited-users`, with their percent-encoded selector in the
place of the role.

Guarantees: a file is replaced atomically, and a running console reloads it at the next request. A console that has
had users never opens by losing them. The empty file `console-had-users` keeps it closed if `console-users` is lost.

Limits: USERS_MAX users. Verifying a password takes 16 MiB, and half a second on a small CPU.
"""

import hashlib
import json
import logging
import os
import re
import secrets
import unicodedata
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, cast, get_args
from urllib.parse import quote, unquote

from edgewater.errors import LimitError, RejectError, StopError, quote_value
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.tls.identity_files import remove_file, replace_file
from edgewater_server.serving.password_files import (
    UNMATCHABLE_HASH,
    hash_password,
    is_password_hash,
    lock_password_file,
    password_matches,
    read_password_file,
    write_password_file,
)
from lake.devices.selector import ALL, Selector, parse_selector

FILE = "console-users"
LIMITED_FILE = "console-limited-users"
MARKER_FILE = "console-had-users"
FIRST_USER = "admin"
FIRST_PASSWORD_FILE = "console-first-password"  # noqa: S105 - a file's name
"""Has the password that a container generated for FIRST_USER, for as long as that password works."""
NO_USERS_LEFT = (
    "the console has no users left and stays closed; add one with `edgewater console password NAME`. To open it to "
    f"everyone on its machine, delete {FILE} and {MARKER_FILE} in the data folder, and start it again"
)
Role = Literal["look", "change"]
ROLES = get_args(Role)
USERS_MAX = 100
PASSWORD_CHARACTERS_MIN = 8
PASSWORD_CHARACTERS_MAX = 200
_NAME = re.compile(r"[A-Za-z0-9_.@+-]{1,64}\Z")
_SSO_MARKER = re.compile(r"sso\$[0-9a-f]{16}(?:\$[0-9a-f]{64})?")
_SCRYPT_COST = 5
_MALFORMED = "is malformed; remove the line, then run `edgewater console password NAME{options}`"

log = logging.getLogger("edgewater.console")


@dataclass(frozen=True, slots=True)
class ConsoleUser:
    """A user's role, and password hash or marker. A viewer with a `limit` sees only the devices that it selects."""

    role: Role
    scrypt: str
    limit: Selector | None = None

    @property
    def has_sso(self) -> bool:
        """Whether the user has single sign-on, and so no password."""
        return self.scrypt.startswith("sso$")

    @property
    def identity_digest(self) -> str | None:
        """The digest of the provider's account that the first single sign-on has linked."""
        parts = self.scrypt.split("$")
        return parts[2] if self.has_sso and len(parts) == 3 else None


def has_users(directory: Path) -> bool:
    """Return True if at least one user exists."""
    return _has_content(directory / FILE) or _has_content(directory / LIMITED_FILE)


def _has_content(file: Path) -> bool:
    try:
        return file.stat().st_size > 0
    except OSError:
        return False


def has_had_users(directory: Path) -> bool:
    """Return True if the folder shows that a user exists or has existed."""
    return has_users(directory) or os.path.lexists(directory / FILE) or os.path.lexists(directory / MARKER_FILE)


def read_users(directory: Path) -> dict[str, ConsoleUser]:
    """Return the users by name (none if there is no file). Raise StopError if a file is unreadable or malformed."""
    # After a crash or a downgrade, a name can be in both files. The limit then holds.
    return _read_unlimited_users(directory) | _read_limited_users(directory)


def read_limits(directory: Path) -> dict[str, Selector]:
    """Return the limited viewers' selectors by name. Raise StopError as `read_users` does."""
    return {name: user.limit for name, user in read_users(directory).items() if user.limit is not None}


def _read_unlimited_users(directory: Path) -> dict[str, ConsoleUser]:
    users = read_password_file(
        directory / FILE,
        _MALFORMED.format(options=""),
        is_valid=lambda role, scrypt: role in ROLES and _is_credential(scrypt),
    )
    return {name: ConsoleUser(cast("Role", role), scrypt) for name, (role, scrypt) in users.items()}


def _read_limited_users(directory: Path) -> dict[str, ConsoleUser]:
    users = read_password_file(
        directory / LIMITED_FILE,
        _MALFORMED.format(options=" --devices SELECTOR"),
        is_valid=lambda limit, scrypt: _is_stored_limit(limit) and _is_credential(scrypt),
    )
    return {
        name: ConsoleUser("look", scrypt, parse_selector(unquote(limit))) for name, (limit, scrypt) in users.items()
    }


def _is_credential(field: str) -> bool:
    return is_password_hash(field) or _SSO_MARKER.fullmatch(field) is not None


def _is_stored_limit(field: str) -> bool:
    try:
        return parse_selector(unquote(field)) != ALL
    except RejectError:
        return False


def _parse_limit(devices: str) -> Selector | None:
    selector = parse_selector([devices])
    if selector == ALL:
        return None
    if parse_selector(str(selector)) != selector:
        raise RejectError(f"the selector {quote_value(devices)} cannot be stored; select by a site or a label")
    return selector


def set_password(
    directory: Path, name: str, password: str | None, role: Role | None = None, devices: str | None = None
) -> ConsoleUser:
    """Add a user or change a password. Raise RejectError if an argument is invalid.

    Without `role`, an existing user keeps the role, and a new user is a viewer, or an editor if there is none. The
    selector `devices` makes the user a limited viewer, and "all" removes the limit. Without it, the limit stays.
    If `password` is None, the user gets single sign-on instead, and is not yet linked to an account of the provider.
    """
    if _NAME.match(name) is None:
        raise RejectError(f"invalid user name {quote_value(name)}: use up to 64 ASCII letters, digits, and _ . @ + -")
    credential = f"sso${secrets.token_hex(8)}" if password is None else _hash_new_password(password)

    with lock_password_file(directory / FILE):
        users = read_users(directory)
        if name not in users and len(users) >= USERS_MAX:
            advice = "`edgewater console revoke NAME` removes one"
            raise LimitError("users of the console", len(users), USERS_MAX, advice)

        if password is None and (twin := _find_sso_name(users, name)) not in (None, name):
            raise RejectError(f"{twin} has single sign-on already, which ignores case; write the name that way")

        has_editor = any(other.role == "change" for other in users.values())
        user = users.get(name, ConsoleUser("look" if has_editor else "change", credential))
        if devices is not None:
            user = replace(user, role="look", limit=_parse_limit(devices))
        if role == "change" and user.limit is not None:
            raise RejectError(f"an editor cannot be limited to {user.limit}; use `--role viewer` or `--devices all`")

        users[name] = replace(user, role=role or user.role, scrypt=credential)
        _write_users(directory, users, name)
        if name == FIRST_USER:
            _remove_outdated_first_password(directory, password)
    return users[name]


def _hash_new_password(password: str) -> str:
    if not PASSWORD_CHARACTERS_MIN <= len(password) <= PASSWORD_CHARACTERS_MAX or not password.isprintable():
        raise RejectError(
            f"a password must have {PASSWORD_CHARACTERS_MIN} to {PASSWORD_CHARACTERS_MAX} characters on one line; "
            "three unrelated words make a good one"
        )
    return hash_password(_normalize(password), _SCRYPT_COST)


def _remove_outdated_first_password(directory: Path, password: str | None) -> None:
    file = directory / FIRST_PASSWORD_FILE
    if file.exists() and (password is None or file.read_bytes().strip() != password.encode()):
        remove_file(file)


def link_identity(directory: Path, issuer: str, subject: str, claimed_name: str | None) -> tuple[str, ConsoleUser]:
    """Return the name and the user of a provider's account. Raise RejectError if there is none.

    An account that is new is linked to the user `claimed_name`, if that one has single sign-on and no account yet.
    """
    digest = hashlib.sha256(json.dumps([issuer, subject]).encode()).hexdigest()
    with lock_password_file(directory / FILE):
        users = read_users(directory)
        for linked_name, user in users.items():
            if user.identity_digest == digest:
                return linked_name, user

        name = None if claimed_name is None else _find_sso_name(users, claimed_name)
        if name is None:
            raise RejectError(f"{quote_value(claimed_name)} is not a user with single sign-on")
        if users[name].identity_digest is not None:
            raise RejectError(
                f"{name} is linked to another account of the provider; if this is the same person, run "
                f"`edgewater console password {name} --sso`"
            )

        users[name] = replace(users[name], scrypt=f"{users[name].scrypt}${digest}")
        _write_users(directory, users, name)
    return name, users[name]


def _find_sso_name(users: Mapping[str, ConsoleUser], wanted: str) -> str | None:
    if not wanted.isascii():  # In lower case, the Kelvin sign would match the letter k.
        return None
    return next((name for name, user in users.items() if user.has_sso and name.lower() == wanted.lower()), None)


def set_limit(directory: Path, name: str, devices: str) -> ConsoleUser:
    """Change a viewer's selector, and keep the password. Raise RejectError if it is invalid or `name` is no viewer."""
    with lock_password_file(directory / FILE):
        users = read_users(directory)
        _check_user_exists(users, name)
        if users[name].role != "look":
            raise RejectError(f"{name} is an editor; `edgewater console password {name} --role viewer` changes that")

        users[name] = replace(users[name], limit=_parse_limit(devices))
        _write_users(directory, users, name)
    return users[name]


def remove_user(directory: Path, name: str) -> None:
    """Remove a user. Raise RejectError, with the existing names, if there is no such user."""
    with lock_password_file(directory / FILE):
        users = read_users(directory)
        _check_user_exists(users, name)
        del users[name]
        _write_users(directory, users, name)
        if name == FIRST_USER:
            remove_file(directory / FIRST_PASSWORD_FILE)


def _check_user_exists(users: Mapping[str, ConsoleUser], name: str) -> None:
    if name not in users:
        existing = ", ".join(sorted(users)) or "none"
        raise RejectError(f"there is no user {quote_value(name)}; existing users: {existing}")


def _write_users(directory: Path, users: Mapping[str, ConsoleUser], changed_name: str) -> None:
    unlimited: dict[str, tuple[str, str]] = {}
    limited = {}
    for name, user in users.items():
        if user.limit is None:
            unlimited[name] = (user.role, user.scrypt)
        else:
            limited[name] = (quote(str(user.limit), safe="=*,/"), user.scrypt)

    files = [(FILE, unlimited)]
    if limited or (directory / LIMITED_FILE).exists():
        files.append((LIMITED_FILE, limited))
    # A user who moves to the other file is added there first, so that a crash cannot lose them.
    if changed_name in limited:
        files.reverse()

    for file_name, lines in files:
        write_password_file(directory / file_name, lines)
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

    An unknown user (None) or one with single sign-on is checked against a dummy hash, so the response time does not
    reveal who has an account.
    """
    stored_hash = UNMATCHABLE_HASH if user is None or user.has_sso else user.scrypt
    return password_matches(_normalize(password), stored_hash, _SCRYPT_COST)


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

    def _file_version(self) -> list[FileVersion]:
        if self._directory is None:
            return []
        return [file_version(self._directory / name) for name in (FILE, LIMITED_FILE)]

    def get_current(self) -> Mapping[str, ConsoleUser]:
        """Return the users by name. While their file is invalid, unlimited users stay, and limited ones are refused."""
        version = self._file_version()
        if self._directory is not None and version != self._version:
            self._version = version
            self._users = self._reload(self._directory)
        return self._users

    def _reload(self, directory: Path) -> dict[str, ConsoleUser]:
        try:
            users = _read_unlimited_users(directory)
        except StopError as error:
            log.error("the previous users stay active: %s", error)
            users = {name: user for name, user in self._users.items() if user.limit is None}

        try:
            return users | _read_limited_users(directory)
        except StopError as error:
            log.error("limited viewers cannot sign in: %s", error)
            return users

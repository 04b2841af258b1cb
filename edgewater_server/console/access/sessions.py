"""Keep the console's sessions, and store those of browsers so that they survive a restart.

A session has a digest of its user's record from the time of sign-in. It ends as soon as that record changes: with a new
password, role or limit, or the user's removal. The caller passes the time, in Unix seconds.

Guarantees: the file has only hashes of tokens, and only its owner can read it. A session that `end()` has removed is
gone from the disk too. A file that is damaged or cannot be written only makes users sign in again.

Limits: a user has at most SESSIONS_PER_USER_MAX sessions, and the least recently used one is dropped first. A session
expires IDLE_TIMEOUT_S after its last use, or LIFETIME_S after its start (SSO_LIFETIME_S with single sign-on). The last
use is saved every SAVE_INTERVAL_S.
"""

import hashlib
import logging
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from edgewater.errors import RetryError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import sync_folder
from edgewater_server.console.users import ConsoleUser

FOLDER = "console-sessions"
"""It has a file for each port, because several consoles may serve one stack, each with cookies of its own."""
SESSIONS_PER_USER_MAX = 20
IDLE_TIMEOUT_S = 24 * 3600.0
LIFETIME_S = 30 * 24 * 3600.0
SSO_LIFETIME_S = 12 * 3600.0
"""The provider is asked only at a sign-in, so a person whom it disables keeps access for this long."""
SAVE_INTERVAL_S = 600.0

log = logging.getLogger("edgewater.console")


class ConsoleSession(msgspec.Struct):
    """The session of one browser or program."""

    name: str
    user_digest: str
    began_s: float
    used_s: float
    is_stored: bool

    def is_expired(self, users: Mapping[str, ConsoleUser], now_s: float) -> bool:
        """Return True if the session has timed out, or its user has changed."""
        user = users.get(self.name)
        if user is None or _digest_user(user) != self.user_digest:
            return True
        return now_s >= min(self.used_s + IDLE_TIMEOUT_S, self.began_s + get_lifetime_s(user))


def get_lifetime_s(user: ConsoleUser) -> float:
    """Return how long a session of `user` can last."""
    return SSO_LIFETIME_S if user.has_sso else LIFETIME_S


class SessionStore:
    """The active sessions, by the hashes of their secret tokens. Without a `file`, none is stored."""

    def __init__(self, file: Path | None = None) -> None:
        self._file = file
        self._sessions = {} if file is None else _read_sessions(file)
        self._saved_s = 0.0

    def create(
        self, token: str, name: str, users: Mapping[str, ConsoleUser], now_s: float, *, is_stored: bool = False
    ) -> ConsoleSession:
        """Start a session for the user `name`, and drop expired and surplus sessions."""
        active = {key: other for key, other in self._sessions.items() if not other.is_expired(users, now_s)}
        newest_first = sorted(
            ((other.used_s, key) for key, other in active.items() if other.name == name), reverse=True
        )
        for _, key in newest_first[SESSIONS_PER_USER_MAX - 1 :]:
            del active[key]
        has_dropped_stored = any(other.is_stored for key, other in self._sessions.items() if key not in active)
        session = ConsoleSession(name, _digest_user(users[name]), now_s, now_s, is_stored)
        self._sessions = {**active, _digest(token): session}
        if is_stored or has_dropped_stored:
            self._save_if_possible(now_s)
        return session

    def find(self, token: str, users: Mapping[str, ConsoleUser], now_s: float) -> ConsoleSession | None:
        """Return the valid session for `token` and mark it as used, or return None."""
        session = self._sessions.get(_digest(token))
        if session is None:
            return None
        is_expired = session.is_expired(users, now_s)
        if is_expired:
            del self._sessions[_digest(token)]
        else:
            session.used_s = now_s
        if session.is_stored and (is_expired or abs(now_s - self._saved_s) >= SAVE_INTERVAL_S):
            self._save_if_possible(now_s)
        return None if is_expired else session

    def end(self, token: str) -> None:
        """Remove a session, if it exists. Raise RetryError, and keep it, if it would return after a restart."""
        session = self._sessions.pop(_digest(token), None)
        if session is None or not session.is_stored or self._file is None:
            return
        try:
            self._save()
        except OSError:
            try:
                _delete_file(self._file)  # This works on a full disk too.
            except OSError as error:
                self._sessions[_digest(token)] = session
                raise RetryError(f"the session cannot be removed from {self._file}: {error.strerror}") from None

    def _save_if_possible(self, now_s: float) -> None:
        self._saved_s = now_s
        try:
            self._save()
        except OSError as error:
            log.warning("users must sign in again after a restart: cannot write %s: %s", self._file, error.strerror)

    def _save(self) -> None:
        if self._file is None:
            return
        self._file.parent.mkdir(mode=0o700, exist_ok=True)
        with open_replacement(self._file, Sync.FILE_AND_FOLDER, mode=0o600) as file:
            file.write(msgspec.json.encode({key: item for key, item in self._sessions.items() if item.is_stored}))

    def __len__(self) -> int:
        return len(self._sessions)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _digest_user(user: ConsoleUser) -> str:
    record = f"{user.role} {user.scrypt}"
    if user.limit is not None:
        record += f" {user.limit}"
    return _digest(record)


def _delete_file(file: Path) -> None:
    with suppress(FileNotFoundError):
        file.stat()  # On a read-only disk, unlink() fails even if there is no such file.
        file.unlink()
        sync_folder(file.parent)


def _read_sessions(file: Path) -> dict[str, ConsoleSession]:
    try:
        return msgspec.json.decode(file.read_bytes(), type=prepare_type(dict[str, ConsoleSession]))
    except FileNotFoundError:
        return {}
    except (OSError, *DECODE_ERRORS) as error:
        log.warning("users must sign in again: cannot read %s: %s", file, error)
        return {}

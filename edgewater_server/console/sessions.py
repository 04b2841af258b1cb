"""Keep the console's sessions in memory. The caller passes the time, in seconds of any monotonic clock.

A session stores the user record from the time of sign-in. It ends as soon as that record changes: with a new password,
a new role, or the user's removal.

Guarantees: sessions are not persisted, so users sign in again after a restart.

Limits: a user has at most SESSIONS_PER_USER_MAX sessions, and the least recently used one is dropped first. A session
expires IDLE_TIMEOUT_S after its last use, or LIFETIME_S after its start.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from .users import ConsoleUser

__all__ = ["LIFETIME_S", "ConsoleSession", "SessionStore"]

SESSIONS_PER_USER_MAX = 20
IDLE_TIMEOUT_S = 24 * 3600.0
LIFETIME_S = 30 * 24 * 3600.0


@dataclass(slots=True)
class ConsoleSession:
    """The session of one browser or program."""

    name: str
    user: ConsoleUser
    began_s: float
    used_s: float

    def is_expired(self, users: Mapping[str, ConsoleUser], now_s: float) -> bool:
        """Return True if the session has timed out, or its user has changed."""
        timed_out = now_s >= min(self.used_s + IDLE_TIMEOUT_S, self.began_s + LIFETIME_S)
        return timed_out or users.get(self.name) != self.user


class SessionStore:
    """The active sessions, keyed by their secret tokens."""

    def __init__(self) -> None:
        self._sessions: dict[str, ConsoleSession] = {}

    def create(self, token: str, name: str, users: Mapping[str, ConsoleUser], now_s: float) -> ConsoleSession:
        """Start a session for the user `name`, and drop expired and surplus sessions."""
        active = {key: other for key, other in self._sessions.items() if not other.is_expired(users, now_s)}
        user_sessions = sorted((other.used_s, key) for key, other in active.items() if other.name == name)
        for _, key in (
            user_sessions[: len(user_sessions) + 1 - SESSIONS_PER_USER_MAX]
            if len(user_sessions) >= SESSIONS_PER_USER_MAX
            else ()
        ):
            del active[key]
        self._sessions = active
        active[token] = session = ConsoleSession(name, users[name], now_s, now_s)
        return session

    def find(self, token: str, users: Mapping[str, ConsoleUser], now_s: float) -> ConsoleSession | None:
        """Return the valid session for `token` and mark it as used, or return None."""
        session = self._sessions.get(token)
        if session is None:
            return None
        if session.is_expired(users, now_s):
            del self._sessions[token]
            return None
        session.used_s = now_s
        return session

    def end(self, token: str) -> None:
        """Remove a session, if it exists."""
        self._sessions.pop(token, None)

    def __len__(self) -> int:
        return len(self._sessions)

"""Who is signed in to the console. Pure: time comes as an argument, in seconds of any clock that does not go back.

A session holds the user as it was when it began, and is over as soon as that one is another: with a new password, a new
role, or none any more.

**Delivery**: forgotten with the process; people sign in anew. **Bounds**: EACH_MAX sessions a user, the one unused for
longest goes first; a session ends UNUSED_S after its last use, and after LIFE_S.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from .users import User

__all__ = ["LIFE_S", "Session", "Sessions"]

EACH_MAX = 20
UNUSED_S = 24 * 3600.0
LIFE_S = 30 * 24 * 3600.0


@dataclass(slots=True)
class Session:
    """Of one browser, or one program."""

    name: str
    user: User
    began_s: float
    used_s: float

    def over(self, users: Mapping[str, User], now_s: float) -> bool:
        """Whether it has ended."""
        old = now_s >= min(self.used_s + UNUSED_S, self.began_s + LIFE_S)
        return old or users.get(self.name) != self.user


class Sessions:
    """By their secret tokens."""

    def __init__(self) -> None:
        self._sessions: dict[str, Session] = {}

    def begin(self, token: str, name: str, users: Mapping[str, User], now_s: float) -> Session:
        """Of `name`, one of `users`."""
        kept = {key: one for key, one in self._sessions.items() if not one.over(users, now_s)}
        own = sorted((one.used_s, key) for key, one in kept.items() if one.name == name)
        for _, key in own[: len(own) + 1 - EACH_MAX] if len(own) >= EACH_MAX else ():
            del kept[key]
        self._sessions = kept
        kept[token] = found = Session(name, users[name], now_s, now_s)
        return found

    def find(self, token: str, users: Mapping[str, User], now_s: float) -> Session | None:
        """The one with this token, used now."""
        found = self._sessions.get(token)
        if found is None:
            return None
        if found.over(users, now_s):
            del self._sessions[token]
            return None
        found.used_s = now_s
        return found

    def end(self, token: str) -> None:
        """Sign out."""
        self._sessions.pop(token, None)

    def __len__(self) -> int:
        return len(self._sessions)

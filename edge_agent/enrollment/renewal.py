"""Keeps an agent's client certificate fresh while it runs: asks the CA in a thread, and notices what has changed.

It asks soon after the start, then once a day, or each tenth of a certificate's life where that is shorter, and at two
thirds of that life, when the CA gives a new one. After a failure it asks again with back-off, and soon when the
agent has no connection: the broker may have the certificate of a new CA, or this client certificate may be revoked.

**Bounds**: one thread, for as long as one renewal takes; a pause of at most a day; an alarm from ALARM_AT of a
certificate's life on, while it is not renewed.
"""

from __future__ import annotations

import logging
import random
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from edgewater.errors import EdgewaterError, RetryError, StopError
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock, moment
from edgewater.tls.certificate import Holder
from edgewater.tls.identity import holder_of, stamp_of

from .client import expired, renew

__all__ = ["IdentityUpkeep"]

INTERVAL_S = 24 * 3600.0
RENEWED_AT = 2 / 3
ALARM_AT = 5 / 6
_PAUSE_MIN_S = 30.0
_FIRST_MAX_S = 60.0
_UNCONNECTED_S = 600.0

log = logging.getLogger("edgewater.identity")


class IdentityUpkeep:
    """Of the client certificate in `directory`; `poll` it often, from one thread."""

    def __init__(
        self, directory: Path, clock: Clock, generator: random.Random, renew: Callable[[Path], Holder] = renew
    ) -> None:
        """SettingsError when there is no identity."""
        self._directory = directory
        self._clock = clock
        self._random = generator
        self._renew = renew
        self.holder = holder_of(directory)
        self._stamp = stamp_of(directory)
        self._failures = 0
        self._thread: threading.Thread | None = None
        self._found: EdgewaterError | None = None
        self._connected = True
        self._refused = False
        self._renamed = ""
        self.last_error = ""
        # Not all at once, after a power cut for instance.
        self._next_at_s = clock.monotonic_s() + generator.uniform(0, min(_FIRST_MAX_S, self._interval_s()))

    def _interval_s(self) -> float:
        return min(INTERVAL_S, (self.holder.until_s - self.holder.from_s) / 10)

    def _pause_s(self) -> float:
        """The longest until the next time."""
        return self._interval_s() if self._connected else min(_UNCONNECTED_S, self._interval_s())

    def poll(self, connected: bool) -> bool:
        """Do what is due; whether the client certificate is another one since the last call. `connected`: to a
        broker."""
        now_s = self._clock.monotonic_s()
        if self._connected and not connected:
            # Of all that lost the same broker, few at once.
            self._next_at_s = min(self._next_at_s, now_s + self._random.uniform(0, min(_FIRST_MAX_S, self._pause_s())))
        self._connected = connected
        if self._thread is not None and not self._thread.is_alive():
            self._thread = None
            self._judge(self._found, now_s)
        if self._thread is None and now_s >= self._next_at_s:
            self._thread = threading.Thread(target=self._ask, name="renewal", daemon=True)
            self._thread.start()
        return self._look(now_s)

    def _ask(self) -> None:
        try:
            self._renew(self._directory)
            self._found = None
        except EdgewaterError as error:
            self._found = error
        except Exception as error:  # noqa: BLE001 - told as any other; the agent goes on
            self._found = RetryError(f"{type(error).__name__}: {error}")

    def _judge(self, found: EdgewaterError | None, now_s: float) -> None:
        """Plan the next time."""
        error = "" if found is None else str(found)
        if error and error != self.last_error:
            log.warning("the identity is not renewed: %s", error)
        self.last_error, self._refused = error, isinstance(found, StopError)
        longest_s = self._pause_s()
        if error:
            self._failures += 1
            backoff = Backoff(_PAUSE_MIN_S, longest_s, jitter=0.5, generator=self._random)
            self._next_at_s = now_s + backoff.after_s(self._failures)
            return
        self._failures = 0
        left_s = self.holder.at(RENEWED_AT) - self._clock.time_us() / 1e6
        self._next_at_s = now_s + (min(longest_s, left_s) if left_s > 0 else longest_s)

    def _look(self, now_s: float) -> bool:
        """Read the files anew when they have changed."""
        stamp = stamp_of(self._directory)
        if stamp == self._stamp:
            return False
        self._stamp = stamp
        try:
            found = holder_of(self._directory)
        except EdgewaterError as error:
            self.last_error = str(error)
            return False
        self._renamed = found.name if found.name != self.holder.name else ""
        if self._renamed or found == self.holder:
            return False
        log.info("the certificate of %s is good until %s", found.name, moment(found.until_s))
        self.holder, self.last_error, self._refused, self._failures = found, "", False, 0
        self._next_at_s = min(self._next_at_s, now_s + self._interval_s())
        return True

    @property
    def problem(self) -> str:
        """What a person has to know, or nothing."""
        now_s = self._clock.time_us() / 1e6
        if self._renamed:
            return f"{self._directory} is the identity of {self._renamed} now; start the agent again"
        if now_s >= self.holder.until_s:
            return expired(self.holder, self._directory)
        if self._refused:
            return self.last_error
        if now_s < self.holder.at(ALARM_AT):
            return ""
        why = self.last_error or "the authority gave no new one yet"
        return f"the certificate of {self.holder.name} ends on {moment(self.holder.until_s)} and is not renewed: {why}"

    def status(self) -> dict[str, Any]:
        """For the status file; times in Unix seconds."""
        return {
            "name": self.holder.name,
            "expires_at": self.holder.until_s,
            "renews_at": self.holder.at(RENEWED_AT),
            "last_error": self.last_error,
        }

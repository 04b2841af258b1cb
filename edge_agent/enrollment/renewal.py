"""Renew a running agent's client certificate in a background thread, and detect when its files change.

The CA is contacted soon after startup, and then once a day or every tenth of the certificate's lifetime, whichever is
shorter. It is also contacted at two thirds of the lifetime, when it issues a new certificate. Failures are retried with
backoff. The CA is contacted sooner while the agent is disconnected, because the broker may have switched to a new CA or
this certificate may have been revoked.

Limits: there is at most one thread, for the duration of one renewal. A service alert is raised once ALERT_AT of the
lifetime has passed without a renewal.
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
    """Keeps the client certificate in `directory` current. Call `poll()` often, always from the same thread."""

    def __init__(
        self, directory: Path, clock: Clock, generator: random.Random, renew: Callable[[Path], Holder] = renew
    ) -> None:
        """Raise SettingsError if `directory` has no certificate."""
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
        # The jitter keeps devices from contacting the CA all at once, for example after a power failure.
        self._next_at_s = clock.monotonic_s() + generator.uniform(0, min(_FIRST_MAX_S, self._interval_s()))

    def _interval_s(self) -> float:
        return min(INTERVAL_S, (self.holder.until_s - self.holder.from_s) / 10)

    def _pause_s(self) -> float:
        """Return the longest allowed delay before the next attempt."""
        return self._interval_s() if self._connected else min(_UNCONNECTED_S, self._interval_s())

    def poll(self, connected: bool) -> bool:
        """Start a renewal if one is due, and return True if the certificate has changed since the last call.

        `connected` is whether the agent is connected to a broker.
        """
        now_s = self._clock.monotonic_s()
        if self._connected and not connected:
            # The jitter spreads out the devices that lost the same broker.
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
        except Exception as error:  # noqa: BLE001 - reported like any other failure, so the agent keeps running
            self._found = RetryError(f"{type(error).__name__}: {error}")

    def _judge(self, failure: EdgewaterError | None, now_s: float) -> None:
        error = "" if failure is None else str(failure)
        if error and error != self.last_error:
            log.warning("the identity is not renewed: %s", error)
        self.last_error = error
        self._refused = isinstance(failure, StopError)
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
        """Reload the certificate if its files have changed. Return True if it is a new one for the same name."""
        stamp = stamp_of(self._directory)
        if stamp == self._stamp:
            return False
        self._stamp = stamp
        try:
            holder = holder_of(self._directory)
        except EdgewaterError as error:
            self.last_error = str(error)
            return False
        self._renamed = holder.name if holder.name != self.holder.name else ""
        if self._renamed or holder == self.holder:
            return False
        log.info("the certificate of %s is valid until %s", holder.name, moment(holder.until_s))
        self.holder = holder
        self.last_error = ""
        self._refused = False
        self._failures = 0
        self._next_at_s = min(self._next_at_s, now_s + self._interval_s())
        return True

    @property
    def problem(self) -> str:
        """A warning for the operator, or an empty string."""
        now_s = self._clock.time_us() / 1e6
        if self._renamed:
            return f"{self._directory} is the identity of {self._renamed} now; start the agent again"
        if now_s >= self.holder.until_s:
            return expired(self.holder, self._directory)
        if self._refused:
            return self.last_error
        if now_s < self.holder.at(ALARM_AT):
            return ""
        reason = self.last_error or "the CA has not issued a new one yet"
        return (
            f"the certificate of {self.holder.name} ends on {moment(self.holder.until_s)} and is not renewed: {reason}"
        )

    def status(self) -> dict[str, Any]:
        """Return the fields for the status file. Times are in Unix seconds."""
        return {
            "name": self.holder.name,
            "expires_at": self.holder.until_s,
            "renews_at": self.holder.at(RENEWED_AT),
            "last_error": self.last_error,
        }

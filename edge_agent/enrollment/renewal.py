"""Renew a running agent's client certificate in a background thread, and detect when its files change.

The CA is contacted soon after startup, and then once a day or every tenth of the certificate's lifetime, whichever is
shorter. It is also contacted at two thirds of the lifetime, when it issues a new certificate. Failures are retried with
backoff. The CA is contacted sooner while the agent is disconnected, because the broker may have switched to a new CA or
this certificate may have been revoked. A device that starts with an expired certificate asks within seconds.
`request_contact()` brings a contact forward, at most once in REQUESTED_INTERVAL_S.

An agent that runs only briefly calls `renew_if_due()` instead. It keeps the time of its last contact with the CA as the
modification time of the file RENEWAL.

Limits: there is at most one thread, for the duration of one renewal. A service alert is raised once ALERT_AT of the
lifetime has passed without a renewal, or as soon as the CA's response cannot be stored.
"""

from __future__ import annotations

import errno
import functools
import logging
import math
import os
import random
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from edgewater.errors import EdgewaterError, RetryError, StopError
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock, format_utc_minute
from edgewater.tls.certificate import CertificateInfo
from edgewater.tls.http_proxy import parse_proxy
from edgewater.tls.identity import identity_file_versions, read_certificate_info
from edgewater.tls.identity_files import RENEWAL

from .client import RENEW_AT, can_renew_after_expiry, describe_expired_certificate, renew

INTERVAL_S = 24 * 3600.0
REQUESTED_INTERVAL_S = 600.0
ALERT_AT = 5 / 6
_BACKOFF_MIN_S = 30.0
_JITTER_MAX_S = 60.0
_EXPIRED_JITTER_MAX_S = 5.0
_DISCONNECTED_INTERVAL_S = 600.0
_DISK_ERRNOS = (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO)

log = logging.getLogger("edgewater.identity")


class _UnwritableError(RetryError):
    """The identity's disk is full, read-only or failing."""


def create_renewer(directory: Path, proxy_url: str, clock: Clock) -> CertificateRenewer:
    """Return a renewer that reaches the CA through the proxy at `proxy_url`, or directly if that is empty."""
    renew_through_proxy = functools.partial(renew, proxy=parse_proxy(proxy_url))
    return CertificateRenewer(directory, clock, random.SystemRandom(), renew_through_proxy)


class CertificateRenewer:
    """Keeps the client certificate in `directory` current. Call `poll()` often, always from the same thread."""

    def __init__(
        self, directory: Path, clock: Clock, generator: random.Random, renew: Callable[[Path], CertificateInfo] = renew
    ) -> None:
        """Raise SettingsError if `directory` has no certificate."""
        self._directory = directory
        self._clock = clock
        self._random = generator
        self._renew = renew
        self.holder = read_certificate_info(directory)
        self._stamp = identity_file_versions(directory)
        self._failures = 0
        self._thread: threading.Thread | None = None
        self._attempt_error: EdgewaterError | None = None
        self._connected = True
        self._refused = False
        self._is_unwritable = False
        self._renamed = ""
        self.last_error = ""
        self._request_due_s = math.inf
        """When the requested contact is due. It is apart from `_next_at_s`, which the end of each attempt replaces."""
        self._requests_deferred_until_s = -math.inf
        # The jitter keeps devices from contacting the CA all at once, for example after a power failure.
        jitter_max_s = _EXPIRED_JITTER_MAX_S if self._has_expired() else _JITTER_MAX_S
        self._next_at_s = clock.monotonic_s() + generator.uniform(0, min(jitter_max_s, self._interval_s()))

    def _has_expired(self) -> bool:
        return self._clock.time_us() / 1e6 >= self.holder.until_s

    def _interval_s(self) -> float:
        return min(INTERVAL_S, (self.holder.until_s - self.holder.from_s) / 10)

    def _max_delay_s(self) -> float:
        """Return the longest allowed delay before the next attempt."""
        return self._interval_s() if self._connected else min(_DISCONNECTED_INTERVAL_S, self._interval_s())

    def request_contact(self) -> None:
        """Have the CA contacted soon. A request that follows another too closely is deferred."""
        if self._request_due_s == math.inf:
            earliest_s = max(self._clock.monotonic_s(), self._requests_deferred_until_s)
            self._request_due_s = earliest_s + self._random.uniform(0, _JITTER_MAX_S)

    def poll(self, connected: bool) -> bool:
        """Start a renewal if one is due, and return True if the certificate has changed since the last call.

        `connected` is whether the agent is connected to a broker.
        """
        now_s = self._clock.monotonic_s()
        if self._connected and not connected:
            # The jitter spreads out the devices that lost the same broker.
            self._next_at_s = min(
                self._next_at_s, now_s + self._random.uniform(0, min(_JITTER_MAX_S, self._max_delay_s()))
            )
        self._connected = connected
        if self._thread is not None and not self._thread.is_alive():
            self._thread = None
            self._schedule_next_attempt(self._attempt_error, now_s)
        if self._thread is None and now_s >= min(self._next_at_s, self._request_due_s):
            if self._request_due_s != math.inf:  # Any contact that starts after a request fulfills it.
                self._request_due_s = math.inf
                self._requests_deferred_until_s = now_s + REQUESTED_INTERVAL_S
            self._thread = threading.Thread(target=self._attempt_renewal, name="renewal", daemon=True)
            self._thread.start()
        return self._reload_if_changed(now_s)

    def renew_if_due(self) -> None:
        """Contact the CA if a new certificate or the daily revocation list is due, and wait for its answer."""
        now_s = self._clock.time_us() / 1e6
        contact_file = self._directory / RENEWAL
        if not contact_file.exists():
            return  # The certificate is from another CA.
        has_recent_contact = abs(now_s - contact_file.stat().st_mtime) < self._interval_s()
        if has_recent_contact and now_s < self.holder.time_at_fraction(RENEW_AT):
            return
        self._attempt_renewal()
        self._schedule_next_attempt(self._attempt_error, self._clock.monotonic_s())
        self._reload_if_changed(self._clock.monotonic_s())
        if self._attempt_error is None:
            try:
                os.utime(contact_file, (now_s, now_s))
            except OSError as error:
                log.warning("cannot touch %s: %s; every run asks the CA again", contact_file, error.strerror)

    def _attempt_renewal(self) -> None:
        try:
            self._renew(self._directory)
            self._attempt_error = None
        except EdgewaterError as error:
            self._attempt_error = error
        except Exception as error:  # noqa: BLE001 - reported like any other failure, so the agent keeps running
            if isinstance(error, OSError) and error.errno in _DISK_ERRNOS:
                self._attempt_error = _UnwritableError(f"{self._directory} cannot be written: {error.strerror}")
            else:
                self._attempt_error = RetryError(f"{type(error).__name__}: {error}")

    def _schedule_next_attempt(self, failure: EdgewaterError | None, now_s: float) -> None:
        error = "" if failure is None else str(failure)
        if error and error != self.last_error:
            log.warning("the identity is not renewed: %s", error)
        self.last_error = error
        self._refused = isinstance(failure, StopError)
        self._is_unwritable = isinstance(failure, _UnwritableError)
        longest_s = self._max_delay_s()
        if error:
            self._failures += 1
            backoff = Backoff(_BACKOFF_MIN_S, longest_s, jitter=0.5, generator=self._random)
            self._next_at_s = now_s + backoff.after_s(self._failures)
            return
        self._failures = 0
        left_s = self.holder.time_at_fraction(RENEW_AT) - self._clock.time_us() / 1e6
        self._next_at_s = now_s + (min(longest_s, left_s) if left_s > 0 else longest_s)

    def _reload_if_changed(self, now_s: float) -> bool:
        """Reload the certificate if its files have changed. Return True if it is a new one for the same name."""
        stamp = identity_file_versions(self._directory)
        if stamp == self._stamp:
            return False
        self._stamp = stamp
        try:
            holder = read_certificate_info(self._directory)
        except EdgewaterError as error:
            self.last_error = str(error)
            return False
        self._renamed = holder.name if holder.name != self.holder.name else ""
        if self._renamed or holder == self.holder:
            return False
        log.info("the certificate of %s is valid until %s", holder.name, format_utc_minute(holder.until_s))
        self.holder = holder
        self.last_error = ""
        self._refused = self._is_unwritable = False
        self._failures = 0
        self._next_at_s = min(self._next_at_s, now_s + self._interval_s())
        return True

    @property
    def problem(self) -> str:
        """A warning for the operator, or an empty string."""
        now_s = self._clock.time_us() / 1e6
        if self._renamed:
            return f"{self._directory} is the identity of {self._renamed} now; start the agent again"
        if self._has_expired() and not can_renew_after_expiry(self.holder, self._directory):
            return describe_expired_certificate(self.holder, self._directory)
        if self._refused:
            return self.last_error

        end = f"{'expired' if self._has_expired() else 'ends'} on {format_utc_minute(self.holder.until_s)}"
        if self._is_unwritable:
            return f"the certificate {end} and cannot be renewed, because {self.last_error}"
        if now_s < self.holder.time_at_fraction(ALERT_AT):
            return ""
        reason = self.last_error or "the CA has not issued a new one yet"
        return f"the certificate of {self.holder.name} {end} and is not renewed: {reason}"

    def status(self) -> dict[str, Any]:
        """Return the fields for the status file. Times are in Unix seconds."""
        return {
            "name": self.holder.name,
            "expires_at": self.holder.until_s,
            "renews_at": self.holder.time_at_fraction(RENEW_AT),
            "last_error": self.last_error,
        }

"""Ask the CA for its time in the background, for a device that has no better source.

The answer is kept as the time of this boot by the CA's clock, so it stays right when the device's clock is stepped.

Limits: the result is early by the time that the response took to arrive. There is one thread, during a request.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from edgewater.errors import EdgewaterError
from edgewater.system.wall_clock.sync_check import EARLIEST_US, LAG_MIN_US
from edgewater.tls.enrollment_messages import TimeAnswer

INTERVAL_S = 6 * 3600.0
"""An ordinary crystal drifts by up to a second in this time."""
UNSURE_INTERVAL_S = 60.0
_UNSURE_SHARE = 0.25
"""The wait is this share of the time for which the CA has been unsure, since an offline server stays so for good."""
_FIRST_RETRY_S = 0.5
_FAILURES_MAX = 3

log = logging.getLogger("edgewater.agent")


class CaTime:
    """The CA's time. `fetch_time` asks for it, and `issued_us` is when the device's certificate was issued."""

    def __init__(self, fetch_time: Callable[[], TimeAnswer], since_boot_us: Callable[[], int], issued_us: int) -> None:
        self._fetch_time = fetch_time
        self._since_boot_us = since_boot_us
        self.issued_us = issued_us
        self.offset_us: int | None = None
        """The CA's time minus the time since boot, once it has answered."""
        self.sure_offset_us: int | None = None
        """The latest `offset_us` of which the CA was sure."""

        self._thread: threading.Thread | None = None
        self._next_at_s = float("-inf")
        self._retry_s = _FIRST_RETRY_S
        self._failures = 0
        self._is_online = False
        self._unsure_since_s: float | None = None

    @property
    def has_failed(self) -> bool:
        """Whether the latest request has failed."""
        return self._failures > 0

    @property
    def is_unavailable(self) -> bool:
        """Whether the CA has repeatedly given no time although a bridge answers."""
        return self._is_online and self._failures >= _FAILURES_MAX

    def poll(self, now_s: float, *, is_online: bool) -> None:
        """Start a request if one is due. `is_online` is whether a bridge has responded on the current connection."""
        if self._thread is not None and self._thread.is_alive():
            return

        if is_online and not self._is_online:
            self._next_at_s = now_s
            self._retry_s = _FIRST_RETRY_S
            self._failures = 0
        self._is_online = is_online

        if now_s >= self._next_at_s:
            self._thread = threading.Thread(target=self._request, args=(now_s,), name="ca-time", daemon=True)
            self._thread.start()

    def _request(self, now_s: float) -> None:
        try:
            time_us, is_unsure = self._fetch_time()
        except (EdgewaterError, OSError) as error:
            self._record_failure(str(error), now_s)
            return
        if time_us < EARLIEST_US:
            self._record_failure("it is of an earlier release, or its own clock is not set", now_s)
            return

        offset_us = time_us - self._since_boot_us()
        if not is_unsure:
            self.sure_offset_us = offset_us
            self._unsure_since_s = None
        elif self._unsure_since_s is None:
            self._unsure_since_s = now_s

        # A server that has rebooted with an old time must not take the right time away from a device that kept running.
        if self.sure_offset_us is None or abs(offset_us - self.sure_offset_us) <= LAG_MIN_US:
            self.offset_us = offset_us

        self._next_at_s = now_s + self._choose_interval_s(now_s)
        self._retry_s = _FIRST_RETRY_S
        self._failures = 0

    def _choose_interval_s(self, now_s: float) -> float:
        if self._unsure_since_s is None:
            return INTERVAL_S
        interval_s = (now_s - self._unsure_since_s) * _UNSURE_SHARE
        return min(max(interval_s, UNSURE_INTERVAL_S), INTERVAL_S)

    def _record_failure(self, reason: str, now_s: float) -> None:
        self._next_at_s = now_s + self._retry_s
        self._retry_s = min(2 * self._retry_s, INTERVAL_S)
        self._failures += 1
        if self._is_online and self._failures == _FAILURES_MAX:
            log.info("this device's clock cannot be compared with the CA's: %s", reason)

"""Clocks that are passed to code as an argument, so that tests can control time."""

from __future__ import annotations

import sys
import time
from datetime import UTC, datetime, timedelta
from typing import Protocol

_TIME_ERROR = 5
_TIMEX_BYTES = 256
"""`struct timex` has 208 bytes on 64-bit systems. A zeroed struct makes the call read-only."""


def format_utc_minute(seconds: float) -> str:
    """Format Unix seconds as `2026-12-17 18:00 UTC`."""
    # `fromtimestamp(seconds)` would fail after January 2038 on systems whose time_t has 32 bits.
    return f"{datetime.fromtimestamp(0, UTC) + timedelta(seconds=seconds):%Y-%m-%d %H:%M} UTC"


class Clock(Protocol):
    """A wall clock for timestamps that leave the process, and a monotonic clock for durations."""

    def time_us(self) -> int:
        """Return microseconds since 1970 UTC, which fit in 64 bits until the year 294247. The value may jump."""
        ...

    def monotonic_s(self) -> float:
        """Return seconds since an arbitrary start. The value never decreases."""
        ...

    def is_synchronized(self) -> bool:
        """Return True if a time service vouches for the wall clock at this moment."""
        ...


def read_utc(clock: Clock) -> datetime:
    """Return the clock's wall time."""
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=clock.time_us())


class SystemClock:
    """The machine's clocks."""

    def time_us(self) -> int:
        return time.time_ns() // 1000

    def monotonic_s(self) -> float:
        return time.monotonic()

    def is_synchronized(self) -> bool:
        """Query adjtimex(2). It returns TIME_ERROR for an unsynchronized clock, and -1 if the call is forbidden."""
        if sys.platform != "linux":
            return False

        import ctypes  # This costs 1 MB, so it is imported only when needed.

        clock_state: int = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES))
        return clock_state not in (_TIME_ERROR, -1)


class ManualClock:
    """A clock that tests and the simulation move by hand."""

    def __init__(self, time_us: int = 1_700_000_000_000_000) -> None:
        self._time_us = time_us
        self._monotonic_s = 0.0
        self.synchronized = False

    def time_us(self) -> int:
        return self._time_us

    def monotonic_s(self) -> float:
        return self._monotonic_s

    def is_synchronized(self) -> bool:
        return self.synchronized

    def advance(self, seconds: float) -> None:
        """Move both clocks forward."""
        self._time_us += round(seconds * 1_000_000)
        self._monotonic_s += seconds

    def jump(self, seconds: float) -> None:
        """Move the wall clock only, as NTP or a flat battery does; `seconds` may be negative."""
        self._time_us += round(seconds * 1_000_000)

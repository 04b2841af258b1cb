"""Limit the rate of the exported rows that go to an MQTT broker.

A broker acknowledges a message even if it drops it for a subscriber whose queue is full, and a publisher cannot see
that. So a backlog must not arrive much faster than subscribers are used to.

Guarantees: a throttle outlasts attempts and edits. However long it was idle, it lets no more rows pass at once than it
allows in three tenths of a second.
"""

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Hashable
from typing import NamedTuple

from edgewater_server.alarms.definition.config_types import Receiver

BACKLOG_ROWS_PER_S = 500
_STEP_S = 0.1
_CATCH_UP_S = 0.2
"""The pause between two attempts would otherwise lower the rate, and a busy site would fall behind."""
_RATE_LIFETIME_S = 120.0
"""An export that has sent nothing for this long may have been removed."""


class RecentRate(NamedTuple):
    """The mean rate of the rows that `export` selects, over the last hour."""

    export: Hashable
    rows_per_s: float


class Throttle:
    """Spaces out the rows of all attempts that share it. It is thread-safe."""

    def __init__(
        self, read_s: Callable[[], float] = time.monotonic, sleep: Callable[[float], None] = time.sleep
    ) -> None:
        self._read_s = read_s
        self._sleep = sleep
        self._lock = threading.Lock()
        self._free_s = float("-inf")
        self._noted_s: dict[RecentRate, float] = {}

    def choose_rate(self, receiver: Receiver, recent: RecentRate | None) -> float:
        """Return the rows per second for an attempt. They include the recent rates of all exports that are sending."""
        if receiver.per_second:
            return receiver.per_second

        now_s = self._read_s()
        with self._lock:
            self._noted_s = {
                rate: noted_s
                for rate, noted_s in self._noted_s.items()
                if now_s - noted_s < _RATE_LIFETIME_S and (recent is None or rate.export != recent.export)
            }
            if recent is not None:
                self._noted_s[recent] = now_s
            return BACKLOG_ROWS_PER_S + sum(rate.rows_per_s for rate in self._noted_s)

    def wait(self, rows: int, rows_per_s: float) -> None:
        """Return when these rows may be sent. They must not be more than `count_step_rows()`."""
        with self._lock:
            now_s = self._read_s()
            start_s = max(self._free_s, now_s - _CATCH_UP_S)
            self._free_s = start_s + rows / rows_per_s
        if start_s > now_s:
            self._sleep(start_s - now_s)


def count_step_rows(rows_per_s: float) -> int:
    """Return how many rows may be sent at once."""
    return max(1, int(rows_per_s * _STEP_S))


_lock = threading.Lock()
_throttles = defaultdict[tuple[str, int, str], Throttle](Throttle)


def get_throttle(receiver: Receiver, host: str, port: int) -> Throttle:
    """Return the throttle of the receiver's broker, or its own if it has `per_second`."""
    with _lock:
        return _throttles[host, port, receiver.name if receiver.per_second else ""]

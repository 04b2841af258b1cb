"""Find out whether the lake answers, beside the threads that may be blocked in it. See `failover.py`.

Limits: a probe is one HEAD request every INTERVAL_S, and a write after a request has failed. Requests are billed, so a
member without a partner makes none.
"""

import logging
import math
import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError
from edgewater.system.processes.background_threads import start_thread_without_signals

from .failover import BROKEN_AFTER_S

if TYPE_CHECKING:
    from lake.stores.storage import Storage

_log = logging.getLogger("edgewater.failover")

LAKE_LINK = "the lake"
INTERVAL_S = 5.0


class LakeProbe:
    """The link of one process to a lake that it has just opened. Any thread may call the methods, and none blocks."""

    def __init__(self, storage: Storage, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self._storage = storage
        self._monotonic_s = monotonic_s
        self._lock = threading.Lock()
        self._due_s = -math.inf
        self._unanswered_since_s: float | None = None

    def measure_failures(self, *, has_partner: bool) -> dict[str, float]:
        """Return the failures for a `LinkWatchdog`, and start a probe if one is due."""
        with self._lock:
            now_s = self._monotonic_s()
            since_s = self._unanswered_since_s
            if now_s >= self._due_s and (has_partner or since_s is not None):
                self._due_s = math.inf
                self._unanswered_since_s = now_s if since_s is None else since_s
                start_thread_without_signals(self._probe, "lake probe")

        if since_s is None or now_s - since_s < INTERVAL_S:
            return {}
        return {LAKE_LINK: now_s - since_s}

    def describe_outage(self) -> str:
        """Return the `waiting_for` of a status if the link is broken, and otherwise ""."""
        since_s = self._unanswered_since_s
        if since_s is None or self._monotonic_s() - since_s < BROKEN_AFTER_S:
            return ""
        return f"{LAKE_LINK}: {self._storage.location('')} cannot be reached from this machine, or takes no writes"

    def _probe(self) -> None:
        has_answered = False
        try:
            has_answered = self._storage.probe()
        except (EdgewaterError, OSError) as error:
            _log.info("the lake cannot be reached: %s", error)
        finally:
            with self._lock:
                self._due_s = self._monotonic_s() + INTERVAL_S
                if has_answered:
                    self._unanswered_since_s = None

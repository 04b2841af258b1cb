"""Wait between two passes of the alarm service.

Guarantees: the pause ends after INTERVAL_S at the latest, for all that no write announces: deadlines, retries, saved
settings, the stack's status and lost wake-ups. It lasts at least POLL_S, so that a burst of writes takes few passes.
The rows of hurried exports are sent during the pause, and do not end it.
"""

import threading
import time

from lake.stores.wake_ups import Waiter

from .service import AlarmService
from .status_poller import INTERVAL_S

POLL_S = 0.1


class PassPause:
    """`is_woken` says that the lake's writers wake `waiter`. Whoever sets `stopping` must wake it too."""

    def __init__(self, stopping: threading.Event, waiter: Waiter, *, is_woken: bool) -> None:
        self._stopping = stopping
        self._waiter = waiter
        self._is_woken = is_woken

    def wait(self, service: AlarmService) -> None:
        """Return when `service` has work, its next pass is due, or the process is stopping."""
        checked_s = time.monotonic()
        due_s = checked_s + INTERVAL_S
        self._waiter.watch(service.list_input_tables())

        while not self._stopping.is_set():
            must_poll = not self._is_woken or service.has_attempts()  # The end of an attempt wakes nobody.
            if not must_poll and not self._waiter.wait(due_s - time.monotonic()):
                return
            if self._stopping.wait(min(checked_s + POLL_S, due_s) - time.monotonic()):
                return

            checked_s = time.monotonic()
            if checked_s >= due_s or service.has_work():
                return
            service.send_hurried_rows()

"""A thread that promptly publishes other processes' commits while this handle holds the leader lease.

Without it, they would wait until the leader publishes a commit of its own or its lease expires. After `IDLE_S` without
commits, the thread releases the lease and exits, so that an unused handle costs nothing and blocks nobody. Correctness
does not depend on this thread, because the next leader would do the same work.

Only the leader maintains the lake. So a handle that runs no maintenance also releases the lease after `TENURE_S`, or
else steady traffic would keep it the leader for ever, and nothing would be compacted or expire.

Limits: there is one thread per handle, and only while it holds the lease. It polls at most every few milliseconds, and
in an idle object store once a second (see `PollIntervals`).
"""

import atexit
import logging
import threading
from dataclasses import dataclass
from typing import Protocol

from edgewater.errors import EdgewaterError, RetryError
from edgewater.system.clock import Clock

IDLE_S = 2.0
TENURE_S = 5.0
_JOIN_TIMEOUT_S = 2.0

_log = logging.getLogger("edgewater.lake")


@dataclass(frozen=True, slots=True)
class PollIntervals:
    """The range of delays between two polls, in seconds. The shortest is used after something was published."""

    shortest_s: float
    longest_s: float


NEAR = PollIntervals(0.002, 0.05)
REMOTE = PollIntervals(0.2, 1.0)


class Applier(Protocol):
    """The methods of `Coordinator` that the thread uses."""

    def apply(self) -> int: ...

    def holds_lease(self) -> bool: ...

    def release_if_idle(self) -> bool: ...


class BackgroundPublisher:
    """The publishing thread of one handle. `start()` may be called whenever the lease is held.

    Attributes:
        keeps_lease: Whether the handle stays the leader for as long as anybody commits.
    """

    def __init__(self, applier: Applier, clock: Clock, pauses: PollIntervals) -> None:
        self.keeps_lease = False
        self._applier = applier
        self._clock = clock
        self._intervals = pauses
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._stop_requested = threading.Event()

    def start(self) -> None:
        """Start the thread unless it is running. It runs until the lease is lost or released."""
        with self._lock:
            if self._thread is None:
                self._stop_requested.clear()
                self._thread = threading.Thread(target=self._run, name="lake-watch", daemon=True)
                self._thread.start()
                # The interpreter may crash if it exits while a thread is inside Arrow or deltalake.
                atexit.register(self.close)

    def close(self) -> None:
        """Stop the thread. The handle keeps the lease."""
        thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            self._stop_requested.set()
            thread.join(_JOIN_TIMEOUT_S)

    def _run(self) -> None:
        try:
            self._poll()
        except EdgewaterError as error:
            # The next process that applies commits gets the same error.
            _log.error("this process has stopped publishing other processes' commits: %s", error)
        finally:
            self._clean_up()

    def _poll(self) -> None:
        delay_s = self._intervals.shortest_s
        published = 0
        started_s = last_progress_s = self._clock.monotonic_s()
        last_error = ""

        while not self._should_stop():
            try:
                number = self._applier.apply()
                now_s = self._clock.monotonic_s()
                if number != published:
                    delay_s = self._intervals.shortest_s
                    published = number
                    last_progress_s = now_s

                is_tenure_over = not self.keeps_lease and now_s - started_s > TENURE_S
                is_idle = now_s - last_progress_s > IDLE_S
                if (is_tenure_over or is_idle) and self._applier.release_if_idle():
                    started_s = now_s  # Another thread may acquire the lease again before this one has ended.
                    continue
            except RetryError as error:
                # Log each error once: there are many attempts per second, and the disk may be full already.
                if str(error) != last_error:
                    last_error = str(error)
                    _log.info("committed, but not applied yet: %s", last_error)
                delay_s = self._intervals.longest_s

            self._stop_requested.wait(delay_s)
            delay_s = min(delay_s * 1.5, self._intervals.longest_s)

    def _should_stop(self) -> bool:
        """Return True if the thread should exit. From then on, `start()` creates a new thread."""
        with self._lock:
            if self._stop_requested.is_set() or not self._applier.holds_lease():
                self._thread = None
                return True
            return False

    def _clean_up(self) -> None:
        with self._lock:
            if self._thread is threading.current_thread():
                self._thread = None
        atexit.unregister(self.close)

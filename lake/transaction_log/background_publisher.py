"""While a handle holds the leader lease: a thread publishes what other processes commit, soon after they have.

Without it they would wait until the holder has something of its own to apply, or the lease runs out. When nobody has
decided anything for `IDLE_S` the lease is given back and the thread ends, so that a handle that is not used costs
nothing and keeps nobody waiting.

**Delivery**: nothing depends on it; it does what whoever comes next would do. **Bounds**: one thread a handle, and
only while it holds the lease; it looks every few milliseconds at most (`Pauses`), in an object store once a second."""

from __future__ import annotations

import atexit
import logging
import threading
from dataclasses import dataclass
from typing import Protocol

from edgewater.errors import EdgewaterError, RetryError
from edgewater.system.clock import Clock

__all__ = ["IDLE_S", "NEAR", "REMOTE", "Pauses", "Watching"]

IDLE_S = 2.0
_CLOSE_S = 2.0

_log = logging.getLogger("edgewater.lake")


@dataclass(frozen=True, slots=True)
class Pauses:
    """Between two looks, in seconds: the shortest, after something was applied, and the longest."""

    shortest_s: float
    longest_s: float


NEAR = Pauses(0.002, 0.05)
REMOTE = Pauses(0.2, 1.0)


class Applier(Protocol):
    """What is needed of `coordinator.Coordinator`."""

    def apply(self) -> int: ...

    def holds(self) -> bool: ...

    def rest(self) -> bool: ...


class Watching:
    """The thread of one handle. `start` may be called whenever the lease is held."""

    def __init__(self, applier: Applier, clock: Clock, pauses: Pauses) -> None:
        self._applier = applier
        self._clock = clock
        self._pauses = pauses
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._over = threading.Event()

    def start(self) -> None:
        """Watch until the lease is lost or given back."""
        with self._lock:
            if self._thread is None:
                self._over.clear()
                self._thread = threading.Thread(target=self._run, name="lake-watch", daemon=True)
                self._thread.start()
                # An interpreter that ends under a thread within Arrow or deltalake may crash.
                atexit.register(self.close)

    def close(self) -> None:
        """End the thread; the lease stays with the handle."""
        thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            self._over.set()
            thread.join(_CLOSE_S)

    def _run(self) -> None:
        try:
            self._watch()
        except EdgewaterError as error:
            # Whoever applies next is told the same.
            _log.error("what others decide is not applied by this process any more: %s", error)
        finally:
            self._ended()

    def _watch(self) -> None:
        pause_s, published, since_s = self._pauses.shortest_s, 0, self._clock.monotonic_s()
        told = ""
        while not self._is_over():
            try:
                number = self._applier.apply()
                if number != published:
                    pause_s, published, since_s = self._pauses.shortest_s, number, self._clock.monotonic_s()
                elif self._clock.monotonic_s() - since_s > IDLE_S and self._applier.rest():
                    continue
            except RetryError as error:
                if str(error) != told:  # it is tried many times a second, and the disk may be full already
                    told = str(error)
                    _log.info("decided, and not applied yet: %s", told)
                pause_s = self._pauses.longest_s
            self._over.wait(pause_s)
            pause_s = min(pause_s * 1.5, self._pauses.longest_s)

    def _is_over(self) -> bool:
        """Whether to end: what `start` says meanwhile is then heard by the next thread."""
        with self._lock:
            if self._over.is_set() or not self._applier.holds():
                self._thread = None
                return True
            return False

    def _ended(self) -> None:
        with self._lock:
            if self._thread is threading.current_thread():
                self._thread = None
        atexit.unregister(self.close)

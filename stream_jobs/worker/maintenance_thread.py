"""A thread of the worker that maintains the lake (compaction, retention) and trims the log, for a share of the time.

Each worker has one; the one whose process holds the lake's leader lease works (see
`lake.maintenance.scheduler` and `trimming`).

**Delivery**: writing depends on nothing here, and ending in the middle of a step is as harmless as `kill -9`.
**Bounds**: `upkeep_share` of the time in one thread, and `upkeep_bytes_per_s`; after an error it pauses, at most
`PAUSE_S_MAX`; an unexpected error is an alarm and ends maintenance, not writing.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Any, Protocol

from edgewater.errors import EdgewaterError
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from lake.maintenance.report import Report
from lake.maintenance.throttle import Pace

from .log_trimming import Trimming

__all__ = ["PAUSE_S_MAX", "UpkeepThread"]

_log = logging.getLogger("edgewater.worker")

PAUSE_S_MAX = 60.0
_IDLE_S = 1.0
_CLOSE_S = 1.0


class _StoppedError(Exception):
    """The worker ends."""


class Steps(Protocol):
    """`lake.maintenance.scheduler.Maintenance`."""

    report: Report

    def step(self, rest: Callable[[], None]) -> str | None: ...


class UpkeepThread:
    """Starts with `start`; `close` is for the end of the worker."""

    def __init__(
        self,
        make: Callable[[], Steps],
        share: float,
        clock: Clock,
        alarm: Callable[[str], None],
        bytes_per_s: float = 0.0,
        trimming: Trimming | None = None,
    ) -> None:
        """`make` is called in the thread, since what it needs takes a while to load."""
        self._make = make
        self._trimming = trimming
        self._upkeep: Steps | None = None
        self._alarm = alarm
        self._stopping = threading.Event()
        self._pace = Pace(share, clock, self._wait, bytes_per_s)
        self._thread = threading.Thread(target=self._run, name="upkeep", daemon=True)

    def start(self) -> None:
        """Begin."""
        self._thread.start()

    def close(self) -> None:
        """End after the present piece of work, or leave it to the next worker."""
        self._stopping.set()
        if self._thread.ident is not None:
            self._thread.join(_CLOSE_S)

    def fields(self) -> dict[str, Any]:
        """For the status."""
        return {
            **(self._upkeep.report.fields() if self._upkeep else {}),
            **(self._trimming.fields() if self._trimming else {}),
        }

    def _wait(self, seconds: float) -> None:
        if self._stopping.wait(seconds):
            raise _StoppedError

    def _run(self) -> None:
        try:
            self._wait(_IDLE_S)
            self._upkeep = self._make()
            self._work(self._upkeep)
        except _StoppedError:
            return
        except Exception as error:
            self._alarm(
                f"upkeep of the lake has ended ({type(error).__name__}: {error}); writing goes on. Restart the "
                "worker, and report it"
            )
            raise

    def _work(self, upkeep: Steps) -> None:
        backoff = Backoff(_IDLE_S, PAUSE_S_MAX)
        while True:
            self._pace.begin()
            try:
                done = upkeep.step(self._pace.rest)
                if self._trimming is not None and upkeep.report.elected:
                    # Also where there is always something to merge: the log would grow until its disk is full.
                    done = "; ".join(filter(None, (done, self._trimming.step()))) or None
            except EdgewaterError as error:
                upkeep.report.failed(str(error))
                _log.warning("upkeep: %s", error)
                self._wait(backoff.next_s())
                continue
            backoff.reset()
            self._pace.moved(upkeep.report.bytes_moved)
            self._pace.rest()
            if done:
                _log.info("upkeep: %s", done)
            else:
                self._wait(_IDLE_S)

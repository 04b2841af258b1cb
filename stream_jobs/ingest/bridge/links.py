"""Report the links that a bridge needs, which are its brokers and its own loop, to the bridges' consumer group.

The loop's age is measured in the group member's thread, so a loop that hangs is reported too.
"""

import time
from collections.abc import Callable, Collection

from stream_jobs.failover import LinkReport, LinkWatchdog

_MAIN_LOOP = "the main loop"
_LOOP_LATE_S = 5.0
"""An idle loop sleeps for up to 2 s."""


class BridgeLinks:
    """The loop calls `tick()` and `record_progress()`, and any thread may call the other methods."""

    def __init__(self, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self._monotonic_s = monotonic_s
        self._brokers: Collection[str] = ()
        self._broker_failures: dict[str, float] = {}
        self._progressed_at_s = monotonic_s()
        self.watchdog = LinkWatchdog(self._measure_failures, monotonic_s)

    def tick(self, brokers: Collection[str], failures: dict[str, float]) -> None:
        """Take the names of all brokers' links, and the seconds for which those that do not work have failed."""
        self._brokers = brokers
        self._broker_failures = failures
        self.record_progress()

    def record_progress(self) -> None:
        self._progressed_at_s = self._monotonic_s()

    def _measure_failures(self) -> dict[str, float]:
        loop_age_s = self._monotonic_s() - self._progressed_at_s
        if loop_age_s > _LOOP_LATE_S:
            return self._broker_failures | {_MAIN_LOOP: loop_age_s}
        return self._broker_failures

    def announce(self) -> LinkReport:
        """Return the report with which the bridge joins now."""
        report = self.watchdog.announce()
        if _MAIN_LOOP not in report.broken:
            return report
        # A hung loop reads no broker. If it claimed one, it would not yield to a partner that has lost that broker.
        return LinkReport(broken=(_MAIN_LOOP, *sorted(self._brokers)))

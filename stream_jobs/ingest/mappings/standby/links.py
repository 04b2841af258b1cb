"""Time the failures of the links that a mapping service needs: its brokers, the log, its loop and the project."""

import time

from stream_jobs.cluster.digests import ELECTED_MAPPINGS, PROJECT_LINK, measure_project_link

_LOG = "the log"
_MAIN_LOOP = "the main loop"
SERVICE_LINKS = (_LOG, _MAIN_LOOP, PROJECT_LINK)
"""The links that every mapping needs."""
_LOOP_LATE_S = 2.0


class MappingLinks:
    """The main loop calls `tick()`, and any thread may call `measure_failures()`."""

    def __init__(self) -> None:
        self._failing_since_s: dict[str, float] = {}
        self._ticked_at_s = time.monotonic()

    def tick(self, failing_at_sources: set[str], *, is_log_ready: bool) -> None:
        """Update the state of all links."""
        now_s = time.monotonic()
        failing = failing_at_sources if is_log_ready else {_LOG, *failing_at_sources}
        self._failing_since_s = {link: self._failing_since_s.get(link, now_s) for link in failing}
        self._ticked_at_s = now_s

    def restart_timers(self) -> None:
        """Count the current failures from now on."""
        self._failing_since_s = dict.fromkeys(self._failing_since_s, time.monotonic())

    def measure_failures(self) -> dict[str, float]:
        """Return the links that do not work, with the seconds for which they have failed."""
        now_s = time.monotonic()
        failures = {link: now_s - since_s for link, since_s in self._failing_since_s.items()}
        if now_s - self._ticked_at_s > _LOOP_LATE_S:
            failures[_MAIN_LOOP] = now_s - self._ticked_at_s
        return failures | measure_project_link(ELECTED_MAPPINGS)

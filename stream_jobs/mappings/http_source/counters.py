"""Count the HTTP requests of a process, and report those that it refuses.

Limits: each mapping raises at most one alert per minute. A request without a valid token raises none, because anybody
can send one; it is counted, and logged at the same rate.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable

from edgewater.system.clock import Clock

from .refusals import RefusedRequestError

__all__ = ["RequestCounters"]

_log = logging.getLogger(__name__)

_REPORT_INTERVAL_S = 60.0


class RequestCounters:
    """The counters by the name of the mapping. Requests that have selected no mapping have the name ""."""

    def __init__(self, clock: Clock, alert: Callable[[str], None]) -> None:
        self._clock = clock
        self._alert = alert
        self._report_at_s: dict[str, float] = {}
        self.refusals: Counter[str] = Counter()
        self.last_refusals: dict[str, str] = {}

    def record_refusal(self, mapping: str, client: str, error: RefusedRequestError) -> None:
        text = f"{error.status} to {client}: {error}"
        self.refusals[mapping] += 1
        self.last_refusals[mapping] = text

        now_s = self._clock.monotonic_s()
        if now_s < self._report_at_s.get(mapping, 0.0):
            return
        self._report_at_s[mapping] = now_s + _REPORT_INTERVAL_S
        if mapping:
            self._alert(f"mapping {mapping}: answered {text}")
        else:
            _log.warning("answered %s", text)

"""Count the HTTP requests of a process, and report those that it refuses.

Limits: each mapping raises at most one alert per minute. A request that is not valid HTTP or has no valid token raises
none, because anybody can send one; it is counted, and logged at the same rate.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from edgewater.system.clock import Clock

from .refusals import RefusedRequestError

_log = logging.getLogger(__name__)

_REPORT_INTERVAL_S = 60.0


@dataclass(slots=True)
class RequestCounts:
    accepted: int = 0
    last_accepted_at_s: float | None = None
    refused: int = 0
    last_refusal: str = ""

    def add_refusal(self, text: str) -> None:
        self.last_refusal = text
        self.refused += 1


class RequestCounters:
    """The counters by the name of the mapping. Requests that have selected no mapping have the name ""."""

    def __init__(self, clock: Clock, alert: Callable[[str], None]) -> None:
        self._clock = clock
        self._alert = alert
        self._report_at_s: dict[str, float] = {}
        self._counts: dict[str, RequestCounts] = {}

    def get_counts(self, mapping: str) -> RequestCounts:
        return self._counts.setdefault(mapping, RequestCounts())

    def set_mappings(self, names: Iterable[str], earlier_names: dict[str, str]) -> None:
        """Continue the counts of edited and renamed mappings. An earlier name stays for requests that have begun."""
        continued = {name: self.get_counts(earlier) for name, earlier in earlier_names.items()}
        for name in names:
            self._counts[name] = continued.get(name, RequestCounts())

    def record_success(self, mapping: str) -> None:
        counts = self.get_counts(mapping)
        counts.last_accepted_at_s = self._clock.time_us() / 1e6
        counts.accepted += 1

    def record_rejection(self, mapping: str, client: str, reason: str) -> None:
        """Count a request that got 400 after it was decoded. It raises no alert, because it has dead letters."""
        self.get_counts(mapping).add_refusal(f"400 to {client}: {reason}")

    def record_refusal(self, mapping: str, client: str, error: RefusedRequestError) -> None:
        text = f"{error.status} to {client}: {error}"
        self.get_counts(mapping).add_refusal(text)

        now_s = self._clock.monotonic_s()
        if now_s < self._report_at_s.get(mapping, 0.0):
            return
        self._report_at_s[mapping] = now_s + _REPORT_INTERVAL_S
        if mapping:
            self._alert(f"mapping {mapping}: answered {text}")
        else:
            _log.warning("answered %s", text)

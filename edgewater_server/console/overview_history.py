"""The past that the overview page shows: half an hour of row rates, and when each current problem began.

`edgewater up` records it too, in its status file, because the console starts only when someone opens it.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Iterable

from edgewater.status.services import HistoryEntry
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report

from .overview import get_row_rates

__all__ = ["OverviewHistory"]

INTERVAL_S = 15.0
POINTS_MAX = 120
_SAVED_PROBLEMS_MAX = 50
_SAVED_TITLE_CHARACTERS_MAX = 200


class OverviewHistory:
    """Continues the history `saved`, which comes from `to_json()`.

    Attributes:
        rates: The rows per second into the log and into the lake, for each INTERVAL_S.
        since: When each problem was first seen, by its title. It is None for one that existed before the history.
    """

    def __init__(self, saved: HistoryEntry | None = None) -> None:
        saved = saved or {"rates": [], "since": {}}
        self.rates = deque(((point["log"], point["lake"]) for point in saved["rates"]), maxlen=POINTS_MAX)
        self.since = saved["since"]
        self._last_point: StackObservation | None = None

    def add(self, observation: StackObservation, problem_titles: Iterable[str]) -> None:
        """Record the current state."""
        first_seen_s = None if self._last_point is None else observation.at_s
        self.since = {title: self.since.get(title, first_seen_s) for title in problem_titles}
        if self._last_point is None:
            self._last_point = observation
        elif abs(observation.at_s - self._last_point.at_s) >= INTERVAL_S:
            self.rates.append(get_row_rates(build_status_report(observation, self._last_point)))
            self._last_point = observation

    def to_json(self) -> HistoryEntry:
        """Return the history, cut to fit into a status file."""
        since = (item for item in self.since.items() if len(item[0]) <= _SAVED_TITLE_CHARACTERS_MAX)
        return {
            "rates": [{"log": log, "lake": lake} for log, lake in self.rates],
            "since": dict(itertools.islice(since, _SAVED_PROBLEMS_MAX)),
        }

"""The past that the overview page shows: half an hour of row rates.

`edgewater up` records it too, in its status file, because the console starts only when someone opens it.
"""

from collections import deque

from edgewater.status.services import HistoryEntry
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import describe_services

from .overview import get_row_rates

INTERVAL_S = 15.0
POINTS_MAX = 120


class OverviewHistory:
    """Continues the history `saved`, which comes from `to_json()`.

    Attributes:
        rates: The rows per second into the log and into the lake, for each INTERVAL_S.
    """

    def __init__(self, saved: HistoryEntry | None = None) -> None:
        saved = saved or {"rates": [], "since": {}}
        self.rates = deque(((point["log"], point["lake"]) for point in saved["rates"]), maxlen=POINTS_MAX)
        self._last_point: StackObservation | None = None

    def add(self, observation: StackObservation) -> None:
        """Record the current state."""
        if self._last_point is None:
            self._last_point = observation
        elif abs(observation.at_s - self._last_point.at_s) >= INTERVAL_S:
            self.rates.append(get_row_rates(describe_services(observation, self._last_point)))
            self._last_point = observation

    def to_json(self) -> HistoryEntry:
        """Return the history, cut to fit into a status file."""
        return {"rates": [{"log": log, "lake": lake} for log, lake in self.rates], "since": {}}

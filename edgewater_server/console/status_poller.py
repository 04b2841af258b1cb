"""Poll a stack's status files, to derive rates, the start time of each problem, and half an hour of history.

The values are informational, because they come from the services' status files.

Limits: the history has HISTORY_POINTS_MAX points. The lake is read only while someone has the overview open, because
its libraries take a lot of memory.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from pathlib import Path
from typing import Any

from edgewater.errors import StopError
from edgewater_server.status.raw_values import Observed
from edgewater_server.status.reader import LakeFigures, lake_of, look
from edgewater_server.status.report import observe

from .overview import overview_of, rates_of

__all__ = ["LOOK_S", "Watch"]

LOOK_S = 2.0
LOOKS_FOR_RATES = 5
PAST_S = 15.0
PAST_MAX = 120
WATCHED_S = 10.0


class Watch:
    """Holds the latest status of the stack in `directory`.

    One thread calls `poll()` every POLL_INTERVAL_S. Any thread may call the other methods.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._looks: deque[Observed] = deque(maxlen=LOOKS_FOR_RATES)
        self._past: deque[tuple[float | None, float | None]] = deque(maxlen=PAST_MAX)
        self._past_at_s = 0.0
        self._since: dict[str, float | None] | None = None
        self._lake: LakeFigures | None = None
        self._watched_s = float("-inf")
        self._document: dict[str, Any] = {}
        self._overview: dict[str, Any] = {}
        self._lock = threading.Lock()

    def look(self) -> None:
        """Read the status files, and update the status document and the overview."""
        with self._lock:
            try:
                sample = look(self.directory, self._lake_figures)
            except StopError as error:
                self._document = {}
                self._overview = {
                    "at": time.time(),
                    "directory": str(self.directory),
                    "state": "",
                    "nothing": str(error),
                }
                return
            document = observe(sample, self._looks[0] if self._looks else None)
            self._looks.append(sample)
            if sample.at_s >= self._past_at_s + PAST_S:
                self._past_at_s = sample.at_s
                self._past.append(rates_of(document))
            overview = overview_of(document)
            self._date(overview["needs"], sample.at_s)
            overview["log"]["past"] = [log for log, _ in self._past]
            overview["lake"]["past"] = [lake for _, lake in self._past]
            self._document = document
            self._overview = overview

    def _lake_figures(self) -> dict[str, Any]:
        if time.monotonic() > self._watched_s + WATCHED_S:
            return {}
        if self._lake is None:
            self._lake = LakeFigures(lake_of(self.directory, look(self.directory, dict)))
        return self._lake()

    def _date(self, problems: list[dict[str, Any]], now_s: float) -> None:
        """Set `since` on each problem to when it was first seen, or to None if it existed at the first poll."""
        is_first_poll = self._since is None
        previous = self._since or {}
        self._since = {
            problem["title"]: previous.get(problem["title"], None if is_first_poll else now_s) for problem in problems
        }
        for problem in problems:
            problem["since"] = self._since[problem["title"]]

    def overview(self) -> dict[str, Any]:
        """Return the latest overview, and note that someone is viewing it."""
        self._watched_s = time.monotonic()
        if not self._overview:
            self.look()
        return self._overview

    def document(self) -> dict[str, Any]:
        """Return the latest status document. It is empty if no stack was ever started in the directory."""
        if not self._overview:
            self.look()
        return self._document

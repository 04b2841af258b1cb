"""Looks at a stack again and again: rates, since when something is wrong, and the last half hour.

**Delivery**: hints, from the parts' status files. **Bounds**: PAST_MAX rates; troubles as `troubles_of` has them. The
lake is looked at only while somebody watches, since its libraries take memory.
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
    """Of the stack in `directory`. `look` is called every LOOK_S by one thread, the rest by any."""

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
        """Once more."""
        with self._lock:
            try:
                now = look(self.directory, self._lake_figures)
            except StopError as error:
                self._document = {}
                self._overview = {
                    "at": time.time(),
                    "directory": str(self.directory),
                    "state": "",
                    "nothing": str(error),
                }
                return
            document = observe(now, self._looks[0] if self._looks else None)
            self._looks.append(now)
            if now.at_s >= self._past_at_s + PAST_S:
                self._past_at_s = now.at_s
                self._past.append(rates_of(document))
            overview = overview_of(document)
            self._date(overview["needs"], now.at_s)
            overview["log"]["past"] = [log for log, _ in self._past]
            overview["lake"]["past"] = [lake for _, lake in self._past]
            self._document, self._overview = document, overview

    def _lake_figures(self) -> dict[str, Any]:
        if time.monotonic() > self._watched_s + WATCHED_S:
            return {}
        if self._lake is None:
            self._lake = LakeFigures(lake_of(self.directory, look(self.directory, dict)))
        return self._lake()

    def _date(self, needs: list[dict[str, Any]], now_s: float) -> None:
        """Since when each is there; None for what was there before we looked."""
        first, known = self._since is None, self._since or {}
        self._since = {one["title"]: known.get(one["title"], None if first else now_s) for one in needs}
        for one in needs:
            one["since"] = self._since[one["title"]]

    def overview(self) -> dict[str, Any]:
        """What the overview shows now."""
        self._watched_s = time.monotonic()
        if not self._overview:
            self.look()
        return self._overview

    def document(self) -> dict[str, Any]:
        """The last status document; empty where no stack was ever started."""
        if not self._overview:
            self.look()
        return self._document

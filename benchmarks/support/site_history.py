"""The year behind a typical site, and a visitor who opens its charts again and again.

    python -m benchmarks.support.site_history FOLDER DAYS view|table

The hundred rooms have a temperature every 15 minutes, and twelve meters have a reading every minute. That makes 9.8
million readings a year. At the live rate, the rooms alone would have 315 million, which take hours to generate.
"""

import itertools
import sys
import time
from collections import Counter
from functools import partial
from pathlib import Path

import numpy as np

from benchmarks.support.history import DAY_S, History, Sensor, Times, compute_kwh
from benchmarks.support.site_load import SENSORS, find_dashboard, request

_METERS = 12
_PANELS = {
    "temperatures": {"kind": "chart", "readings": ["temperature"]},
    "meters' bars": {"kind": "chart", "readings": ["energy"]},
    "meters' totals": {"kind": "total", "reading": "energy"},
    "SQL, daily means": {
        "kind": "sql",
        "sql": """SELECT ts::DATE AS day, avg(value) AS mean FROM readings
                  WHERE name = 'temperature' AND ts >= $from AND ts < $to GROUP BY ALL ORDER BY ALL""",
    },
    "SQL, largest steps": {
        "kind": "sql",
        "sql": """SELECT device, max(step) AS step FROM (
                      SELECT device, value - lag(value) OVER (PARTITION BY device ORDER BY ts) AS step
                      FROM readings WHERE name = 'energy' AND ts >= $from AND ts < $to) GROUP BY ALL ORDER BY ALL""",
    },
}
YEAR_DASHBOARD = {"version": 4, "name": "Year", "panels": list(_PANELS.values())}
_PAUSE_S = 2.0


class Visitor:
    """Opens the dashboard `Year` for all `days`, and waits for its panels. It does not wait for their next refresh."""

    def __init__(self, port: int, days: int) -> None:
        self.seconds: dict[str, list[float]] = {title: [] for title in _PANELS}
        """How long each panel took, each time that it showed data."""
        self.errors: Counter[tuple[str, str]] = Counter()
        """How often each panel showed each error."""
        self._port = port
        self._days = days
        self._visits = itertools.count()
        self._dashboard = find_dashboard(port, "Year")

    def open_charts(self) -> float:
        """Load all panels once, and return the pause until the next visit."""
        # Each visit has a range of its own, because equal requests share an answer.
        end_s = int(time.time())
        start_s = end_s - self._days * DAY_S - next(self._visits)
        route = f"/api/dashboard-data?id={self._dashboard}&from={start_s}&to={end_s}"

        began_s = time.monotonic()
        pending = dict(enumerate(_PANELS))
        while pending:
            try:
                panels = request(self._port, f"{route}&panels={','.join(map(str, pending))}")["panels"]
            except (OSError, RuntimeError) as error:  # The console may have been killed, which the report shows.
                panels = [{"error": f"no answer: {type(error).__name__}"}] * len(_PANELS)

            for index in [index for index in pending if "pending" not in panels[index]]:
                self._record(pending.pop(index), panels[index], time.monotonic() - began_s)
        return _PAUSE_S

    def _record(self, title: str, panel: dict[str, object], took_s: float) -> None:
        if error := panel.get("error"):
            self.errors[title, str(error)] += 1
        elif not any(panel.get(key) for key in ("lines", "counters", "values", "rows")):
            self.errors[title, "it is empty"] += 1
        else:
            self.seconds[title].append(took_s)


def _compute_temperature(room: int, at_s: Times) -> Times:
    return np.round(20 + 5 * np.sin(at_s * 2 * np.pi / DAY_S + room), 1)


def _write_history(lake_folder: Path, days: int, *, has_minutes: bool) -> None:
    rooms = [Sensor(f"room-{n:03}", "temperature", 900, partial(_compute_temperature, n)) for n in range(SENSORS)]
    meters = [Sensor(f"meter-{n:02}", "energy", 60, partial(compute_kwh, n)) for n in range(_METERS)]
    end_s = int(time.time()) // 60 * 60 - 60
    History([*rooms, *meters], days, end_s, has_minutes).write(lake_folder)


if __name__ == "__main__":
    _write_history(Path(sys.argv[1]), int(sys.argv[2]), has_minutes=sys.argv[3] == "table")

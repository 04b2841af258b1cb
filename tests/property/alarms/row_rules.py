"""The conditions that look at a device's rows as they are stored, with their timestamps from the future.

Each gets the rows, the current time, and how late the device may be by design.
"""

import itertools
import math
from typing import NamedTuple

from .operations import LATEST_ABOVE, PERIOD_S, RISE

_CLOCK_PERIOD_S = 300


class Row(NamedTuple):
    time_s: int
    received_s: int
    value: int
    is_imported: bool

    @property
    def is_ahead(self) -> bool:
        return self.time_s > self.received_s + 60


def has_risen(rows: list[Row], now_s: int, lateness_s: int) -> bool:
    """Look for a rise among the rows that are not ahead, and among those that are if one has just arrived."""
    rows = [row for row in rows if not row.is_imported]
    last_arrivals_s = sorted({row.received_s for row in rows})[-2:]
    clocks = [[row for row in rows if not row.is_ahead]]
    if any(row.is_ahead and row.received_s in last_arrivals_s for row in rows):
        clocks.append([row for row in rows if row.is_ahead])
    return any(_find_end_of_rise_s(some) + lateness_s > now_s for some in clocks)


def _find_end_of_rise_s(rows: list[Row]) -> float:
    """Return the time on the server's clock at which the start of the latest rise is PERIOD_S old."""
    starts = [
        (low.time_s, min(low.received_s, high.received_s))
        for low, high in itertools.combinations(sorted(rows, key=lambda row: row.time_s), 2)
        if high.time_s - low.time_s < PERIOD_S and high.value - low.value > RISE
    ]
    if not starts:
        return -math.inf
    time_s, received_s = max(starts)
    delay_s = min(row.received_s - row.time_s for row in rows if row.received_s > received_s - _CLOCK_PERIOD_S)
    return min(time_s + delay_s, received_s) + PERIOD_S


def is_latest_high(rows: list[Row], _now_s: int, _lateness_s: int) -> bool:
    latest = max((row for row in reversed(rows) if not row.is_ahead), key=lambda row: row.time_s, default=None)
    for row in rows:
        if row.is_ahead and (latest is None or row.received_s > latest.received_s):
            latest = row
    return latest is not None and latest.value > LATEST_ABOVE


def has_recent_row(rows: list[Row], now_s: int, lateness_s: int) -> bool:
    """Return True if the newest row is recent. It counts from its arrival as far as it was late by design."""
    times_s = [(row.received_s if row.is_ahead else row.time_s, row.received_s) for row in rows if not row.is_imported]
    if not times_s:
        return False
    time_s, received_s = max(times_s)
    return max(time_s, min(received_s, time_s + lateness_s)) > now_s - PERIOD_S


CONDITIONS = {"rise": has_risen, "latest": is_latest_high, "table": has_recent_row}

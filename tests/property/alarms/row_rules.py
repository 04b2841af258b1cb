"""The conditions that look at a device's rows as they are stored, with their timestamps from the future."""

from __future__ import annotations

from typing import NamedTuple

from .operations import LATEST_ABOVE, PERIOD_S, RISE


class Row(NamedTuple):
    time_s: int
    received_s: int
    value: int
    is_imported: bool

    @property
    def is_ahead(self) -> bool:
        return self.time_s > self.received_s + 60


def has_risen(rows: list[Row], now_s: int) -> bool:
    """Look for a rise among the rows that are not ahead, and on the clock of a row that has just arrived ahead."""
    rows = [row for row in rows if not row.is_imported and row.received_s > now_s - PERIOD_S]
    last_arrivals_s = sorted({row.received_s for row in rows})[-2:]
    series = [[row for row in rows if not row.is_ahead]]
    series += [
        [row for row in rows if row.received_s <= last.received_s and row.time_s <= last.time_s]
        for last in rows
        if last.is_ahead and last.received_s in last_arrivals_s
    ]
    for some in filter(None, series):
        present_s = now_s + max(row.time_s - row.received_s for row in some)
        recent = [row for row in some if row.time_s > present_s - PERIOD_S]
        if any(low.time_s <= high.time_s and high.value - low.value > RISE for low in recent for high in recent):
            return True
    return False


def is_latest_high(rows: list[Row], _now_s: int) -> bool:
    latest = max((row for row in reversed(rows) if not row.is_ahead), key=lambda row: row.time_s, default=None)
    for row in rows:
        if row.is_ahead and (latest is None or row.received_s > latest.received_s):
            latest = row
    return latest is not None and latest.value > LATEST_ABOVE


def has_recent_row(rows: list[Row], now_s: int) -> bool:
    return any((row.received_s if row.is_ahead else row.time_s) > now_s - PERIOD_S for row in rows)


CONDITIONS = {"rise": has_risen, "latest": is_latest_high, "table": has_recent_row}

"""Query the latest numeric readings of many devices at once, for the device list. They are those of the view `latest`.

Limits: of the files that have no summary yet, only the newest are read, with about ROWS_READ_MAX rows in total. A
reading is left out if an unread file may have a newer value.
"""

from __future__ import annotations

from collections.abc import Sequence

from edgewater.protocol.streams import READINGS
from lake.query.engine import QueryLimits, run_query
from lake.query.file_summaries import read_time_ranges
from lake.query.latest_view import build_latest_rows
from lake.snapshot import Snapshot

__all__ = ["query_latest_values"]

ROWS_READ_MAX = 2_000_000
_LIMITS = QueryLimits(5.0, 250_000_000)


def query_latest_values(snapshot: Snapshot, devices: Sequence[str]) -> dict[str, dict[str, float]]:
    """Return the latest values, by device and then by reading name."""
    if not devices:
        return {}
    unread = _choose_unread_files(snapshot)
    relations, rows = build_latest_rows(snapshot, READINGS, [f for f in snapshot.files(READINGS) if f not in unread])
    sql = (
        f"SELECT device, name, value FROM ({rows}) WHERE list_contains(?, device) AND isfinite(value) "  # noqa: S608 - constants
        "AND unset_clock IS NULL AND epoch_us(ts) > ? ORDER BY ALL"
    )
    values: dict[str, dict[str, float]] = {}
    for row in run_query(relations, sql, [list(devices), max(unread.values(), default=-(1 << 63))], _LIMITS).dicts():
        values.setdefault(row["device"], {})[row["name"] or ""] = row["value"]
    return values


def _choose_unread_files(snapshot: Snapshot) -> dict[str, int]:
    """Return the files that exceed the limit, each with its latest time in microseconds."""
    summaries = snapshot.summaries(READINGS)
    whole = snapshot.relation_with_files(READINGS, [file for file in snapshot.files(READINGS) if file not in summaries])
    files = whole.files or []
    ranges = zip(files, read_time_ranges(files, whole.filesystem), strict=True)
    unread, rows = {}, 0
    for file, time_range in sorted(ranges, key=lambda item: -item[1].high_us):
        if rows >= ROWS_READ_MAX:
            unread[file] = time_range.high_us
        rows += time_range.rows
    return unread

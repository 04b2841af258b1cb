"""Query the latest readings of many devices at once, for the device list. They are those of the view `latest`.

Limits: of the files that have no summary yet, only the newest are read, with about ROWS_READ_MAX rows for each
table. A reading is left out if an unread file may have a newer value. A text is cut to TEXT_CHARACTERS_MAX.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.query.engine import QueryLimits, run_query
from lake.query.file_summaries import read_time_ranges
from lake.query.latest_view import build_latest_rows
from lake.snapshot import Snapshot

__all__ = ["query_latest_values"]

ROWS_READ_MAX = 2_000_000
TEXT_CHARACTERS_MAX = 40
_LIMITS = QueryLimits(5.0, 250_000_000)


def query_latest_values(snapshot: Snapshot, devices: Sequence[str]) -> dict[str, dict[str, float | str]]:
    """Return the latest values, by device and then by reading name. A number wins over a text of the same time."""
    if not devices:
        return {}
    relations, selects, unread_us = [], [], [-(1 << 63)]
    for table, columns in ((READINGS, "value, NULL::VARCHAR AS text"), (READINGS_TEXT, "NULL, value")):
        unread = _choose_unread_files(snapshot, table)
        inputs, rows = build_latest_rows(snapshot, table, [f for f in snapshot.files(table) if f not in unread])
        relations += inputs
        selects.append(f"SELECT device, name, ts, unset_clock, {columns} FROM ({rows}) WHERE value IS NOT NULL")  # noqa: S608 - constants
        unread_us += unread.values()
    sql = (
        f"SELECT device, name, value, left(text, {TEXT_CHARACTERS_MAX + 1}) AS text "  # noqa: S608 - constants
        f"FROM ({' UNION ALL '.join(selects)}) "
        "WHERE list_contains(?, device) AND unset_clock IS NULL AND epoch_us(ts) > ? "
        "QUALIFY row_number() OVER (PARTITION BY device, name ORDER BY ts DESC, value IS NULL) = 1 ORDER BY ALL"
    )
    values: dict[str, dict[str, float | str]] = {}
    for row in run_query(relations, sql, [list(devices), max(unread_us)], _LIMITS).dicts():
        value, text = row["value"], row["text"]
        if text is not None:
            value = text if len(text) <= TEXT_CHARACTERS_MAX else text[:TEXT_CHARACTERS_MAX] + "…"
        elif not math.isfinite(value):
            continue
        values.setdefault(row["device"], {})[row["name"] or ""] = value
    return values


def _choose_unread_files(snapshot: Snapshot, table: str) -> dict[str, int]:
    """Return the files that exceed the limit, each with its latest time in microseconds."""
    summaries = snapshot.summaries(table)
    whole = snapshot.relation_with_files(table, [file for file in snapshot.files(table) if file not in summaries])
    files = whole.files or []
    ranges = zip(files, read_time_ranges(files, whole.filesystem), strict=True)
    unread, rows = {}, 0
    for file, time_range in sorted(ranges, key=lambda item: -item[1].high_us):
        if rows >= ROWS_READ_MAX:
            unread[file] = time_range.high_us
        rows += time_range.rows
    return unread

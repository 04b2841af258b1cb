"""Query the latest readings of many devices at once, for the device list. They are those of the view `latest`.

Limits: of the files that have no summary yet, only the newest are read, with about ROWS_READ_MAX rows for each
table. A reading is left out if an unread file may have a newer value. A text is cut to TEXT_CHARACTERS_MAX.
The caller limits the readings of a device with very many, so that the others' still fit into the query's limits.
"""

import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple, TypedDict

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.query.engine import QueryLimits, run_query
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.future_rows import AHEAD_US, IS_AHEAD_SQL, SEEN_AT_SQL
from lake.views.file_summaries import list_complete_summaries, read_time_ranges
from lake.views.latest_view import LATEST, build_latest_relations

ROWS_READ_MAX = 2_000_000
TEXT_CHARACTERS_MAX = 40
_LISTED_NAMES_MAX = 100
"""Each row is compared with each listed name, and the device list shows only a few."""
_LIMITS = QueryLimits(5.0, 250_000_000)


class _FileBounds(NamedTuple):
    """A file has no newer row than `time_us`, apart from rows that are ahead. None arrived after `arrival_us`."""

    time_us: int
    arrival_us: int
    rows: int


class LatestReading(TypedDict):
    """A value, and the Unix time at which it was measured."""

    value: float | str
    at: float


def query_latest_values(
    snapshot: InternalSnapshot, devices: Sequence[str], only_names: Mapping[str, Sequence[str]] | None = None
) -> dict[str, dict[str, float | str]]:
    """Return the latest values, by device and then by reading name. A number wins over a text of the same time.

    A device in `only_names` gets only the first readings that are listed there.
    """
    readings = query_latest_readings(snapshot, devices, only_names)
    return {device: {name: item["value"] for name, item in items.items()} for device, items in readings.items()}


def query_latest_readings(
    snapshot: InternalSnapshot, devices: Sequence[str], only_names: Mapping[str, Sequence[str]] | None = None
) -> dict[str, dict[str, LatestReading]]:
    """Return the values of `query_latest_values()` with their times."""
    if not devices:
        return {}
    unread = _choose_unread_files(snapshot, READINGS) | _choose_unread_files(snapshot, READINGS_TEXT)
    arrival_us = max((bounds.arrival_us for bounds in unread.values()), default=-(1 << 63))
    time_us = max((bounds.time_us for bounds in unread.values()), default=-(1 << 63))
    only_names = only_names or {}
    complete_devices = [device for device in devices if device not in only_names]
    # No device has a space in its name.
    pairs = [f"{device} {name}" for device, names in only_names.items() for name in names[:_LISTED_NAMES_MAX]]
    sql = (
        f"SELECT device, name, value, left(text, {TEXT_CHARACTERS_MAX + 1}) AS text, "  # noqa: S608 - constants
        f"epoch({SEEN_AT_SQL}) AS at "
        f"FROM {LATEST} WHERE (list_contains(?, device) OR list_contains(?, device || ' ' || name)) "
        "AND unset_clock IS NULL "
        f"AND if({IS_AHEAD_SQL}, epoch_us(received_at) > ?, epoch_us(ts) > ?) ORDER BY ALL"
    )
    values: dict[str, dict[str, LatestReading]] = {}
    relations = build_latest_relations(snapshot, unread)
    for row in run_query(relations, sql, [complete_devices, pairs, arrival_us, time_us], _LIMITS).dicts():
        value = row["value"]
        text = row["text"]
        if text == "" and unread:
            continue  # An unread file may have a number, which an empty text does not replace.
        if value is None:
            value = text if len(text) <= TEXT_CHARACTERS_MAX else text[:TEXT_CHARACTERS_MAX] + "…"
        elif not math.isfinite(value):
            continue
        values.setdefault(row["device"], {})[row["name"] or ""] = {"value": value, "at": row["at"]}
    return values


def _choose_unread_files(snapshot: InternalSnapshot, table: str) -> dict[str, _FileBounds]:
    """Return the files that exceed the limit."""
    summaries = list_complete_summaries(snapshot, table)
    files = [file for file in snapshot.files(table) if file not in summaries]
    filesystem = snapshot.relation_with_files(table, None).filesystem
    arrival_ranges = read_time_ranges(files, filesystem, "received_at")
    bounds = {}
    for file, times, arrivals in zip(files, read_time_ranges(files, filesystem), arrival_ranges, strict=True):
        arrival_us = max(arrivals.high_us, times.high_us) if arrivals.has_nulls else arrivals.high_us
        bounds[file] = _FileBounds(min(times.high_us, arrival_us + AHEAD_US), arrival_us, times.rows)
    unread = {}
    rows = 0
    for file in sorted(files, key=bounds.__getitem__, reverse=True):
        if rows >= ROWS_READ_MAX:
            unread[file] = bounds[file]
        rows += bounds[file].rows
    return unread

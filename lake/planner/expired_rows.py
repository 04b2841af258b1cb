"""Find the time from which retention has left a table complete, so that an answer can say what it lacks.

Some rows from before that time may remain, because a file is rewritten only once most of its rows have expired.
"""

import math
from datetime import datetime
from typing import TYPE_CHECKING

from edgewater.protocol.streams import READINGS
from edgewater.system.zone_rules import load_zone
from lake.derived.hours_definition import find_minutes_cutoff, hours_outlive_minutes, is_hours_name_taken
from lake.tables.minute_view import MINUTES
from lake.tables.schema import HOURS, STORED_HOURS

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_AGGREGATES = {READINGS: (MINUTES, HOURS), MINUTES: (HOURS,)}


def explain_expired_time(snapshot: InternalSnapshot, table: str, asked_s: float) -> str:
    """Return a sentence that says from when `table` is complete and what to read instead, or "" if it has `asked_s`."""
    complete_from_s = find_complete_from_s(snapshot, table)
    if complete_from_s <= max(asked_s, 0):
        return ""

    sentence = f"Rows of {table} before {format_local_time(snapshot, complete_from_s)} have expired, and may be missing"
    for aggregate in _AGGREGATES.get(table, ()):
        if find_complete_from_s(snapshot, aggregate) <= asked_s:
            return f"{sentence}; {aggregate} still covers that time."
    return f"{sentence}."


def find_complete_from_s(snapshot: InternalSnapshot, table: str) -> int:
    """Return the whole minute, in Unix seconds, before which rows may have expired. It is negative if none have."""
    if table == HOURS and not is_hours_name_taken(snapshot):
        return find_hours_complete_from_s(snapshot)
    cutoff_us = find_minutes_cutoff(snapshot) if table == MINUTES else snapshot.progress.read_retention(table).cutoff
    return math.ceil(cutoff_us / 60e6) * 60


def find_hours_complete_from_s(snapshot: InternalSnapshot) -> int:
    """Return the whole hour from which the hourly rollup is complete."""
    cutoff_us = snapshot.progress.read_retention(STORED_HOURS).cutoff
    if not hours_outlive_minutes(snapshot):
        cutoff_us = max(cutoff_us, find_minutes_cutoff(snapshot))
    return math.ceil(cutoff_us / 3600e6) * 3600


def format_local_time(snapshot: InternalSnapshot, at_s: float) -> str:
    """Return a time in the snapshot's zone, such as `2026-03-01 14:05+01:00`."""
    return datetime.fromtimestamp(at_s, load_zone(snapshot.timezone)).isoformat(" ", "minutes")

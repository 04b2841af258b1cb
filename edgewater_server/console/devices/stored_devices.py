"""List the devices of which a lake has readings, or what is left of them after their retention."""

from __future__ import annotations

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.internal_snapshot import InternalSnapshot
from lake.tables.minute_view import MINUTES
from lake.tables.schema import STORED_HOURS

__all__ = ["list_devices_with_readings"]


def list_devices_with_readings(snapshot: InternalSnapshot) -> set[str]:
    """Return the devices that have raw readings or aggregates."""
    tables = [READINGS, READINGS_TEXT]
    if STORED_HOURS in snapshot.tables:
        tables.append(STORED_HOURS)
    elif snapshot.progress.read_retention(READINGS).cutoff > 0:
        tables.append(MINUTES)  # A small lake stores no hours.

    devices: set[str] = set()
    for table in tables:
        if table in snapshot.tables:
            devices.update(snapshot.distinct_values(table, "device"))
    return devices

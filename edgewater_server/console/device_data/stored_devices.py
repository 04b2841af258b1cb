"""List the devices of which a lake has readings, or what is left of them after their retention."""

from edgewater.protocol.streams import READINGS_TEXT
from lake.snapshots.internal_snapshot import InternalSnapshot


def list_devices_with_readings(snapshot: InternalSnapshot) -> set[str]:
    """Return the devices that have raw readings or aggregates."""
    devices = set(snapshot.devices())
    if READINGS_TEXT in snapshot.tables:
        devices.update(snapshot.distinct_values(READINGS_TEXT, "device"))
    return devices

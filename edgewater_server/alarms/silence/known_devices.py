"""Remember the devices that a cluster has listed, because bridges that restart without their files forget them.

A retired host takes its list with it too. After the last one, a device is remembered until the first host lists it.

A device is dropped when it shuts down cleanly, when it is not expected, or when it is unlisted and was last seen a week
ago.

Limits: changes are stored with the alarm service's next transaction. A last-seen time is stored again only when it has
advanced by _STORED_PRECISION_S, or when an outage begins or ends.
"""

from collections.abc import Mapping

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from edgewater_server.alarms.definition.config_types import DeviceDetails
from edgewater_server.status.device_stats import DevicePresence
from lake.devices.expectation import may_be_silent
from stream_jobs.jobs.state_store import TOMBSTONE, StateEntries
from stream_jobs.presence.tracked_device import is_decommissioned

_STORED_PRECISION_S = 3600.0


class KnownDevices:
    """The latest listing of each device that should send. `stored` holds the entries of the kind `device`."""

    def __init__(self, stored: StateEntries) -> None:
        decoder = msgspec.msgpack.Decoder(type=prepare_type(DevicePresence))
        self._devices: dict[str, DevicePresence] = {
            device["device"]: device for device in map(decoder.decode, stored.values())
        }
        self._stored = self._devices

    def add_unlisted(
        self, listed: Mapping[str, DevicePresence], now_s: float, device_details: DeviceDetails, *, is_shared: bool
    ) -> dict[str, DevicePresence]:
        """Remember the complete list `listed`, and return it with the remembered devices that it lacks.

        Only a cluster's list `is_shared`. Any other is kept in files, so its devices need not be remembered.
        """
        devices = {
            name: item
            for name, item in self._devices.items()
            if not is_decommissioned((now_s - item["seen_at"]) * 1e6, item["usual_s"] * 1e6)
        }
        if is_shared:
            devices.update(listed)
        else:
            devices = {name: item for name, item in devices.items() if name not in listed}
        self._devices = {
            name: item for name, item in devices.items() if not (item["ended"] or may_be_silent(device_details(name)))
        }
        return {**self._devices, **listed}

    def take_changes(self, *, exact: bool) -> StateEntries:
        """Return the entries to store. If `exact`, they include every last-seen time that has changed."""
        precision_s = 0.0 if exact else _STORED_PRECISION_S
        changed = {}
        for name, device in self._devices.items():
            stored = self._stored.get(name)
            if stored is None or _has_changed(device, stored, precision_s):
                changed[name] = device

        entries = {f"device {name}": TOMBSTONE for name in self._stored.keys() - self._devices.keys()}
        self._stored = {name: changed.get(name) or self._stored[name] for name in self._devices}
        return entries | {f"device {name}": msgspec.msgpack.encode(device) for name, device in changed.items()}


def _has_changed(device: DevicePresence, stored: DevicePresence, precision_s: float) -> bool:
    is_regular = bool(device["usual_s"] and device["regular"])
    was_regular = bool(stored["usual_s"] and stored["regular"])
    return is_regular != was_regular or abs(device["seen_at"] - stored["seen_at"]) > precision_s

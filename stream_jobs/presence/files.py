"""The files by which a bridge or mapping tells of the devices that it hears, and knows them again after a restart.

Its status has those worth showing. Who needs all, as alarms of silence do, makes the folder ALL_DEVICES beside it.
**Bounds**: to list all takes a fiftieth of the time at most.
"""

from __future__ import annotations

import time
from pathlib import Path

from edgewater.limits import MIB
from edgewater.system.status_file import StatusFile, read_status

from .tracker import Devices

__all__ = ["ALL_BYTES_MAX", "ALL_DEVICES", "DeviceFiles"]

ALL_DEVICES = "all-devices"
ALL_BYTES_MAX = 1024 * MIB
_KEPT_S = 600


class DeviceFiles:
    """Of the part `name`; `devices` gets those of the process before."""

    def __init__(self, run_dir: str, name: str, devices: Devices, now_us: int) -> None:
        self._devices = devices
        self._name = f"{name}-devices"
        self._shown = StatusFile(run_dir or None, self._name, kept_every_s=_KEPT_S)
        self._folder = Path(run_dir, ALL_DEVICES) if run_dir else None
        self._all: StatusFile | None = None
        self._all_at_s = 0.0
        if self._folder is not None:
            shown, listed = read_status(run_dir, self._name) or {}, read_status(self._folder, self._name, ALL_BYTES_MAX)
            devices.recall(listed if listed and listed["pid"] == shown.get("pid") else shown, now_us)

    def write(self, now_us: int) -> None:
        """As they are now."""
        began_s, fields = time.monotonic(), self._devices.fields(now_us)
        has_more = fields["known"] > len(fields["devices"])
        if has_more and began_s >= self._all_at_s and self._folder is not None and self._folder.is_dir():
            self._all = self._all or StatusFile(self._folder, self._name, kept_every_s=_KEPT_S, bytes_max=ALL_BYTES_MAX)
            self._all.write(devices=self._devices.listed())
            self._all_at_s = began_s + 50 * (time.monotonic() - began_s)
        self._shown.write(**fields)

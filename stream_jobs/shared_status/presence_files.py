"""Write the devices that a bridge or mapping has seen to status files, and reload them after a restart.

The summary has the totals and the most relevant devices. If it cannot hold all devices, the complete list is in the
folder ALL_DEVICES next to it. If the service shares its status, the devices go to the log as well.

Limits: writing the complete list uses at most a fiftieth of a core, unless it would then be over _LIST_AGE_MAX_S old.
"""

import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.limits import MIB
from edgewater.status.ingest import DevicesStatus
from edgewater.status.status_file import StatusFile, get_status_sink, read_status
from edgewater.system.files.file_versions import FileVersion, file_version
from stream_jobs.presence.expectations import EXPECTATIONS_FILE, read_expectations
from stream_jobs.presence.tracker import PresenceTracker

if TYPE_CHECKING:
    from .presence_sharing import OwnedMappings, SharedPresence

ALL_DEVICES = "all-devices"
ALL_BYTES_MAX = 1024 * MIB
_PERSIST_INTERVAL_S = 600
_LIST_AGE_MAX_S = 60.0


class PresenceFiles:
    """The device status files of service `name`. The constructor loads the previous process's list into `devices`.

    `get_shards` returns the shards of a bridge.
    """

    def __init__(
        self,
        run_dir: str,
        name: str,
        devices: PresenceTracker,
        now_us: int,
        get_shards: Callable[[], frozenset[int]] | None = None,
    ) -> None:
        self._devices = devices
        self._name = f"{name}-devices"
        self._summary_file = StatusFile(run_dir or None, self._name, kept_every_s=_PERSIST_INTERVAL_S, is_service=False)
        self._complete_file: StatusFile | None = None
        self._all_at_s = 0.0
        self._run_dir = Path(run_dir) if run_dir else None
        self._expectations_version: FileVersion = None
        self._has_complete_list = False
        """Once a list exists it is kept current, so that no removed device stays in it."""
        if self._run_dir is not None:
            folder = self._run_dir / ALL_DEVICES
            complete = read_status(folder, self._name, ALL_BYTES_MAX) or {}
            devices.load_previous(_combine_lists(read_status(run_dir, self._name) or {}, complete), now_us)
            self._has_complete_list = bool(complete)
            self._complete_file = StatusFile(
                folder, self._name, kept_every_s=_PERSIST_INTERVAL_S, bytes_max=ALL_BYTES_MAX, is_service=False
            )
        self._shared: SharedPresence | None = None
        if (sink := get_status_sink()) is not None:
            from .presence_sharing import share_presence

            self._shared = share_presence(sink, name, devices, get_shards)

    def write_last(self, now_us: int) -> None:
        """Write the lists and save them to disk, so that the next process knows every device, also after a reboot."""
        self._all_at_s = 0.0
        self._summary_file.keep_next()
        if self._complete_file is not None:
            self._complete_file.keep_next()
        self.write(now_us)

    def write(self, now_us: int, owned_mappings: OwnedMappings = frozenset()) -> None:
        """Write the summary and, if it is needed and due, the complete list."""
        if self._run_dir and (version := file_version(self._run_dir / EXPECTATIONS_FILE)) != self._expectations_version:
            self._expectations_version = version
            self._devices.expectations = read_expectations(self._run_dir)
        summary = DevicesStatus(**self._devices.status_fields(now_us))
        self._has_complete_list |= summary.known > len(summary.devices)
        if self._has_complete_list and self._complete_file is not None and time.monotonic() >= self._all_at_s:
            # By the wall clock, a process that was suspended here would write no list for a long time.
            started_s = time.thread_time()
            self._complete_file.write(DevicesStatus(devices=self._devices.list_all()))
            self._all_at_s = time.monotonic() + min(50 * (time.thread_time() - started_s), _LIST_AGE_MAX_S)
        self._summary_file.write(summary)
        if self._shared is not None:
            self._shared.exchange(now_us, owned_mappings)


def _combine_lists(summary: dict[str, Any], complete: dict[str, Any]) -> dict[str, Any]:
    """Return all that the files know. After a crash the summary is the newer one, and either may be missing."""
    match summary, complete:
        case {"devices": list(relevant), "known": int(known)}, {"devices": list(listed)} if known > len(relevant):
            return summary | {"devices": listed + relevant}
    return summary or complete

"""Choose the folder for temporary files that can be large.

Debian 13 and Fedora keep /tmp in memory, so a query that spills there frees none. /var/tmp is on a disk, and systemd's
PrivateTmp gives a service its own. It outlasts a reboot, so use files without a name, or `lake.stores.spill`, which
deletes what killed processes have left.
"""

from __future__ import annotations

import functools
import os
import tempfile
from pathlib import Path

from .mounts import find_mount

_USUAL_FOLDER = "/tmp"  # noqa: S108 - callers create their files with `tempfile`
_DISK_FOLDER = "/var/tmp"  # noqa: S108 - as above


def choose_large_files_folder() -> str:
    """Return /var/tmp if /tmp is in memory, and otherwise Python's temporary folder. An explicit TMPDIR always wins."""
    folder = tempfile.gettempdir()
    if os.environ.get("TMPDIR") or folder != _USUAL_FOLDER or not _is_in_memory(folder):
        return folder

    # In a read-only container, memory may be all that there is.
    if _is_in_memory(_DISK_FOLDER) or not os.access(_DISK_FOLDER, os.W_OK | os.X_OK):
        return folder
    return _DISK_FOLDER


@functools.cache
def _is_in_memory(folder: str) -> bool:
    mount = find_mount(Path(folder))
    return mount is not None and (mount.kind in ("tmpfs", "ramfs") or mount.device.startswith("/dev/zram"))

"""Find the file system that holds a path, in Linux's list of mounts."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import NamedTuple

_MOUNTS = Path("/proc/self/mounts")


class Mount(NamedTuple):
    """A mounted file system. `kind` is its type, such as ext4."""

    device: str
    kind: str


def find_mount(path: Path) -> Mount | None:
    """Return the mount that holds `path`, or None if the system does not tell."""
    try:
        lines = _MOUNTS.read_bytes().splitlines()
    except OSError:
        return None  # Only Linux has this file.

    # Of several mounts at one point, the last is visible.
    mounts = {}
    for line in lines:
        device, mount_point, kind, *_ = os.fsdecode(line).split(" ")
        mounts[Path(_unescape(mount_point))] = Mount(device, kind)

    path = path.resolve()
    for ancestor in (path, *path.parents):
        if ancestor in mounts:
            return mounts[ancestor]
    return None


def _unescape(field: str) -> str:
    """Restore the spaces and backslashes that the kernel writes as octal numbers."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)

"""Measure the disks that hold a stack's folder, lake and log, and say what to do when one fills up.

Limits: the disks of other machines, of Apache Kafka and of an object store are not measured.
"""

import contextlib
import os
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from edgewater.limits import DISK_RECOVERY_MB
from edgewater.status.services import LowDiskEntry
from edgewater.status.status_file import STATUS_BYTES_MAX
from edgewater.text.units import format_size
from lake.stores.object_store_url import is_url

Content = Literal["stack", "lake", "log"]

RESERVE_FILE = Path("run/reserve")
"""Holds space that the owner can free on a full disk. Like all of `run/`, it is in no backup."""
IGNORED_VARIABLE = "EDGEWATER_IGNORED_DISKS"
"""Lists paths, like PATH, whose disks are not measured. It keeps tests independent of their host's disks."""

_LOW_SHARE = 0.1
_LOW_BYTES_MAX = 5 * 10**9
_CRITICAL_BYTES = DISK_RECOVERY_MB * 10**6 // 2
_FULL_BYTES = 2 * STATUS_BYTES_MAX


@dataclass(frozen=True, slots=True)
class DiskSpace:
    """One file system.

    Attributes:
        path: The folder that names it in messages.
        free_bytes: What a user other than root can still write. It is 0 if there is no free inode.
        holds: The parts of the stack that are on it.
        reserve: The path of the reserve file, if this disk has one.
    """

    path: str
    free_bytes: int
    used_bytes: int
    holds: tuple[Content, ...] = ("stack",)
    reserve: str = ""

    @property
    def is_low(self) -> bool:
        """Whether it is time to tell the owner."""
        limit_bytes = min(_LOW_SHARE * (self.used_bytes + self.free_bytes), _LOW_BYTES_MAX)
        return self.is_full or self.free_bytes < limit_bytes

    @property
    def is_critical(self) -> bool:
        """Whether a service may be failing for lack of space. A write that fails frees what it has written."""
        return self.is_low and self.free_bytes < _CRITICAL_BYTES

    @property
    def is_full(self) -> bool:
        """Whether even a status file may not fit."""
        return self.free_bytes < _FULL_BYTES


def measure_disks(directory: Path, lake: str = "", log: str = "") -> tuple[DiskSpace, ...]:
    """Return each disk of the stack in `directory` once. `lake` and `log` default to their places in it."""
    folders: dict[Content, Path] = {"stack": directory}
    if not is_url(lake):
        folders["lake"] = Path(lake or directory / "lake")
    folders["log"] = Path(log or directory / "log")

    folders_by_device: dict[int | None, dict[Content, Path]] = {}
    for content, folder in folders.items():
        folders_by_device.setdefault(_find_device(folder), {})[content] = folder

    ignored = {_find_device(Path(path)) for path in os.environ.get(IGNORED_VARIABLE, "").split(os.pathsep) if path}
    reserve = directory / RESERVE_FILE
    disks = []
    for device, contents in folders_by_device.items():
        if device is None or device in ignored:
            continue
        if disk := _measure_disk(contents, str(reserve) if _find_device(reserve) == device else ""):
            disks.append(disk)
    return tuple(disks)


def _find_device(path: Path) -> int | None:
    """Return None if `path` does not exist yet or is not accessible, which the service that needs it reports."""
    with contextlib.suppress(OSError, ValueError):
        return path.stat().st_dev
    return None


def _measure_disk(contents: Mapping[Content, Path], reserve: str) -> DiskSpace | None:
    """Return None for a file system that does not report its size, as some network file systems do not."""
    folder = next(iter(contents.values()))
    try:
        stats = os.statvfs(folder)
    except OSError:
        return None
    if not stats.f_blocks:
        return None

    has_inodes = stats.f_favail or not stats.f_files
    free_bytes = stats.f_bavail * stats.f_frsize if has_inodes else 0
    used_bytes = (stats.f_blocks - stats.f_bfree) * stats.f_frsize
    return DiskSpace(str(folder), free_bytes, used_bytes, tuple(contents), reserve)


def list_low_disks(disks: Iterable[DiskSpace]) -> list[LowDiskEntry]:
    return [
        LowDiskEntry(holds=disk.holds[0], text=describe_disk(disk), is_critical=disk.is_critical)
        for disk in disks
        if disk.is_low
    ]


def describe_disk(disk: DiskSpace) -> str:
    """Return the state of a disk that is low on space, with the next step."""
    if disk.is_full:
        state = f"the disk of {disk.path} is full ({disk.free_bytes:,} bytes free)"
    else:
        state = f"the disk of {disk.path} is nearly full ({format_size(disk.free_bytes)} free)"

    if disk.is_critical:
        return f"{state}; {advise_on_full_disk(disk)}"
    if "lake" in disk.holds:
        return f"{state}; delete other files, or set a shorter [worker] retention, which frees space an hour later"
    if "log" in disk.holds:
        return f"{state}; delete other files, or set a shorter [worker] log_retention_s"
    return f"{state}; delete other files"


def advise_on_full_disk(disk: DiskSpace) -> str:
    """Return the way out. Deleting rows is a transaction, and so is deleting their files, so both need space."""
    advice = f"free some space (at least {DISK_RECOVERY_MB} MB)"
    if disk.reserve:
        advice += f", for which you can delete {disk.reserve}"
    if "lake" not in disk.holds:
        return advice

    command = f"edgewater lake maintain --dir {shlex.quote(disk.path)} --retention TABLE=AGE"
    return (
        f"{advice}. To delete rows, then stop the server at once, before its backlog takes that space, and run "
        f"`{command}` until it has freed their space, an hour later"
    )

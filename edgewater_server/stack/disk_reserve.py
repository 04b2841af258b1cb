"""Keep a file that the owner can delete on a full disk, because deleting rows needs space too.

Guarantees: the file is complete or absent. Edgewater never deletes it, because a backlog would take the space at once.

Limits: it is allocated only while more than FREE_BYTES_MIN are free. On a file system that compresses or takes
snapshots, deleting it may free less than its size.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO

from edgewater.limits import DISK_RECOVERY_MB
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater_server.status.disk_space import RESERVE_FILE, measure_disks

from .event_labels import WARNING

FREE_BYTES_MIN = 10**9
CHECK_INTERVAL_S = 60.0
_MEGABYTE = 10**6


class DiskReserve:
    """The reserve file of the stack in `directory`, which the caller has locked."""

    def __init__(self, directory: Path, report: Callable[[str], None]) -> None:
        self._directory = directory
        self._file = directory / RESERVE_FILE
        self._report = report
        self._due_s = float("-inf")
        self._has_reported = False

    def poll(self, now_s: float) -> None:
        """Allocate the file if it is missing and there is plenty of space. Check at most every CHECK_INTERVAL_S."""
        if now_s < self._due_s:
            return
        self._due_s = now_s + CHECK_INTERVAL_S

        disks = measure_disks(self._directory)
        has_space = any("stack" in disk.holds and disk.free_bytes > FREE_BYTES_MIN for disk in disks)
        if not has_space or os.path.exists(self._file):
            return

        try:
            with open_replacement(self._file, Sync.FILE, temporary=self._file.with_suffix(".tmp")) as file:
                _allocate(file)
        except OSError as error:
            if not self._has_reported:
                self._report(f"{WARNING} the reserve {self._file} cannot be allocated (will retry): {error.strerror}")
            self._has_reported = True


def _allocate(file: BinaryIO) -> None:
    if hasattr(os, "posix_fallocate"):  # macOS lacks it.
        os.posix_fallocate(file.fileno(), 0, DISK_RECOVERY_MB * _MEGABYTE)
    else:
        file.writelines(bytes(_MEGABYTE) for _ in range(DISK_RECOVERY_MB))

"""The errors of a spool, and how those of SQLite and the operating system are sorted into them.

    SpoolDamagedError   a sign of corruption, which `recovery.py` lets SQLite confirm
    SpoolDiskError      the disk is full, read-only or failing at opening; the file may be intact
    SpoolWriteError     the same while the spool is open, so the operation can be retried
    SpoolLockedError    another process has the spool

A newer format, another owner and a lack of memory at opening are a plain StopError.
"""

from __future__ import annotations

import contextlib
import errno
import os
import sqlite3
from enum import Enum
from pathlib import Path

from edgewater.errors import RetryError, StopError

REPAIR_ADVICE = "check the disk; `sqlite3 {path} .recover` salvages readable data; remove the file to start empty"
_FULL_BYTES = 64 * 1024
"""With less free space, SQLite cannot create its shared-memory file, and reports an I/O error."""


class DiskFault(Enum):
    """Why a disk cannot be written. Missing permissions count as read-only."""

    FULL = "full"
    READ_ONLY = "read-only"
    FAILING = "failing"


class SpoolDamagedError(StopError):
    """The spool's content appears to be corrupt."""


class SpoolLockedError(StopError):
    """Another process has the spool open."""


class SpoolDiskError(StopError):
    """The spool cannot be opened because of its disk."""

    def __init__(self, message: str, fault: DiskFault) -> None:
        super().__init__(message)
        self.fault = fault


class SpoolWriteError(RetryError):
    """An open spool cannot be used at the moment because of its disk."""

    def __init__(self, message: str, fault: DiskFault) -> None:
        super().__init__(message)
        self.fault = fault


_SQLITE_FAULTS = {
    sqlite3.SQLITE_FULL: DiskFault.FULL,
    sqlite3.SQLITE_READONLY: DiskFault.READ_ONLY,
    sqlite3.SQLITE_IOERR: DiskFault.FAILING,
    sqlite3.SQLITE_CANTOPEN: DiskFault.FAILING,
}
_SYSTEM_FAULTS = {
    errno.ENOSPC: DiskFault.FULL,
    errno.EDQUOT: DiskFault.FULL,
    errno.EROFS: DiskFault.READ_ONLY,
    errno.EACCES: DiskFault.READ_ONLY,
    errno.EPERM: DiskFault.READ_ONLY,
    errno.EIO: DiskFault.FAILING,
    # ext4 reports a wrong checksum and a corrupt structure (EUCLEAN, which only Linux has) with these two.
    errno.EBADMSG: DiskFault.FAILING,
    getattr(errno, "EUCLEAN", errno.EIO): DiskFault.FAILING,
}
_FAULT_ADVICE = {
    DiskFault.FULL: "free space on its disk",
    DiskFault.READ_ONLY: "check that its disk is writable, and the owner of its files",
    DiskFault.FAILING: "free space on its disk, or check it",
}
_OTHER_ADVICE = {
    sqlite3.SQLITE_BUSY: "stop the other program that has it open",
    sqlite3.SQLITE_PROTOCOL: "stop the other program that has it open",
    sqlite3.SQLITE_NOMEM: "free some memory",
}
"""The remaining SQLite errors that do not indicate corruption."""


def _get_primary_code(error: Exception) -> int:
    # Extended codes hold the primary one in their low byte.
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def is_sign_of_damage(error: Exception) -> bool:
    """Return True if nothing but the file's content, or a bug, explains an error from reading it."""
    code = _get_primary_code(error)
    return not isinstance(error, OSError) and code not in _SQLITE_FAULTS and code not in _OTHER_ADVICE


def _find_disk_fault(error: Exception, folder: Path) -> DiskFault | None:
    if isinstance(error, OSError):
        return _SYSTEM_FAULTS.get(error.errno or 0)

    fault = _SQLITE_FAULTS.get(_get_primary_code(error))
    if fault is DiskFault.FAILING and hasattr(os, "statvfs"):
        # SQLite's code does not say why a file could not be created or extended.
        with contextlib.suppress(OSError):
            disk = os.statvfs(folder)
            if disk.f_flag & os.ST_RDONLY or not os.access(folder, os.W_OK):
                return DiskFault.READ_ONLY
            if disk.f_blocks and disk.f_bavail * disk.f_frsize < _FULL_BYTES:
                return DiskFault.FULL
    return fault


def classify_open_error(error: Exception, path: Path) -> StopError:
    """Return the error to raise if `error` prevents opening the database at `path`."""
    message = f"spool {path} cannot be opened: {error}"
    if is_sign_of_damage(error):
        return SpoolDamagedError(f"{message}; {REPAIR_ADVICE.format(path=path)}")
    if fault := _find_disk_fault(error, path.parent):
        return SpoolDiskError(f"{message}; {_FAULT_ADVICE[fault]}, then start", fault)

    code = _get_primary_code(error)
    advice = _OTHER_ADVICE.get(code, "check its folder, its owner and the disk")
    error_type = SpoolLockedError if code == sqlite3.SQLITE_BUSY else StopError
    return error_type(f"{message}; {advice}, then start")


def classify_folder_error(error: OSError, folder: Path) -> StopError:
    """Return the error to raise if the spool's folder cannot be created or locked."""
    message = f"spool {folder} cannot be used: {error.strerror}"
    if fault := _find_disk_fault(error, folder):
        return SpoolDiskError(f"{message}; {_FAULT_ADVICE[fault]}, or give another --dir", fault)
    return StopError(f"{message}; give another --dir")


def classify_transient_error(error: sqlite3.Error, path: Path) -> RetryError:
    """Return the error to raise if an operation on an open database fails without a sign of damage."""
    if fault := _find_disk_fault(error, path.parent):
        return SpoolWriteError(f"spool {path}: {error}; {_FAULT_ADVICE[fault]}", fault)
    return RetryError(f"spool {path}: {error}; {_OTHER_ADVICE[_get_primary_code(error)]}")

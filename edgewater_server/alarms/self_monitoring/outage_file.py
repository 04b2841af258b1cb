"""Keep a small record in a file that is allocated beforehand, so that it can be written when the disk is full.

Guarantees: of several alarm services in one folder, only one holds the record at a time, until it ends.

Limits: a read-only disk takes no record, and neither may a full one that copies on write, such as Btrfs or ZFS.
"""

import logging
import os
from pathlib import Path
from typing import BinaryIO

from edgewater.system.files.durable_files import sync_entry
from edgewater.system.files.file_locks import try_lock, unlock

_log = logging.getLogger("edgewater.alarms")

_RESERVED_BYTES = 128 * 1024
"""This is enough for about fifty addresses."""
_PADDING = b" "


class OutageFile:
    """The record in `path`. Alarms matter more than this file, so a failure is logged, and they continue without it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._held: BinaryIO | None = None
        self._is_reserved = False
        self._last_failure = ""

    def reserve(self) -> None:
        """Allocate the file, unless that has been done. It is private, because an address may contain a token."""
        if self._is_reserved:
            return

        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            with open(os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:
                file.write(_PADDING * (_RESERVED_BYTES - file.tell()))
                file.flush()
                os.fsync(file.fileno())
            sync_entry(self._path)
        except OSError as error:
            self._report(error)
        else:
            self._is_reserved = True

    def claim(self) -> bytes:
        """Return and hold the record that a process has left, or return b"" if there is none or another holds it."""
        try:
            file = self._hold() if self._path.exists() else None
            content = b"" if file is None else file.read().strip()
        except OSError as error:
            self._report(error)
            content = b""

        if not content:
            self.release()
        return content

    def write(self, content: bytes) -> None:
        """Replace the record and hold it, unless another process does. An empty record is released."""
        self.reserve()
        try:
            if (file := self._hold()) is not None:
                file.write(content.ljust(os.fstat(file.fileno()).st_size, _PADDING))
                os.fsync(file.fileno())
        except OSError as error:
            self._report(error)

        if not content:
            self.release()

    def release(self) -> None:
        """Leave the record to the next process."""
        if self._held is not None:
            unlock(self._held.fileno())
            self._held.close()
            self._held = None

    def _hold(self) -> BinaryIO | None:
        """Return the locked file, positioned at its start, or None if another process has the lock."""
        if self._held is None:
            self._held = self._path.open("r+b", buffering=0)
        if not try_lock(self._held.fileno()):
            self._held.close()
            self._held = None
            return None

        self._held.seek(0)
        return self._held

    def _report(self, error: OSError) -> None:
        failure = error.strerror or str(error)
        if failure != self._last_failure:
            self._last_failure = failure
            _log.warning(
                "%s cannot be used: %s; after a restart, this service may not send the end of an outage of the lake",
                self._path,
                failure,
            )

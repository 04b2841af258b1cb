"""Tell the mapping service which devices were erased, so that the broker's journal does not bring their rows back.

The lake's tombstones go by the time at which the log received a row, and a journaled message gets there later. Only a
mapping can tell a message's device. So `devices erase` leaves a note beside the journals, with the device and the time.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Collection, Iterator
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.files.durable_folders import sync_folder
from edgewater.system.files.file_versions import FileVersion, file_version

__all__ = ["ErasureNotes", "noting_erasure"]

_FILE = "erased-devices"


@contextlib.contextmanager
def noting_erasure(folder: Path, device: str) -> Iterator[None]:
    """Leave a note before the block erases a device, and another for what has arrived meanwhile."""
    _append_note(folder, device)
    yield
    _append_note(folder, device)


def _append_note(folder: Path, device: str) -> None:
    if not folder.is_dir():
        return  # There is no journal that could bring rows back.
    try:
        with (folder / _FILE).open("a", encoding="utf-8") as file:
            # The first line break ends a line that a full disk has cut short.
            file.write(f"\n{time.time_ns() // 1000} {device} erased\n")
            file.flush()
            os.fsync(file.fileno())
        sync_folder(folder)
    except OSError as error:
        raise StopError(
            f"cannot write {folder / _FILE}: {error.strerror}; fix that, and erase {device} again"
        ) from None


class ErasureNotes:
    def __init__(self, folder: Path) -> None:
        self._path = folder / _FILE
        self._version: FileVersion = None
        self._erased_at_us: dict[str, int] = {}
        self._latest_us = 0
        self._notes: list[tuple[str, int]] = []
        self.last_note_us = 0
        """The time in the file's last note, which identifies that note."""

    def reload(self) -> None:
        """Read the notes if they have changed. Raise StopError if that fails."""
        version = file_version(self._path)
        if version is None or version == self._version:
            return
        try:
            lines = self._path.read_text("utf-8", "replace").splitlines()
        except OSError as error:
            raise StopError(f"cannot read {self._path}: {error.strerror}; check its owner and the disk") from None

        self._version = version
        self._notes = []
        for line in lines:
            match line.split():
                case [time_us, device, "erased"] if time_us.isdecimal():
                    self.last_note_us = int(time_us)
                    self._notes.append((device, self.last_note_us))
        self._erased_at_us.update(self._notes)
        self._latest_us = max(self._erased_at_us.values(), default=0)

    def list_noted_after(self, note_us: int) -> set[str]:
        """Return the devices of the notes that follow an earlier `last_note_us`, even if the clock has gone back."""
        devices = set()
        for device, time_us in reversed(self._notes):
            if time_us == note_us:
                break
            devices.add(device)
        return devices

    def find_erased_since(self, arrived_us: int) -> Collection[str]:
        """Return the devices that were erased after a message arrived."""
        if arrived_us > self._latest_us:
            return ()
        return {device for device, erased_at_us in self._erased_at_us.items() if arrived_us <= erased_at_us}

"""Tell the mapping service which devices were erased, so that the broker's journal does not bring their rows back.

The lake's tombstones go by the time at which the log received a row, and a journaled message gets there later. Only a
mapping can tell a message's device. So `devices erase` leaves a note beside the journals, with the device and the time.

In a cluster, each host's worker also copies the lake's tombstones into the notes (`hosting/tombstone_copier.py`). The
mapping service asks for a fresh copy with an empty file in the run folder, which the worker deletes when it is done.
"""

import contextlib
import os
import secrets
import time
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import StopError
from edgewater.system.files.durable_folders import sync_folder
from edgewater.system.files.file_versions import FileVersion, file_version

_FILE = "erased-devices"
_REQUEST_PREFIX = "tombstones-wanted-"


class ErasureNote(NamedTuple):
    device: str
    time_us: int
    is_copy: bool
    """A copy of a tombstone may be written long after its time."""


def request_copy(run_dir: Path) -> Path:
    """Replace any earlier request with a new one, and return its file. Raise OSError if that fails."""
    for earlier in list_copy_requests(run_dir):
        earlier.unlink(missing_ok=True)
    request = run_dir / f"{_REQUEST_PREFIX}{secrets.token_hex(8)}"
    request.touch()
    return request


def list_copy_requests(run_dir: Path) -> list[Path]:
    return list(run_dir.glob(f"{_REQUEST_PREFIX}*"))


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
        _append_lines(folder, f"{time.time_ns() // 1000} {device} erased\n")
    except OSError as error:
        raise StopError(
            f"cannot write {folder / _FILE}: {error.strerror}; fix that, and erase {device} again"
        ) from None


def _append_lines(folder: Path, lines: str) -> None:
    with (folder / _FILE).open("a", encoding="utf-8") as file:
        file.write(f"\n{lines}")  # The first line break ends a line that a full disk has cut short.
        file.flush()
        os.fsync(file.fileno())
    sync_folder(folder)


class ErasureNotes:
    def __init__(self, folder: Path) -> None:
        self._path = folder / _FILE
        self._version: FileVersion = None
        self._erased_at_us: dict[str, int] = {}
        self._latest_us = 0
        self._notes: list[ErasureNote] = []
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
                case [time_us, device, "erased" | "copied" as origin] if time_us.isdecimal():
                    self.last_note_us = int(time_us)
                    self._notes.append(ErasureNote(device, self.last_note_us, is_copy=origin == "copied"))
        self._erased_at_us.update((note.device, note.time_us) for note in self._notes)
        self._latest_us = max(self._erased_at_us.values(), default=0)

    def copy_tombstones(self, tombstones: Mapping[str, int]) -> None:
        """Add a note for each tombstone that is newer than its device's note. Raise OSError or StopError on failure."""
        self.reload()
        lines = [
            f"{time_us} {device} copied\n"
            for device, time_us in tombstones.items()
            if time_us > self._erased_at_us.get(device, 0)
        ]
        if lines:
            self._path.parent.mkdir(mode=0o700, exist_ok=True)
            _append_lines(self._path.parent, "".join(lines))

    def list_noted_after(self, note_us: int) -> list[ErasureNote]:
        """Return the notes that follow an earlier `last_note_us`, even if the clock has gone back."""
        notes: list[ErasureNote] = []
        for note in reversed(self._notes):
            if note.time_us == note_us:
                break
            notes.append(note)
        return notes[::-1]

    @property
    def erased_at_us(self) -> Mapping[str, int]:
        return self._erased_at_us

    def find_erased_since(self, arrived_us: int) -> Collection[str]:
        """Return the devices that were erased after a message arrived."""
        if arrived_us > self._latest_us:
            return ()
        return {device for device, erased_at_us in self._erased_at_us.items() if arrived_us <= erased_at_us}

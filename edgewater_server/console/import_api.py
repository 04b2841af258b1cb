"""The files of the import page: each comes with the browser, is read, and then imported.

**Bounds**: those of `uploads`; a file that nobody does anything with is removed after IDLE_S.
"""

from __future__ import annotations

import asyncio
import secrets
import shutil
import time
import weakref
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Annotated, Any, TypeVar

import msgspec

from edgewater.errors import RejectError, RetryError, StopError
from edgewater.protocol.decode_errors import UNREADABLE
from edgewater.protocol.names import check_device

from .import_job import BroughtFile, Wanted
from .uploads import FILES_MAX, Uploads

__all__ = ["Imports"]

IDLE_S = 3600.0
_PIECE_BYTES = 1 << 20


T = TypeVar("T")


class _Announced(msgspec.Struct, frozen=True):
    name: str
    size: Annotated[int, msgspec.Meta(ge=0)] = msgspec.field(name="bytes")


class Imports:
    """Of the stack in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._uploads = Uploads(directory)
        self._files: dict[str, BroughtFile] = {}
        weakref.finalize(self, _end, self._files)

    # -- steps -------------------------------------------------------------------------------------------------

    def announce(self, asked: bytes) -> str:
        """A place for a file, `{"name": ..., "bytes": ...}`; its id."""
        file = _decoded(asked, _Announced)
        self._make_room()
        coming = sum(other.size - other.came for other in self._files.values() if other.state == "coming")
        identifier = secrets.token_hex(8)
        self._files[identifier] = BroughtFile(self._uploads.place(file.name, file.size, coming), file.name, file.size)
        asyncio.get_running_loop().call_later(IDLE_S + 1, self._tidy)
        return identifier

    async def take(self, identifier: str, pieces: AsyncIterator[bytes]) -> None:
        """The file itself; then it is read."""
        file = self._file(identifier)
        if file.state != "coming" or file.came:
            raise RejectError(f"{file.name} came already")
        try:
            await _save(pieces, file)
        except BaseException:
            self._remove(identifier)
            raise
        file.read()

    def plan(self, identifier: str, asked: bytes) -> None:
        """Read it again, so: `{"device": ..., "options": {...}}`."""
        file = self._file(identifier)
        if file.state not in ("reading", "read", "failed"):
            raise RejectError(f"{file.name} is {file.state}")
        wanted = _decoded(asked, Wanted)
        if wanted.device:
            check_device(wanted.device)
        same = file.state == "read" and wanted.options == file.wanted.options
        file.wanted = wanted
        if not same:
            file.read()

    def bring(self, identifier: str) -> None:
        """Import it as it was read last."""
        file = self._file(identifier)
        if file.state not in ("read", "failed") or "columns" not in file.found:
            raise RejectError(f"{file.name} was not understood yet")
        file.bring(self._directory)

    def how_far(self, identifier: str) -> dict[str, Any]:
        """What the page shows of it."""
        file = self._file(identifier)
        return {
            "name": file.name,
            "bytes": file.size,
            "came": file.came,
            "state": file.state,
            "found": file.found,
            "share": file.share,
            "said": file.said,
            "command": file.command(self._directory),
            "device": file.wanted.device,
            "options": msgspec.to_builtins(file.wanted.options),
        }

    # -- files -------------------------------------------------------------------------------------------------

    def _file(self, identifier: str) -> BroughtFile:
        file = self._files.get(identifier)
        if file is None:
            raise RejectError("the file is not here any more; choose it again")
        file.used_s = time.monotonic()
        return file

    def _tidy(self) -> None:
        """Remove what nobody uses."""
        for identifier, file in list(self._files.items()):
            if file.state != "importing" and file.used_s < time.monotonic() - IDLE_S:
                self._remove(identifier)

    def _make_room(self) -> None:
        """For one more file; the one that was not used for longest goes."""
        if len(self._files) < FILES_MAX:
            return
        idle = [(file.used_s, name) for name, file in self._files.items() if file.state != "importing"]
        if not idle:
            raise RetryError(f"{FILES_MAX} files are being imported; bring this one when they are done")
        self._remove(min(idle)[1])

    def _remove(self, identifier: str) -> None:
        if (file := self._files.pop(identifier, None)) is not None:
            file.stop()
            shutil.rmtree(file.folder, ignore_errors=True)


def _end(files: dict[str, BroughtFile]) -> None:
    for file in files.values():
        file.stop()


async def _save(pieces: AsyncIterator[bytes], file: BroughtFile) -> None:
    """RejectError: it is not what was announced; StopError: the disk is full."""
    try:
        with (file.folder / file.name).open("wb") as output:
            piece = b""
            async for part in pieces:
                piece += part
                file.came += len(part)
                file.used_s = time.monotonic()
                if len(piece) >= _PIECE_BYTES:
                    await asyncio.to_thread(output.write, piece)
                    piece = b""
                if file.came > file.size:
                    break
            output.write(piece)
    except OSError as error:
        raise StopError(f"{file.name} cannot be kept for a while: {error.strerror}") from None
    if file.came != file.size:
        raise RejectError(f"{file.name} changed while it was read; choose it again")


def _decoded(body: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except UNREADABLE as error:
        raise RejectError(f"the page asks for something that this console does not know: {error}") from None

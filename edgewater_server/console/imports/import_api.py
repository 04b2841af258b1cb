"""Manage the files of the import page. Each file is uploaded, previewed, and then imported.

Limits: those of `uploads.py` apply. A file that has not been used for IDLE_S is deleted.
"""

import asyncio
import secrets
import shutil
import time
import weakref
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Annotated, Any

import msgspec

from edgewater.errors import RejectError, RetryError, StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import check_device

from .import_job import ImportOptions, UploadedFile, UploadOptions
from .uploads import FILES_MAX, UploadFolders

IDLE_S = 3600.0
_IDLE_CHECKS = 60
"""How often in IDLE_S a file is checked for being unused."""
_WRITE_BUFFER_BYTES = 1 << 20


class _UploadRequest(msgspec.Struct, frozen=True):
    name: str
    size: Annotated[int, msgspec.Meta(ge=0)] = msgspec.field(name="bytes")


class ImportManager:
    """The uploaded files of the stack in `directory`, by upload id."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._uploads = UploadFolders(directory)
        self._files: dict[str, UploadedFile] = {}
        weakref.finalize(self, _stop_all, self._files)

    @property
    def has_files(self) -> bool:
        """Whether a file is being uploaded or imported, or its preview or result is kept for the page."""
        return bool(self._files)

    # -- steps -------------------------------------------------------------------------------------------------

    def create_upload(self, body: bytes) -> str:
        """Reserve space for the file that `{"name": ..., "bytes": ...}` describes, and return its upload id."""
        file = decode_request(body, _UploadRequest)
        self._evict_if_full()
        pending_bytes = sum(other.size - other.came for other in self._files.values() if other.state == "coming")
        identifier = secrets.token_hex(8)
        self._files[identifier] = UploadedFile(
            self._uploads.allocate(file.name, file.size, pending_bytes), file.name, file.size
        )
        self._schedule_idle_check(identifier)
        return identifier

    async def receive_upload(self, identifier: str, chunks: AsyncIterator[bytes]) -> None:
        """Save the file's content and start its preview."""
        file = self._get_file(identifier)
        if file.state != "coming" or file.came:
            raise RejectError(f"{file.name} has already been uploaded")
        try:
            await _save_upload(chunks, file)
        except BaseException:
            self._remove(identifier)
            raise
        file.start_preview(self._directory)

    def set_options(self, identifier: str, body: bytes) -> None:
        """Apply `{"options": {...}}`, and run the preview again."""
        file = self._get_file(identifier)
        if file.state not in ("reading", "read", "failed"):
            raise RejectError(f"{file.name} is {file.state}")
        file.wanted = decode_request(body, UploadOptions)
        file.start_preview(self._directory)

    def start_import(self, identifier: str, body: bytes) -> None:
        """Import the file with the options of its last preview, and `{"device": ..., "overlap": ...}`.

        A repetition of the request succeeds, and leaves the first one's progress or result.
        """
        file = self._get_file(identifier)
        request = decode_request(body or b"{}", ImportOptions)
        if file.state in ("importing", "imported"):
            if request != file.request:
                raise RejectError(f"the import of {file.name} has already been started with other choices")
            return

        if file.state not in ("read", "failed") or "columns" not in file.found:
            raise RejectError(f"{file.name} cannot be imported until its preview has succeeded")
        if request.device:
            check_device(request.device)
        file.start_import(self._directory, request)

    def get_progress(self, identifier: str) -> dict[str, Any]:
        """Return the file's state and preview for the import page."""
        file = self._get_file(identifier)
        return {
            "name": file.name,
            "bytes": file.size,
            "came": file.came,
            "state": file.state,
            "found": file.found,
            "share": file.share,
            "said": file.said,
            "overlap": file.overlap,
            "command": file.format_command(self._directory),
            "result": file.result,
            "device": file.request.device,
            "options": msgspec.structs.asdict(file.wanted.options),
        }

    # -- files -------------------------------------------------------------------------------------------------

    def _get_file(self, identifier: str) -> UploadedFile:
        file = self._files.get(identifier)
        if file is None:
            raise RejectError("the upload has expired; choose it again")
        file.used_s = time.monotonic()
        return file

    def _schedule_idle_check(self, identifier: str) -> None:
        asyncio.get_running_loop().call_later(IDLE_S / _IDLE_CHECKS, self._check_idle, identifier)

    def _check_idle(self, identifier: str) -> None:
        self._remove_idle_files()
        if identifier in self._files:
            self._schedule_idle_check(identifier)

    def _remove_idle_files(self) -> None:
        for identifier, file in list(self._files.items()):
            if file.state != "importing" and file.used_s < time.monotonic() - IDLE_S:
                self._remove(identifier)

    def _evict_if_full(self) -> None:
        """Delete the least recently used file if there are FILES_MAX. Raise RetryError if all are being imported."""
        if len(self._files) < FILES_MAX:
            return
        idle = [(file.used_s, name) for name, file in self._files.items() if file.state != "importing"]
        if not idle:
            raise RetryError(f"{FILES_MAX} files are being imported; upload this one when they are done")
        self._remove(min(idle)[1])

    def _remove(self, identifier: str) -> None:
        if (file := self._files.pop(identifier, None)) is not None:
            file.stop()
            shutil.rmtree(file.folder, ignore_errors=True)


def _stop_all(files: dict[str, UploadedFile]) -> None:
    for file in files.values():
        file.stop()


async def _save_upload(chunks: AsyncIterator[bytes], file: UploadedFile) -> None:
    """Write the upload to disk. Raise RejectError if its size is not as announced, or StopError if writing fails."""
    try:
        with (file.folder / file.name).open("wb") as output:
            buffer = b""
            async for chunk in chunks:
                buffer += chunk
                file.came += len(chunk)
                file.used_s = time.monotonic()
                if len(buffer) >= _WRITE_BUFFER_BYTES:
                    await asyncio.to_thread(output.write, buffer)
                    buffer = b""
                if file.came > file.size:
                    break
            output.write(buffer)
    except OSError as error:
        raise StopError(f"{file.name} cannot be saved for the import: {error.strerror}") from None
    if file.came != file.size:
        raise RejectError(f"{file.name} changed while it was read; choose it again")


def decode_request[T](body: bytes, kind: type[T]) -> T:
    """Raise RejectError if `body` is not the JSON of a `kind`."""
    try:
        return msgspec.json.decode(body, type=prepare_type(kind))
    except DECODE_ERRORS as error:
        raise RejectError(f"invalid import request: {error}") from None

"""The files that the importer shares with the server's commands, next to an import store.

A command that deletes rows from the lake leaves a note in each store's folder. The importer then removes its copy of
those rows when it next runs, so that it does not skip them as duplicates.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import secrets
from collections.abc import Iterator
from pathlib import Path

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder
from edgewater.system.files.file_locks import try_lock

STORE_NAME = "imports.sqlite"
UPLOADS_FOLDER = "uploads"
"""In a stack's directory. Each console has a temporary folder in it, and that has one for each uploaded file."""
_NOTES = "deleted-*.json"
_UPLOAD_PATH = re.compile(rf"/{UPLOADS_FOLDER}/(?:tmp\w{{8}}/){{2}}[^/]+\Z")


class DeletionNote(msgspec.Struct, frozen=True):
    """The device's readings from `period_us[0]` up to, but not at, `period_us[1]` are gone, or else all its rows.

    With a period, `device` may be a pattern, and `names` may have the patterns of the only readings that are gone.
    """

    device: str
    period_us: tuple[int, int] | None = None
    names: tuple[str, ...] = ()


def find_import_folders(directory: Path) -> list[Path]:
    """Return the folders of the import stores in a stack's directory."""
    return [file.parent for pattern in ("import", "import/*") for file in directory.glob(f"{pattern}/{STORE_NAME}")]


def is_upload(path: str) -> bool:
    """Return True for the path at which the console has kept an uploaded file."""
    return _UPLOAD_PATH.search(path) is not None


def lock_import_folder(folder: Path) -> int:
    """Return a file descriptor that holds the lock until it is closed. Raise StopError if the folder is in use."""
    try:
        make_folder(folder)
        lock = os.open(folder / "imports.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise StopError(f"the folder {folder} cannot be used: {error.strerror}; give another --dir") from None
    if not try_lock(lock):
        os.close(lock)
        raise StopError(f"another import is running in {folder}; wait until it has finished")
    return lock


@contextlib.contextmanager
def noting_deletion(directory: Path, *notes: DeletionNote) -> Iterator[None]:
    """Keep the imports of a stack from running while the block deletes rows, and then leave `notes` for them.

    Raise StopError before the block if an import is running.
    """
    folders = find_import_folders(directory)
    with contextlib.ExitStack() as locks:
        for folder in folders:
            locks.callback(os.close, lock_import_folder(folder))
        yield
        for folder, note in itertools.product(folders, notes):
            with open_replacement(folder / f"deleted-{secrets.token_hex(8)}.json", Sync.FILE_AND_FOLDER) as file:
                file.write(msgspec.json.encode(note))


def has_deletion_notes(folder: Path) -> bool:
    return any(folder.glob(_NOTES))


def read_deletion_notes(folder: Path) -> Iterator[tuple[Path, DeletionNote]]:
    """Yield the notes in a locked folder. Raise StopError if one is damaged."""
    for path in sorted(folder.glob(_NOTES)):
        try:
            note = msgspec.json.decode(path.read_bytes(), type=prepare_type(DeletionNote))
        except DECODE_ERRORS as error:
            raise StopError(f"{path} cannot be read ({error}); delete it, and import with --again if needed") from None
        yield path, note

"""The two file operations that only a repair needs: replace a file, and keep a file where vacuum never looks."""

import os
import shutil
from pathlib import Path
from typing import BinaryIO

from edgewater.system.files.durable_copies import PIECE_BYTES
from lake.stores import paths
from lake.stores.storage import Storage, to_retry_error


def replace_file(storage: Storage, path: str, source: BinaryIO) -> None:
    """Give `path` the content of `source`, atomically and durably. Raise RetryError if the storage fails."""
    is_local = storage.options() is None
    written_path = f"{paths.STAGING}/{paths.new_id()}" if is_local else path  # An upload is atomic by itself.
    try:
        with storage.open_output(written_path) as output:
            shutil.copyfileobj(source, output, PIECE_BYTES)
        if is_local:
            storage.sync_files([written_path])
            os.replace(storage.location(written_path), _make_parent_folders(storage, path))
            storage.sync_files([path])
    except OSError as error:
        raise to_retry_error(error, f"writing {path}") from error
    finally:
        if is_local:
            storage.delete(written_path)


def set_aside(storage: Storage, path: str) -> None:
    """Keep what is left of `path` in `SET_ASIDE`. The file itself stays until vacuum finds it unused."""
    kept_path = f"{paths.SET_ASIDE}/{path.replace('/', '+')}"
    if storage.size(path) is None or storage.size(kept_path) is not None:
        return

    try:
        if (filesystem := storage.filesystem()) is not None:
            with filesystem.open_input_stream(storage.location(path).partition("://")[2]) as source:
                replace_file(storage, kept_path, source)
        else:
            # A link needs neither free space nor readable sectors.
            os.link(storage.location(path), _make_parent_folders(storage, kept_path))
            storage.sync(paths.SET_ASIDE)
    except OSError as error:
        raise to_retry_error(error, f"setting aside {path}") from error


def _make_parent_folders(storage: Storage, path: str) -> str:
    """Durably create the folders above the local file `path`, and return its location."""
    location = storage.location(path)
    Path(location).parent.mkdir(parents=True, exist_ok=True)
    for folder in Path(path).parents:
        storage.sync(folder.as_posix())
    return location


def list_set_aside_files(storage: Storage) -> list[str]:
    """Return the locations of the files that repairs have set aside."""
    return [storage.location(f"{paths.SET_ASIDE}/{name}") for name in sorted(storage.list(paths.SET_ASIDE))]

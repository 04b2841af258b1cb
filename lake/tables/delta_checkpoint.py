"""Write a Delta checkpoint atomically and durably, and delete the versions before one.

deltalake does not sync its checkpoints. After a power loss, the name could exist without its content, which makes the
table unreadable. So a directory's checkpoint is built in a temporary folder, over symbolic links to the log's files,
and then published with `Storage.create()`. After `kill -9`, that temporary folder may be left behind.

Limits: one extra copy of the checkpoint is held in memory.
"""

import tempfile
from pathlib import Path

from edgewater.errors import RetryError
from lake.stores.object_store_errors import summarize_store_error
from lake.stores.paths import parse_record_numbers
from lake.stores.storage import Storage
from lake.tables.delta_handle import (
    DELTA_ERRORS,
    DeltaHandle,
)
from lake.tables.delta_log_cache import (
    HINT,
    checkpoint_name,
    copy_delta_log,
    read_checkpoint_hint,
)
from lake.tables.delta_log_cleanup import (
    find_log_files_before,
    parse_checkpoint_versions,
)


def write_checkpoint(storage: Storage, folder: str, version: int) -> None:
    """Create a checkpoint of `version` for the table in `folder`. Raise RetryError or one of `DELTA_ERRORS`.

    It uses a fresh handle, because a cached one has become slow, and may be ahead of the version.
    """
    if storage.options() is None:
        _write_in_directory(storage, folder, version)
    else:
        _write_in_object_store(storage, folder, version)


def _write_in_directory(storage: Storage, folder: str, version: int) -> None:
    log = f"{folder}/_delta_log"
    name = checkpoint_name(version)
    names = storage.list(log)
    base = max((number for number in parse_checkpoint_versions(names) if number < version), default=-1)
    needed = [f"{number:020d}.json" for number in parse_record_numbers(names) if base < number <= version]
    if base >= 0:
        needed.append(checkpoint_name(base))

    with tempfile.TemporaryDirectory(prefix="edgewater-checkpoint-") as temporary:
        temporary_log = Path(temporary, "_delta_log")
        temporary_log.mkdir()
        for file_name in needed:
            (temporary_log / file_name).symlink_to(storage.location(f"{log}/{file_name}"))
        DeltaHandle.open_version(temporary, version).create_checkpoint()
        checkpoint = (temporary_log / name).read_bytes()
        hint = (temporary_log / HINT).read_bytes()

    storage.create(f"{log}/{name}", checkpoint, "lake.delta_checkpoint")
    # While the hint is missing, readers find the newest checkpoint by listing.
    storage.delete(f"{log}/{HINT}")
    storage.create(f"{log}/{HINT}", hint, "lake.delta_checkpoint")


def _write_in_object_store(storage: Storage, folder: str, version: int) -> None:
    with copy_delta_log(storage, folder, version) as copy:
        if copy is None:
            DeltaHandle.open_version(storage.location(folder), version, storage.options()).create_checkpoint()
            return

        DeltaHandle.open_version(copy, version).create_checkpoint()
        for name in (checkpoint_name(version), HINT):
            with storage.open_output(f"{folder}/_delta_log/{name}") as output:
                output.write(Path(f"{copy}/_delta_log/{name}").read_bytes())


def delete_versions_before(storage: Storage, folder: str, version: int) -> None:
    """Make a Delta log begin at the published `version`, so that it has no statistics of files removed before.

    Raise RetryError if the log cannot be read or written.
    """
    log = f"{folder}/_delta_log"
    names = storage.list(log)
    old_names = find_log_files_before(names, version)
    if not old_names:
        return

    try:
        if checkpoint_name(version) not in names:
            write_checkpoint(storage, folder, version)
        # The hint must neither name a checkpoint that is about to be deleted, nor hide a newer one.
        if read_checkpoint_hint(storage, folder) != max([version, *parse_checkpoint_versions(names)]):
            storage.delete(f"{log}/{HINT}")
        storage.sync(log)

        for name in old_names:
            storage.delete(f"{log}/{name}")
        storage.sync(log)
    except DELTA_ERRORS as error:
        raise RetryError(f"Delta checkpoint of {folder}: {summarize_store_error(error)}") from error

"""Find damage in a Delta log: files that a power loss has torn, and versions that contradict the transaction log."""

import json
from collections.abc import Sequence
from dataclasses import dataclass

from edgewater.errors import RetryError
from lake.stores.object_store_errors import summarize_store_error
from lake.stores.paths import IDENTITY, parse_record_numbers
from lake.stores.storage import Storage
from lake.tables.delta_handle import (
    DELTA_ERRORS,
    DeltaHandle,
    open_stored_version,
)
from lake.tables.delta_log_cache import checkpoint_name, read_checkpoint_hint
from lake.tables.delta_log_cleanup import (
    parse_checkpoint_versions,
)
from lake.transaction_log.records import Column


def find_broken_versions(storage: Storage, folder: str, version: int) -> list[int]:
    """Return the versions after `version` from the first missing or truncated one on, newest first.

    Raise RetryError if the file is missing because of cleanup, which means that `version` is outdated.
    """
    log = f"{folder}/_delta_log"
    last = max(parse_record_numbers(storage.list(log)), default=version)

    for number in range(version + 1, last + 1):
        content = storage.read(f"{log}/{number:020d}.json")
        # List the checkpoints after reading, because a checkpoint exists before the files that it replaces are
        # deleted. Its name is enough, since only published versions get a checkpoint.
        if content is None and number <= max(parse_checkpoint_versions(storage.list(log)), default=-1):
            raise RetryError(f"other processes advanced {folder} while this one was paused; try again")
        if content is None or not _is_complete_log_file(content):
            return list(range(last, number - 1, -1))
    return []


def _is_complete_log_file(content: bytes) -> bool:
    """Return True if a Delta log file is not truncated: it has lines of JSON, and no newline after the last."""
    try:
        lines = [json.loads(line) for line in content.splitlines()]
    except ValueError:
        return False
    return bool(lines) and not content.endswith(b"\n")


@dataclass(frozen=True, slots=True)
class PublishedTable:
    """A table's Delta version according to the transaction log. `columns` is None while a commit is being applied."""

    version: int
    through: int
    columns: tuple[Column, ...] | None
    files: Sequence[str]


def find_log_problem(storage: Storage, folder: str, lake_id: str, published: PublishedTable) -> str | None:
    """Return how a Delta log contradicts the transaction log, or None. Raise RetryError if the storage fails."""
    checkpoint = read_checkpoint_hint(storage, folder)
    names = storage.list(f"{folder}/_delta_log")
    versions = parse_record_numbers(names)
    if published.version not in versions:
        return f"lacks version {published.version}"

    # deltalake 1.8 reads a log without the hint's checkpoint, but 1.6 fails. The hint is read again, because
    # maintenance may have written a newer checkpoint and deleted this one in the meantime.
    is_missing = checkpoint is not None and checkpoint_name(checkpoint) not in names
    if is_missing and read_checkpoint_hint(storage, folder) == checkpoint:
        return f"lacks the checkpoint of version {checkpoint}, which `_last_checkpoint` names"

    try:
        with open_stored_version(storage, folder, published.version) as table:
            paths = table.list_paths()
            transaction = table.get_last_transaction(f"edgewater/{lake_id}")
            columns = table.get_column_types()
        if storage.options() is None and versions[-1] == published.version:
            # Writers open the newest version, for which they follow `_last_checkpoint`.
            DeltaHandle.open_latest(storage.location(folder))
    except DELTA_ERRORS as error:
        storage.size(IDENTITY)  # If the store is unreachable, this raises the right error.
        return f"cannot be read ({summarize_store_error(error)})"

    if sorted(paths) != sorted(published.files):
        return "lists other files than the transaction log"
    if transaction > published.through:
        return f"claims to have transaction {transaction}, which is not published"
    if published.columns is not None and columns != {column.name: column.type for column in published.columns}:
        return "has other columns than the transaction log"
    return None

"""Read which files a version of a table has, from its Delta log."""

from collections.abc import Iterator
from contextlib import contextmanager

import pyarrow as pa

from edgewater.errors import RejectError
from lake.stores.object_store_errors import summarize_store_error
from lake.stores.paths import IDENTITY
from lake.stores.storage import Storage
from lake.tables import data_skipping
from lake.tables.delta_handle import (
    DELTA_ERRORS,
    DeltaHandle,
    open_stored_version,
)


def read_file_list(storage: Storage, folder: str, version: int) -> pa.Table:
    """Return a row for each file in a table's version, with the table's properties in the schema's metadata.

    The columns include `path` (within the table), and `min.<column>` and `max.<column>` where they are known.

    Raises:
        RejectError: The version no longer exists.
        RetryError, StopError: The storage failed.
    """
    with _open_version(storage, folder, version) as table:
        files = table.list_files()
    return files.replace_schema_metadata(table.configuration)


def read_version(storage: Storage, folder: str, lake_id: str, version: int) -> tuple[list[str], int]:
    """Return the names of a version's files, and its last transaction. The errors are those of `read_file_list()`."""
    with _open_version(storage, folder, version) as table:
        return table.list_paths(), table.get_last_transaction(f"edgewater/{lake_id}")


@contextmanager
def _open_version(storage: Storage, folder: str, version: int) -> Iterator[DeltaHandle]:
    try:
        with open_stored_version(storage, folder, version) as table:
            yield table
    except DELTA_ERRORS as error:
        storage.size(IDENTITY)  # If the store is unreachable, this raises the right error.
        raise RejectError(
            f"version {version} of {folder} cannot be read any more ({summarize_store_error(error)}); "
            "take a newer snapshot, or see `edgewater lake doctor`"
        ) from error


def has_skipping_columns(files: pa.Table) -> bool:
    """Return True if the table of `files` (from `read_file_list()`) lists its columns for `data_skipping`."""
    return data_skipping.PROPERTY.encode() in (files.schema.metadata or {})

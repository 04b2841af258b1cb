"""The prepare phase of a transaction: write and sync all its files under a staging id, before it is committed.

Guarantees: when `stage()` returns, the files are durable but invisible. `kill -9` before the commit leaves orphaned
files. If writing fails, for example on a full disk, the files written so far are deleted.

Limits: the rows appended to a table become one file, with row groups of `parquet_writer.ROW_GROUP_ROWS`. Up to
`_WRITERS` such files are written in parallel. The remaining rows of removed files are written sequentially. Job state
over `records.INLINE_STATE_BYTES_MAX` becomes a file.
"""

import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pyarrow as pa

from edgewater.errors import LimitError, RejectError, RetryError, StopError, quote_value
from edgewater.system.crash_points import crash_point
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.aggregate import build_merge_sql, is_mergeable
from lake.tables.own_tables import has_provenance, is_usurped
from lake.tables.parquet_writer import write_file
from lake.tables.row_regions import find_changed_region
from lake.tables.schema import (
    BUILTIN_TABLES,
    MERGE_RULE_KEY,
    add_builtin_columns,
    columns_from_schema,
    conform_rows,
    extend_columns,
)
from lake.transaction_log import records
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import (
    FILES_MAX,
    INLINE_CHANGE_BYTES_MAX,
    INLINE_STATE_BYTES_MAX,
    LINKS_MAX,
    Blob,
    Column,
    Decision,
    File,
    JobState,
    RemovedFile,
    TableChange,
)
from lake.transaction_log.regions import EVERYTHING, Region, merge_spans

_WRITERS = 4
_PARALLEL_ROWS_MIN = 16_384
"""Below this many rows in all tables together, starting threads costs more than it saves."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PositionUpdate:
    """Advances the consumer position of `job` in `partition` as part of a transaction.

    Attributes:
        origin_transaction: The transaction that set the position from which the job continued, or 0 for none.
        offset: The next offset to read from the topic `topic_id`.
        last_record_crc: The checksum of the last record consumed.
        state: Opaque bytes that the job gets back with the position.
        is_change: Whether `state` is a delta on top of the origin's state. It replaces the origin's last delta if that
        was at most `INLINE_CHANGE_BYTES_MAX`.
    """

    job: str
    partition: int
    origin_transaction: int
    offset: int
    topic_id: str
    last_record_crc: int | None
    state: bytes
    is_change: bool = False


@dataclass(frozen=True, slots=True)
class Removal:
    """Files that a transaction removes from a table.

    Each table in `rest` has rows to keep, and becomes one new file. `deleted` contains the rows that are not kept.
    `rest` may also have new rows, if `deleted` contains those too.
    """

    files: tuple[RemovedFile, ...]
    rest: Iterable[pa.Table] = ()
    deleted: Region = EVERYTHING


@dataclass(slots=True)
class PreparedTransaction:
    """A transaction whose files are staged and durable. Committing it can be attempted more than once.

    `find_conflict` is a further condition of the commit (see `Coordinator.commit()`).
    """

    decision: Decision
    find_conflict: Callable[[LogState], str | None] | None = None

    def paths(self) -> list[str]:
        """Return the paths of the files written for this transaction, relative to the lake."""
        return staged_paths(self.decision)

    def catch_up(self) -> bool:
        """Update `decision` after a conflict on files or columns.

        Return True if the commit is worth another attempt.
        """
        return False


def _compute_columns(table: str, rows: pa.Table, schemas: Mapping[str, tuple[Column, ...]]) -> tuple[Column, ...]:
    """Return the columns that `table` will have after `rows` are appended. New columns come last."""
    present = schemas.get(table)
    if present is None:
        present = columns_from_schema(BUILTIN_TABLES.get(table, rows.schema), paths.check_table_name(table))
    elif is_usurped(table, present):
        # A service then waits for the drop, instead of exiting and stopping the site. Only its rows have merge rules.
        is_own = any(MERGE_RULE_KEY in (field.metadata or ()) for field in rows.schema)
        creator = "a stream of that name" if has_provenance(present) else "a user or a job"
        raise (RetryError if is_own else RejectError)(
            f"table {table} was created by {creator}, so Edgewater cannot keep its own rows there; run "
            f"`edgewater lake drop {table}`"
        )
    columns = extend_columns(add_builtin_columns(present, table), rows.schema, table)
    if is_mergeable(columns) and columns != schemas.get(table):
        build_merge_sql(columns, table)  # Rejects merge rules that could be written but never read.
    return columns


def validate_rows(table: str, rows: pa.Table, schemas: Mapping[str, tuple[Column, ...]]) -> pa.Table:
    """Return `rows` as `table` would store them, given the existing `schemas`. Raise RejectError if they do not
    conform.
    """
    return conform_rows(rows, _compute_columns(table, rows, schemas), table)


def stage(
    storage: Storage,
    staging: str,
    schemas: Mapping[str, tuple[Column, ...]],
    appends: Mapping[str, pa.Table],
    links: Sequence[PositionUpdate],
    removals: Mapping[str, Removal],
    states: Mapping[tuple[str, int], JobState] | None = None,
) -> PreparedTransaction:
    """Write and sync a transaction's files under the id `staging`.

    These are the rows in `appends` (by table name), the rows that `removals` keep, and the job states in `links`.
    `schemas` has the columns of the existing tables. The commit creates missing tables and adds new columns. `states`
    are the states on which delta updates build.

    Raises:
        RejectError: The rows do not conform to a table's schema. Nothing is written.
        RetryError: The storage failed.
    """
    if len(links) > LINKS_MAX:
        raise LimitError("links of a transaction", len(links), LINKS_MAX, "commit fewer partitions at once")
    removed = sum(len(removal.files) for removal in removals.values())
    if removed > FILES_MAX:
        raise LimitError("files removed by a transaction", removed, FILES_MAX, "remove less at once")
    tables = {name: validate_rows(name, rows, schemas) for name, rows in appends.items()}
    nonempty = [(name, rows) for name, rows in tables.items() if rows.num_rows]
    file_paths = [paths.data_path(name, staging, index) for index, (name, _) in enumerate(nonempty)]
    file_paths += [paths.state_path(staging, index) for index, link in enumerate(links) if _needs_state_file(link)]

    def write(item: tuple[int, tuple[str, pa.Table]]) -> File:
        index, (name, rows) = item
        file = write_file(storage, rows, name, staging, index)
        storage.sync_files([paths.data_path(name, staging, index)])
        return file

    try:
        crash_point("lake.prepare.before_write")
        files = dict(zip((name for name, _ in nonempty), _write_tables(write, nonempty), strict=True))
        crash_point("lake.prepare.after_write")
        remainder_files = _write_remaining_rows(storage, staging, len(nonempty), removals, file_paths)
        blobs = [_write_state(storage, staging, index, link) for index, link in enumerate(links)]
    except BaseException:
        # Only this call knows the staging id, so it can never be committed.
        for path in file_paths:
            storage.delete(path)
        raise
    crash_point("lake.prepare.after_sync")
    changes = {
        name: TableChange(
            schema=_get_schema_change(name, appends[name], schemas) if name in appends else None,
            adds=(*((files[name],) if name in files else ()), *remainder_files.get(name, ())),
            removes=removals[name].files if name in removals else (),
            invalidates=_find_invalidated(name, tables.get(name), removals.get(name), schemas),
        )
        for name in (*appends, *(name for name in removals if name not in appends))
    }
    return PreparedTransaction(
        Decision(
            staging,
            {name: change for name, change in changes.items() if change.schema or change.adds or change.removes},
            tuple(
                _to_stored_update(link, _build_state(link, blob, states or {}))
                for link, blob in zip(links, blobs, strict=True)
            ),
        )
    )


def _find_invalidated(
    table: str, appended: pa.Table | None, removal: Removal | None, schemas: Mapping[str, tuple[Column, ...]]
) -> Region:
    added = () if appended is None else find_changed_region(appended, _compute_columns(table, appended, schemas))
    return added if removal is None else merge_spans((*added, *removal.deleted))


def _write_tables(
    write: Callable[[tuple[int, tuple[str, pa.Table]]], File], tables: Sequence[tuple[str, pa.Table]]
) -> list[File]:
    """Call `write` for each numbered table, in parallel if that pays, and return the files in order."""
    if len(tables) < 2 or sum(rows.num_rows for _, rows in tables) < _PARALLEL_ROWS_MIN:
        return [write(item) for item in enumerate(tables)]
    with ThreadPoolExecutor(_WRITERS, "lake-prepare") as executor:
        return list(executor.map(write, enumerate(tables)))


def _write_remaining_rows(
    storage: Storage, staging: str, first: int, removals: Mapping[str, Removal], file_paths: list[str]
) -> dict[str, list[File]]:
    """Write the rows that `removals` keep, in files numbered from `first`.

    Each path is recorded in the last argument before it is written, so that the caller can clean up after a failure.
    """
    written: dict[str, list[File]] = {}
    index = first
    for name, removal in removals.items():
        for rows in removal.rest:
            file_paths.append(paths.data_path(name, staging, index))
            written.setdefault(name, []).append(write_file(storage, rows, name, staging, index))
            storage.sync_files(file_paths[-1:])
            index += 1
            crash_point("lake.prepare.after_rest")
    return written


def _get_schema_change(
    table: str, rows: pa.Table, schemas: Mapping[str, tuple[Column, ...]]
) -> tuple[Column, ...] | None:
    """Return the columns that the commit must give `table`, or None if it has them already."""
    columns = _compute_columns(table, rows, schemas)
    return None if columns == schemas.get(table) else columns


def is_new_schema(table: str, rows: pa.Table, schemas: Mapping[str, tuple[Column, ...]]) -> bool:
    """Return True if appending `rows` would create `table` or change its columns.

    Raise RejectError if they cannot fit.
    """
    return _get_schema_change(table, rows, schemas) is not None


def _needs_state_file(link: PositionUpdate) -> bool:
    return len(link.state) > (INLINE_CHANGE_BYTES_MAX if link.is_change else INLINE_STATE_BYTES_MAX)


def _build_state(link: PositionUpdate, blob: Blob | None, states: Mapping[tuple[str, int], JobState]) -> JobState:
    if not link.is_change:
        return JobState(base=blob)
    before = states[link.job, link.partition]
    return JobState(before.base, (*(delta for delta in before.deltas if delta.path), *([] if blob is None else [blob])))


def _write_state(storage: Storage, staging: str, index: int, link: PositionUpdate) -> Blob | None:
    if not link.state:
        return None
    if not _needs_state_file(link):
        return Blob(inline=link.state, size=len(link.state))
    path = paths.state_path(staging, index)
    with storage.open_output(path) as output:
        output.write(link.state)
    storage.sync_files([path])
    return Blob(path=path, size=len(link.state), crc32=f"{zlib.crc32(link.state):08x}")


def staged_paths(decision: Decision) -> list[str]:
    """Return the paths of the files written for `decision`, relative to the lake."""
    file_paths = [
        f"{paths.table_folder(table)}/{file.path}" for table, change in decision.changes.items() for file in change.adds
    ]
    blobs = [blob for link in decision.links for blob in (link.state.base, *link.state.deltas) if blob is not None]
    # The base and earlier deltas of a state belong to other commits.
    return file_paths + [
        blob.path for blob in blobs if blob.path and paths.parse_staging_id(blob.path) == decision.staging
    ]


def read_blob(storage: Storage, blob: Blob | None) -> bytes:
    """Return the bytes of `blob`, which are empty for None. Raise StopError if its file is missing or damaged."""
    if blob is None:
        return b""
    if blob.inline is not None:
        return blob.inline
    content = storage.read(blob.path) if blob.path else None
    if content is None or not matches_blob(content, blob):
        raise StopError(f"state file {quote_value(blob.path)} is missing or damaged; run `edgewater lake repair`")
    return content


def matches_blob(content: bytes, blob: Blob) -> bool:
    """Return True if `content` has the size and checksum of a blob's file."""
    return len(content) == blob.size and f"{zlib.crc32(content):08x}" == blob.crc32


def _to_stored_update(link: PositionUpdate, state: JobState) -> records.StoredPositionUpdate:
    if link.offset < 0 or link.partition < 0 or link.origin_transaction < 0:
        raise RejectError(f"a link has negative numbers: {quote_value(link)}")
    return records.StoredPositionUpdate(
        link.job, link.partition, link.origin_transaction, link.offset, link.topic_id, state, link.last_record_crc
    )

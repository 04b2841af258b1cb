"""Prepare: everything a transaction will need, written and synced under a staging id, before it is decided.

**Delivery**: when `stage` returns, the files are durable and nobody sees them. `kill -9` before the decision leaves
files that no decision names. When writing fails (a full disk), what was written is removed. **Bounds**: a table of
any number of rows is one file of row groups of `writer.ROW_GROUP_ROWS`; `_WRITERS` files are written at once, what
stays of files that are removed one after the other; state over `records.INLINE_STATE_BYTES_MAX` is a file."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pyarrow as pa

from edgewater.errors import LimitError, RejectError, StopError, quoted
from edgewater.system.crash_points import crash_point
from lake.stores import paths as layout
from lake.stores.storage import Storage
from lake.tables.aggregate import fold_sql, is_mergeable
from lake.tables.parquet_writer import write_file
from lake.tables.schema import KNOWN_TABLES, columns_of, columns_with, fitted, known_columns
from lake.transaction_log import records
from lake.transaction_log.records import (
    FILES_MAX,
    INLINE_CHANGE_BYTES_MAX,
    INLINE_STATE_BYTES_MAX,
    LINKS_MAX,
    Blob,
    Change,
    Column,
    Decision,
    File,
    RemovedFile,
    State,
)

__all__ = ["Link", "Prepared", "Removal", "checked", "is_new_schema", "read_blob", "stage", "staged_paths"]

_WRITERS = 4
_SMALL_ROWS = 16_384
"""Of all tables together: below, starting threads costs more than they save."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """A step of the chain of (`job`, `partition`): made from what `origin_transaction` left (0: nothing yet), it
    leaves `offset` as the next to read from the topic `topic_id`, whose last consumed record had the checksum
    `last_record_crc`, and `state`, whatever the job wants back; with `is_change` that is what comes after the state
    that the origin left, but for its last change where that was no larger than INLINE_CHANGE_BYTES_MAX."""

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
    """What a transaction takes out of a table: whole files, of which the rows in `rest` stay, in a new file each."""

    files: tuple[RemovedFile, ...]
    rest: Iterable[pa.Table] = ()


@dataclass(slots=True)
class Prepared:
    """A transaction that is staged and durable, ready to be decided, once or again."""

    decision: Decision

    def paths(self) -> list[str]:
        """The files that were written for it, within the lake."""
        return staged_paths(self.decision)

    def catch_up(self) -> bool:
        """After `decision` was refused for the files or columns of its tables: whether there is another one to try."""
        return False


def _columns(table: str, rows: pa.Table, known: Mapping[str, tuple[Column, ...]]) -> tuple[Column, ...]:
    """The columns that `table` will have when it has taken `rows`: those it has, and new ones at the end."""
    present = known.get(table)
    if present is None:
        present = columns_of(KNOWN_TABLES.get(table, rows.schema), layout.check_table_name(table))
    columns = columns_with(known_columns(present, table), rows.schema, table)
    if is_mergeable(columns) and columns != known.get(table):
        fold_sql(columns, table)  # refuses what could be written but never be read
    return columns


def checked(table: str, rows: pa.Table, known: Mapping[str, tuple[Column, ...]]) -> pa.Table:
    """`rows` as `table` would take them, given the `known` tables' columns. RejectError naming what does not fit."""
    return fitted(rows, _columns(table, rows, known), table)


def stage(
    storage: Storage,
    staging: str,
    known: Mapping[str, tuple[Column, ...]],
    appends: Mapping[str, pa.Table],
    links: Sequence[Link],
    removals: Mapping[str, Removal],
    states: Mapping[tuple[str, int], State] | None = None,
) -> Prepared:
    """Write and sync `appends` (table name -> rows), what `removals` leave, and the links' states under the id
    `staging`.

    `known` are the columns of the tables that there are; the decision creates others, and adds to a table the columns
    that only its rows have. `states` are those that links with `is_change` go on from. RejectError: rows that do not
    fit their table (nothing is written). RetryError: storage."""
    if len(links) > LINKS_MAX:
        raise LimitError("links of a transaction", len(links), LINKS_MAX, "commit fewer partitions at once")
    removed = sum(len(removal.files) for removal in removals.values())
    if removed > FILES_MAX:
        raise LimitError("files removed by a transaction", removed, FILES_MAX, "remove less at once")
    tables = {name: checked(name, rows, known) for name, rows in appends.items()}
    filled = [(name, rows) for name, rows in tables.items() if rows.num_rows]
    paths = [layout.data_path(name, staging, index) for index, (name, _) in enumerate(filled)]
    paths += [layout.state_path(staging, index) for index, link in enumerate(links) if _is_large(link)]

    def write(item: tuple[int, tuple[str, pa.Table]]) -> File:
        index, (name, rows) = item
        file = write_file(storage, rows, name, staging, index)
        storage.sync_files([layout.data_path(name, staging, index)])
        return file

    try:
        crash_point("lake.prepare.before_write")
        files = dict(zip((name for name, _ in filled), _written(write, filled), strict=True))
        crash_point("lake.prepare.after_write")
        rests = _rests_written(storage, staging, len(filled), removals, paths)
        blobs = [_written_state(storage, staging, index, link) for index, link in enumerate(links)]
    except BaseException:
        # Nobody but this call knows the id, and it will never be decided.
        for path in paths:
            storage.delete(path)
        raise
    crash_point("lake.prepare.after_sync")
    changes = {
        name: Change(
            schema=_new_schema(name, appends[name], known) if name in appends else None,
            adds=(*((files[name],) if name in files else ()), *rests.get(name, ())),
            removes=removals[name].files if name in removals else (),
        )
        for name in (*appends, *(name for name in removals if name not in appends))
    }
    return Prepared(
        Decision(
            staging,
            {name: change for name, change in changes.items() if change.schema or change.adds or change.removes},
            tuple(_record(link, _state(link, blob, states or {})) for link, blob in zip(links, blobs, strict=True)),
        )
    )


def _written(
    write: Callable[[tuple[int, tuple[str, pa.Table]]], File], filled: Sequence[tuple[str, pa.Table]]
) -> list[File]:
    """What `write` makes of each numbered table, in their order."""
    if len(filled) < 2 or sum(rows.num_rows for _, rows in filled) < _SMALL_ROWS:
        return [write(item) for item in enumerate(filled)]
    with ThreadPoolExecutor(_WRITERS, "lake-prepare") as executor:
        return list(executor.map(write, enumerate(filled)))


def _rests_written(
    storage: Storage, staging: str, first: int, removals: Mapping[str, Removal], paths: list[str]
) -> dict[str, list[File]]:
    """The files of what stays, numbered from `first`; their paths are added to `paths` before they are written."""
    written: dict[str, list[File]] = {}
    index = first
    for name, removal in removals.items():
        for rows in removal.rest:
            paths.append(layout.data_path(name, staging, index))
            written.setdefault(name, []).append(write_file(storage, rows, name, staging, index))
            storage.sync_files(paths[-1:])
            index += 1
            crash_point("lake.prepare.after_rest")
    return written


def _new_schema(table: str, rows: pa.Table, known: Mapping[str, tuple[Column, ...]]) -> tuple[Column, ...] | None:
    """The columns that the decision has to give `table`; None when it has them."""
    columns = _columns(table, rows, known)
    return None if columns == known.get(table) else columns


def is_new_schema(table: str, rows: pa.Table, known: Mapping[str, tuple[Column, ...]]) -> bool:
    """Whether `table` would be made, or get another column or type, for `rows`. RejectError: it cannot take them."""
    return _new_schema(table, rows, known) is not None


def _is_large(link: Link) -> bool:
    return len(link.state) > (INLINE_CHANGE_BYTES_MAX if link.is_change else INLINE_STATE_BYTES_MAX)


def _state(link: Link, blob: Blob | None, states: Mapping[tuple[str, int], State]) -> State:
    if not link.is_change:
        return State(base=blob)
    before = states[link.job, link.partition]
    return State(before.base, (*(each for each in before.deltas if each.path), *([] if blob is None else [blob])))


def _written_state(storage: Storage, staging: str, index: int, link: Link) -> Blob | None:
    if not link.state:
        return None
    if not _is_large(link):
        return Blob(inline=link.state, size=len(link.state))
    path = layout.state_path(staging, index)
    with storage.open_output(path) as output:
        output.write(link.state)
    storage.sync_files([path])
    return Blob(path=path, size=len(link.state), crc32=f"{zlib.crc32(link.state):08x}")


def staged_paths(decision: Decision) -> list[str]:
    """The files that were written for `decision`, within the lake."""
    paths = [
        f"{layout.table_folder(table)}/{file.path}"
        for table, change in decision.changes.items()
        for file in change.adds
    ]
    blobs = [blob for link in decision.links for blob in (link.state.base, *link.state.deltas) if blob is not None]
    # What a state goes on from was written for another decision.
    return paths + [blob.path for blob in blobs if blob.path and layout.staging_of(blob.path) == decision.staging]


def read_blob(storage: Storage, blob: Blob | None) -> bytes:
    """The bytes of a blob; none for None. StopError when its file is missing or damaged."""
    if blob is None:
        return b""
    if blob.inline is not None:
        return blob.inline
    content = storage.read(blob.path) if blob.path else None
    if content is None or len(content) != blob.size or f"{zlib.crc32(content):08x}" != blob.crc32:
        raise StopError(f"state file {quoted(blob.path)} is missing or damaged; restore it from a copy of the lake")
    return content


def _record(link: Link, state: State) -> records.Link:
    if link.offset < 0 or link.partition < 0 or link.origin_transaction < 0:
        raise RejectError(f"a link has negative numbers: {quoted(link)}")
    return records.Link(
        link.job, link.partition, link.origin_transaction, link.offset, link.topic_id, state, link.last_record_crc
    )

"""Widen column types by rewriting all files of a table, while other processes keep writing to it.

1. The files are rewritten in groups of whole files, under the transaction's staging id.
2. The commit is attempted. It is rejected if a file was added or removed in the meantime. The next round then rewrites
only the new files, drops the groups that lost a file, and attempts the commit again with the same staging id.

Each round handles only what arrived during the previous one, so the last round takes a few milliseconds.

Guarantees: nothing changes before the commit, and at most one attempt per staging id commits. Dropped files are deleted
later, like all unused files of a committed staging id.

Limits: there are at most `ROUNDS_MAX` rounds. Memory holds one new file, of about `ROWS_MAX` rows or `BYTES_MAX`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field

import msgspec

from edgewater.errors import LimitError, RetryError
from edgewater.system.crash_points import crash_point
from lake.query.engine import Relation, stream_query
from lake.query.raw_rows import raw_rows_source, rechunk_batches
from lake.staging.row_deletion import BYTES_MAX, ROWS_MAX
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.delta_files import read_file_list
from lake.tables.file_checksums import verify_file
from lake.tables.parquet_writer import write_file
from lake.tables.schema import conform_rows
from lake.tables.sql_quoting import quote_identifier
from lake.tables.staging import PreparedTransaction, staged_paths
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import FILES_MAX, Column, Decision, File, RemovedFile, TableChange
from lake.transaction_log.schema_rules import evolve_schema

ROUNDS_MAX = 100
_BATCH_ROWS = 8192


@dataclass(frozen=True, slots=True)
class LiveTable:
    """A table's current state in the transaction log.

    Each of its files is either in the published Delta `version` (None if there is none yet) or in `pending`.
    """

    columns: tuple[Column, ...]
    evolved: bool
    version: int | None
    paths: frozenset[str]
    pending: Mapping[str, File]


def get_live_tables(log_state: LogState, names: Iterable[str]) -> dict[str, LiveTable]:
    """Return the current state of the tables called `names`."""
    versions = log_state.published.versions if log_state.published else {}
    tables = {}
    for name in names:
        table = log_state.tables[name]
        pending: dict[str, File] = {}
        for record in log_state.pending.values():
            assert isinstance(record.body, Decision), "only decisions are pending"
            if change := record.body.changes.get(name):
                pending |= {file.path: file for file in change.adds}
        evolved = table.schema_number > table.created
        tables[name] = LiveTable(table.schema, evolved, versions.get(name), frozenset(table.files), pending)
    return tables


@dataclass(frozen=True, slots=True)
class SourceFile:
    """A live file of a table, with its size in bytes and its number of rows."""

    path: str
    size: int
    rows: int


@dataclass(frozen=True, slots=True)
class _RewrittenGroup:
    """A group of source files, and the new files that have their rows in the wider types."""

    sources: tuple[SourceFile, ...]
    files: tuple[File, ...]


@dataclass(slots=True)
class _TableMigration:
    """The progress of rewriting one table. `narrow` are its old columns, and `own` is the transaction's own change to
    it.
    """

    narrow: tuple[Column, ...]
    own: TableChange
    sources_by_path: dict[str, SourceFile] = field(default_factory=dict)
    parts: list[_RewrittenGroup] = field(default_factory=list)


class WideningTransaction(PreparedTransaction):
    """A prepared transaction that also rewrites all files that some tables had at the last `catch_up()`.

    `narrow` maps the names of those tables to their old columns.
    """

    def __init__(
        self,
        storage: Storage,
        prepared: PreparedTransaction,
        narrow: Mapping[str, tuple[Column, ...]],
        read_live_tables: Callable[[], Mapping[str, LiveTable]],
    ) -> None:
        super().__init__(prepared.decision)
        self._storage = storage
        self._read_live_tables = read_live_tables
        self._tables = {name: _TableMigration(columns, self.decision.changes[name]) for name, columns in narrow.items()}
        self._first_file_index = sum(len(change.adds) for change in self.decision.changes.values())
        self._written: list[str] = []
        self._rounds = 0

    def paths(self) -> list[str]:
        """Return the paths of all files written so far, relative to the lake."""
        return list({*staged_paths(self.decision), *self._written})

    def catch_up(self) -> bool:
        """Rewrite the files added since the last call. Return False if the transaction has to be prepared again
        instead.

        Raises:
            RejectError: A new value cannot be represented exactly in the wider type.
            RetryError: The storage failed.
        """
        self._rounds += 1
        if self._rounds > ROUNDS_MAX:
            return False
        live = self._read_live_tables()
        changes = dict(self.decision.changes)
        for name, table in self._tables.items():
            change = self._catch_up_table(name, table, live[name])
            if change is None:
                return False
            changes[name] = change
        if changes == self.decision.changes:
            return False
        self.decision = msgspec.structs.replace(self.decision, changes=changes)
        return True

    def _catch_up_table(self, name: str, table: _TableMigration, live: LiveTable) -> TableChange | None:
        """Return the change for the table's current files, or None if another transaction conflicts with it."""
        assert table.own.schema is not None, "it makes the table wider"
        columns = evolve_schema(live.columns, table.own.schema)
        removed_paths = {file.path for file in table.own.removes}
        if columns is None or live.columns[: len(table.narrow)] != table.narrow or not removed_paths <= live.paths:
            return None
        if len(live.paths) > FILES_MAX:
            raise LimitError(
                f"files of table {name}, which must be rewritten,",
                len(live.paths),
                FILES_MAX,
                "let `edgewater lake maintain --once` merge them first",
            )
        table.parts = [part for part in table.parts if all(source.path in live.paths for source in part.sources)]
        handled_paths = removed_paths.union(source.path for part in table.parts for source in part.sources)
        missing = describe_files(self._storage, name, live, live.paths - handled_paths, table.sources_by_path)
        for sources in group_files(missing):
            table.parts.append(_RewrittenGroup(sources, tuple(self._rewrite_files(name, sources, live, columns))))
        removes = [RemovedFile(source.path, source.size) for part in table.parts for source in part.sources]
        adds = [file for part in table.parts for file in part.files]
        return TableChange(
            columns, (*table.own.adds, *adds), (*table.own.removes, *removes), invalidates=table.own.invalidates
        )

    def _rewrite_files(
        self, name: str, sources: tuple[SourceFile, ...], live: LiveTable, columns: tuple[Column, ...]
    ) -> Iterator[File]:
        """Write the rows of `sources` with the types of `columns`, and yield the new files."""
        staging = self.decision.staging
        locations = locate_verified_files(self._storage, name, sources)
        relation = Relation(name, live.columns, locations, live.evolved, self._storage.filesystem())
        names = ", ".join(quote_identifier(column.name) for column in live.columns)
        sql = f"SELECT {names} FROM {raw_rows_source(relation)}"  # noqa: S608 - quoted
        row_count = 0
        with stream_query([relation], sql, batch_rows=_BATCH_ROWS) as result:
            for chunk in rechunk_batches(result, result.schema, ROWS_MAX, BYTES_MAX):
                row_count += chunk.num_rows
                rows = conform_rows(chunk, columns, name)
                index = self._first_file_index + len(self._written)
                self._written.append(paths.data_path(name, staging, index))
                yield write_file(self._storage, rows, name, staging, index)
                self._storage.sync_files(self._written[-1:])
                crash_point("lake.prepare.after_rest")
        expected_count = sum(source.rows for source in sources)
        if row_count != expected_count:
            raise RetryError(
                f"table {name}: {row_count} rows were read of {len(sources)} files, {expected_count} are there"
            )


def locate_verified_files(storage: Storage, table: str, sources: Iterable[SourceFile]) -> list[str]:
    """Return the locations of files that are about to be rewritten. Raise DamagedFileError if one is damaged."""
    locations = []
    for source in sources:
        path = paths.table_file(table, source.path)
        verify_file(storage, path, source.size)
        locations.append(storage.location(path))
    return locations


def describe_files(
    storage: Storage, name: str, live: LiveTable, file_paths: Iterable[str], known: dict[str, SourceFile]
) -> list[SourceFile]:
    """Return the files `file_paths` of the table `name`. `known` caches them by path between calls."""
    requested = set(file_paths)
    for path, file in live.pending.items():
        known[path] = SourceFile(path, file.size, int(file.stats["numRecords"]))
    if live.version is not None and not requested <= known.keys():
        listed = read_file_list(storage, paths.table_folder(name), live.version)
        for row in listed.select(["path", "size_bytes", "num_records"]).to_pylist():
            known[row["path"]] = SourceFile(row["path"], row["size_bytes"], row["num_records"])
    if not requested <= known.keys():
        raise RetryError(f"table {name} has files that are in neither its Delta log nor a pending commit; try again")
    return [known[path] for path in requested]


def group_files(sources: Iterable[SourceFile]) -> Iterator[tuple[SourceFile, ...]]:
    """Split files into groups of about `ROWS_MAX` rows.

    Small files are grouped together, because compaction is likely to replace them, which invalidates their whole group.
    """
    group: list[SourceFile] = []
    rows = 0
    for source in sorted(sources, key=lambda source: (source.rows, source.path)):
        if group and rows + source.rows > ROWS_MAX:
            yield tuple(group)
            group = []
            rows = 0
        group.append(source)
        rows += source.rows
    if group:
        yield tuple(group)

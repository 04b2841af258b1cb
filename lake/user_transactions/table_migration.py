"""A transaction that makes tables wider: all their files are written anew, while others go on writing to them.

1. Files are written anew in groups, whole files at a time, under the transaction's staging id.
2. The decision is tried. It is refused when a file came or went meanwhile. Then only what came is written, what was
   made of files that went is left out, and the new decision is tried, of the same staging id.

So a round takes as long as what came in the one before is large, and the last one a few milliseconds.

**Delivery**: nothing counts before the decision does, and of all that are tried for one staging id one counts at most.
What was left out is deleted like all that a decided id has no use for. **Bounds**: `ROUNDS_MAX` rounds; memory is that
of one new file, of about `ROWS_MAX` rows or `BYTES_MAX`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field

import msgspec

from edgewater.errors import LimitError, RetryError
from edgewater.system.crash_points import crash_point
from lake.query.engine import Relation, answering
from lake.query.raw_rows import portions, stored_as
from lake.stores import paths as layout
from lake.stores.storage import Storage
from lake.tables.delta import files_at
from lake.tables.parquet_writer import write_file
from lake.tables.schema import fitted
from lake.tables.sql_quoting import identifier
from lake.tables.staging import Prepared, staged_paths
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import FILES_MAX, Change, Column, Decision, File, RemovedFile
from lake.transaction_log.schema_rules import grown
from lake.user_transactions.row_deletion import BYTES_MAX, ROWS_MAX

__all__ = ["ROUNDS_MAX", "LiveTable", "Widened", "live_tables"]

ROUNDS_MAX = 100
_BATCH_ROWS = 8192


@dataclass(frozen=True, slots=True)
class LiveTable:
    """A table as the log has it. Its files are of the published `version` (None: there is none), or `pending`."""

    columns: tuple[Column, ...]
    evolved: bool
    version: int | None
    paths: frozenset[str]
    pending: Mapping[str, File]


def live_tables(log_state: LogState, names: Iterable[str]) -> dict[str, LiveTable]:
    """The tables called `names`."""
    versions = log_state.published.versions if log_state.published else {}
    found = {}
    for name in names:
        table, pending = log_state.tables[name], dict[str, File]()
        for record in log_state.pending.values():
            assert isinstance(record.body, Decision), "only decisions are pending"
            if change := record.body.changes.get(name):
                pending |= {file.path: file for file in change.adds}
        evolved = table.schema_number > table.created
        found[name] = LiveTable(table.schema, evolved, versions.get(name), frozenset(table.files), pending)
    return found


@dataclass(frozen=True, slots=True)
class _Source:
    path: str
    size: int
    rows: int


@dataclass(frozen=True, slots=True)
class _Part:
    """Files, and those that have their rows in the wider types."""

    sources: tuple[_Source, ...]
    files: tuple[File, ...]


@dataclass(slots=True)
class _Rewritten:
    """What is written anew of a table that had the columns `narrow`; `own` is what the transaction does to it."""

    narrow: tuple[Column, ...]
    own: Change
    known: dict[str, _Source] = field(default_factory=dict)
    parts: list[_Part] = field(default_factory=list)


class Widened(Prepared):
    """`prepared` with all files of the tables `narrow` (name -> columns so far), as of the last `catch_up`."""

    def __init__(
        self,
        storage: Storage,
        prepared: Prepared,
        narrow: Mapping[str, tuple[Column, ...]],
        look: Callable[[], Mapping[str, LiveTable]],
    ) -> None:
        super().__init__(prepared.decision)
        self._storage = storage
        self._look = look
        self._tables = {name: _Rewritten(columns, self.decision.changes[name]) for name, columns in narrow.items()}
        self._first = sum(len(change.adds) for change in self.decision.changes.values())
        self._written: list[str] = []
        self._rounds = 0

    def paths(self) -> list[str]:
        """All files that were written, within the lake."""
        return list({*staged_paths(self.decision), *self._written})

    def catch_up(self) -> bool:
        """Write anew what came since the last time; False when that does not help, and the transaction has to be
        prepared again. RejectError: a new value has no exact one in the wider type. RetryError: storage."""
        self._rounds += 1
        if self._rounds > ROUNDS_MAX:
            return False
        live, changes = self._look(), dict(self.decision.changes)
        for name, table in self._tables.items():
            change = self._caught_up(name, table, live[name])
            if change is None:
                return False
            changes[name] = change
        if changes == self.decision.changes:
            return False
        self.decision = msgspec.structs.replace(self.decision, changes=changes)
        return True

    def _caught_up(self, name: str, table: _Rewritten, live: LiveTable) -> Change | None:
        """What the transaction does to the table as it is now; None when another one is in its way."""
        assert table.own.schema is not None, "it makes the table wider"
        columns = grown(live.columns, table.own.schema)
        gone = {file.path for file in table.own.removes}
        if columns is None or live.columns[: len(table.narrow)] != table.narrow or not gone <= live.paths:
            return None
        if len(live.paths) > FILES_MAX:
            raise LimitError(
                f"files of table {name}, which are written anew,",
                len(live.paths),
                FILES_MAX,
                "let `edgewater lake maintain --once` merge them first",
            )
        table.parts = [part for part in table.parts if all(source.path in live.paths for source in part.sources)]
        done = gone.union(source.path for part in table.parts for source in part.sources)
        for sources in _groups(self._sources(name, table, live, live.paths - done)):
            table.parts.append(_Part(sources, tuple(self._anew(name, sources, live, columns))))
        removes = [RemovedFile(source.path, source.size) for part in table.parts for source in part.sources]
        adds = [file for part in table.parts for file in part.files]
        return Change(columns, (*table.own.adds, *adds), (*table.own.removes, *removes))

    def _sources(self, name: str, table: _Rewritten, live: LiveTable, paths: Iterable[str]) -> list[_Source]:
        wanted = set(paths)
        for path, file in live.pending.items():
            table.known[path] = _Source(path, file.size, int(file.stats["numRecords"]))
        if live.version is not None and not wanted <= table.known.keys():
            listed = files_at(self._storage, layout.table_folder(name), live.version)
            for each in listed.select(["path", "size_bytes", "num_records"]).to_pylist():
                table.known[each["path"]] = _Source(each["path"], each["size_bytes"], each["num_records"])
        if not wanted <= table.known.keys():
            raise RetryError(f"table {name} has files that neither its log nor what waits to be applied has; try again")
        return [table.known[path] for path in wanted]

    def _anew(
        self, name: str, sources: tuple[_Source, ...], live: LiveTable, columns: tuple[Column, ...]
    ) -> Iterator[File]:
        """The rows of `sources`, written in the types of `columns`."""
        folder, staging = layout.table_folder(name), self.decision.staging
        places = [self._storage.location(f"{folder}/{source.path}") for source in sources]
        relation = Relation(name, live.columns, places, live.evolved, self._storage.filesystem())
        names = ", ".join(identifier(column.name) for column in live.columns)
        sql, seen = f"SELECT {names} FROM {stored_as(relation)}", 0  # noqa: S608 - quoted
        with answering([relation], sql, batch_rows=_BATCH_ROWS) as answer:
            for held in portions(answer, answer.schema, ROWS_MAX, BYTES_MAX):
                seen += held.num_rows
                rows, index = fitted(held, columns, name), self._first + len(self._written)
                self._written.append(layout.data_path(name, staging, index))
                yield write_file(self._storage, rows, name, staging, index)
                self._storage.sync_files(self._written[-1:])
                crash_point("lake.prepare.after_rest")
        wanted = sum(source.rows for source in sources)
        if seen != wanted:
            raise RetryError(f"table {name}: {seen} rows were read of {len(sources)} files, {wanted} are there")


def _groups(sources: Iterable[_Source]) -> Iterator[tuple[_Source, ...]]:
    """Of about `ROWS_MAX` rows. Small files are together, since maintenance merges them, and then their group counts
    for nothing."""
    group: list[_Source] = []
    rows = 0
    for source in sorted(sources, key=lambda source: (source.rows, source.path)):
        if group and rows + source.rows > ROWS_MAX:
            yield tuple(group)
            group, rows = [], 0
        group.append(source)
        rows += source.rows
    if group:
        yield tuple(group)

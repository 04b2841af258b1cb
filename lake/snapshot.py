"""A snapshot of the lake: every table at the version that one published transaction gave it.

Guarantees: a snapshot does not change while writers continue. Its files are retained for `snapshots_kept_s` (an hour);
after that, reading it fails with a clear error.

Limits: file lists and results are held in memory. The lists of the newest versions are cached for as long as the lake's
handle lives. No file stays open between calls.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import reduce
from typing import TYPE_CHECKING, Any, TypeVar

import pyarrow as pa

import lake.lazy_imports.pyarrow_compute as pc
from edgewater.errors import RejectError, quote_value
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.system.time_zones import check_timezone
from edgewater.text.suggestions import find_closest_name
from lake.query.wide_view import WIDE, WideColumn, wide_columns
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.minute_view import MINUTES, VIEW_POSITION, convert_file_list, is_view
from lake.tables.schema import (
    BUILTIN_TABLES,
    DROPPED,
    JOB_CATALOG,
    JOB_TABLES,
    add_builtin_columns,
    arrow_schema,
    get_builtin_columns,
)
from lake.transaction_log.invalidations import Journal
from lake.transaction_log.log_state import PositionState
from lake.transaction_log.records import Column

if TYPE_CHECKING:
    from threading import Event

    from lake.derived.catalog import CatalogEntry
    from lake.derived.merging import MergedTable, Merger
    from lake.derived.progress import ProgressStore
    from lake.query.engine import QueryLimits, QueryParameters, Relation, ResultStream
    from lake.query.result import Result
    from lake.query.saved_queries import SavedQuery
    from lake.uncommitted_rows import UncommittedBatch

__all__ = [
    "WIDE",
    "ChangeTracking",
    "Snapshot",
    "Table",
    "TableVersion",
    "TableVersionCache",
    "parse_timestamp",
    "sort_newest_first",
]

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class TableVersion:
    """A table as of one snapshot.

    `version` is its Delta version. `evolved` is True if older files may lack some columns. The transaction log knows
    the names of the `files` only for the latest snapshot; if they are None, the Delta log has to be read.
    """

    version: int
    schema: tuple[Column, ...]
    evolved: bool
    files: list[str] | None = None


@dataclass(slots=True)
class TableVersionCache:
    """Cached facts about one version of a table, which never change. Each is filled in on first use.

    `locations` are the locations of its files, and `file_list` is the result of `Snapshot.file_list()`. `decoded` is
    the content of `job_tables` or `job_catalog`.
    """

    version: int
    locations: list[str] | None = None
    file_list: pa.Table | None = None
    decoded: Any = None


@dataclass(frozen=True, slots=True)
class ChangeTracking:
    """What derived tables need from the transaction log. If `merges` is True, queries merge stored tables on read."""

    journal: Journal = field(default_factory=Journal)
    positions: Mapping[tuple[str, int], PositionState] = field(default_factory=dict)
    merges: bool = False


class Snapshot:
    """A consistent, read-only view of all tables, as returned by `Lake.snapshot()`.

    Attributes:
        transaction: The last transaction that the snapshot contains, or 0 if nothing is published yet.
        minutes_are_view: Whether `readings_1m` is a view over `readings`, whose files then count as its files.
        timezone: The time zone of `query()`, `stream()` and `scan()`, unless they are given another.
    """

    def __init__(
        self,
        storage: Storage,
        transaction: int,
        tables: Mapping[str, TableVersion],
        newest: dict[str, TableVersionCache] | None = None,
        held: Sequence[UncommittedBatch] = (),
        tracking: ChangeTracking | None = None,
    ) -> None:
        """Create a snapshot.

        `newest` is a cache that all snapshots of one lake share. It has the newest version of each table that was read.
        `held` are the workers' uncommitted rows (see `uncommitted_rows.py`).
        """
        self.transaction = transaction
        self.timezone = "UTC"
        self._storage = storage
        self._tracking = tracking or ChangeTracking()
        self.minutes_are_view = is_view(self._tracking.positions, transaction)
        self._uncommitted = held
        self._tables = {name: table for name, table in tables.items() if not self._is_dropped(name, table)}
        self._shared_cache = {} if newest is None else newest
        self._version_caches: dict[str, TableVersionCache] = {}
        self._merger: Merger | None = None
        self._uncommitted_by_table: dict[str, pa.Table | None] = {}

    def _is_dropped(self, name: str, table: TableVersion) -> bool:
        """Return True if the table was dropped, and nothing has been written under its name since."""
        mark = self._tracking.positions.get((name + DROPPED, 0))
        if mark is None or mark.state.base is None or mark.transaction > self.transaction or table.files:
            return False
        is_written = any(number > mark.transaction for number, _ in self._tracking.journal.tables.get(name, ()))
        return not is_written and all(name not in batch.tables for batch in self._uncommitted)

    def as_stored(self) -> Snapshot:
        """Return this snapshot with the files that `readings_1m` itself has, even if it is a view."""
        positions = {key: position for key, position in self._tracking.positions.items() if key != VIEW_POSITION}
        tracking = replace(self._tracking, positions=positions)
        return Snapshot(self._storage, self.transaction, self._tables, self._shared_cache, self._uncommitted, tracking)

    def with_timezone(self, timezone: str | None) -> Snapshot:
        """Return this snapshot with another default time zone, or unchanged for None. Raise RejectError if the zone is
        unknown.
        """
        if timezone is None or timezone == self.timezone:
            return self
        snapshot = copy.copy(self)
        snapshot.timezone = check_timezone(timezone)
        return snapshot

    def get_source(self, table: str) -> str:
        """Return the table whose files are read for `table`."""
        return READINGS if table == MINUTES and self.minutes_are_view else table

    @property
    def tables(self) -> tuple[str, ...]:
        """The names of the tables, sorted."""
        return tuple(sorted(self._tables))

    @property
    def versions(self) -> dict[str, int]:
        """The Delta version of each table."""
        return {name: table.version for name, table in self._tables.items()}

    def columns(self, table: str) -> tuple[Column, ...]:
        """Return the columns of `table`. Raise RejectError if there is no such table.

        Built-in tables such as `readings` have their columns even before their first row is written.
        """
        if table in self._tables:
            return add_builtin_columns(self._tables[table].schema, table)
        if table in BUILTIN_TABLES:
            return get_builtin_columns(table)
        closest = find_closest_name(table.lower(), self.tables)
        hint = f"did you mean {closest}? " if closest else ""
        raise RejectError(
            f"there is no table {quote_value(table)} in this snapshot; {hint}it has {', '.join(self.tables) or 'none'}"
        )

    def files(self, table: str) -> list[str]:
        """Return the locations of the files of `table`, in the order of `file_list()`. An empty table has none."""
        return [*self._get_all_locations(self.get_source(table))]

    def rows(self, table: str) -> int:
        """Return the number of rows in `table`, from file statistics. Raise RejectError if there is no such table.

        For a mergeable table, this is the number of partial rows.
        """
        files = self._file_list(table)
        uncommitted = self.uncommitted_rows(self.get_source(table))
        in_files = int(pc.sum(files["num_records"], min_count=0).as_py()) if files.num_rows else 0
        return in_files + (uncommitted.num_rows if uncommitted is not None else 0)

    @property
    def has_uncommitted_rows(self) -> bool:
        """Whether the snapshot includes rows that are not in a data file yet."""
        return bool(self._uncommitted)

    @property
    def uncommitted_file_names(self) -> tuple[str, ...]:
        """The names of the files with uncommitted rows. They change whenever those rows change."""
        return tuple(sorted(batch.name for batch in self._uncommitted))

    @property
    def uncommitted_offsets(self) -> dict[tuple[str, int], int]:
        """The offset in the message log that the uncommitted rows reach, by (job, partition)."""
        return {(link.job, link.partition): link.offset for batch in self._uncommitted for link in batch.links}

    def uncommitted_rows(self, table: str) -> pa.Table | None:
        """Return the uncommitted rows of `table`, or None if there are none."""
        if not self._uncommitted:
            return None
        if table not in self._uncommitted_by_table:
            from lake.uncommitted_rows import collect_uncommitted_rows

            self._uncommitted_by_table[table] = collect_uncommitted_rows(self._uncommitted, table, self.columns(table))
        return self._uncommitted_by_table[table]

    def table(self, table: str) -> Table:
        """Return `table` as of this snapshot. Raise RejectError if it does not exist."""
        return Table(self, table)

    def scan(
        self,
        table: str,
        columns: Sequence[str] | None = None,
        device: str | None = None,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
        *,
        timezone: str | None = None,
    ) -> pa.Table:
        """Read rows of `table` into a `pyarrow.Table`. See `Table.scan()` for the arguments and errors."""
        return self.table(table).scan(columns, device, start, end, timezone=timezone).arrow()

    def query(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
    ) -> Result:
        """Run one SELECT statement on the snapshot's tables.

        A mergeable table is read with its partial rows merged; `<table>_partials` has them unmerged. The view `wide`
        has the readings with one column per name, and `latest` has the most recent value of each.

        Args:
            sql: The statement, in DuckDB's SQL.
            parameters: A value for each `?` in `sql`.
            timeout_s: The time limit in seconds. By default there is none.
            memory_bytes: The memory limit. The default is 80 % of the machine's memory.
            timezone: The zone in which times are returned and calendar days begin, such as "Europe/Berlin". The default
            is that of `edgewater.open()`, or else UTC.
            cancel: An event that another thread can set to stop the query, which then raises RejectError.

        Raises:
            RejectError: The SQL is invalid, does anything other than read these tables, or exceeds a limit.
        """
        from lake.query.engine import run_query
        from lake.query.name_resolution import prepare_query

        limits = self._make_limits(timeout_s, memory_bytes, timezone, cancel)
        return run_query(*prepare_query(self, sql, parameters, limits), keep=True)

    def stream(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        batch_rows: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
    ) -> AbstractContextManager[ResultStream]:
        """Run a query whose result may not fit in memory.

        Return a context manager whose value iterates once over `pyarrow.RecordBatch` objects of at most `batch_rows`
        rows (by default a million). The other arguments and the errors are those of `query()`.
        """
        from lake.query.engine import BATCH_ROWS, stream_query
        from lake.query.name_resolution import prepare_query

        prepared = prepare_query(self, sql, parameters, self._make_limits(timeout_s, memory_bytes, timezone, cancel))
        return stream_query(*prepared, batch_rows=batch_rows or BATCH_ROWS, keep=True)

    def describe(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
    ) -> pa.Schema:
        """Return the schema of a query's result without running it. The arguments and errors are those of `query()`."""
        from lake.query.engine import stream_query
        from lake.query.name_resolution import resolve_names
        from lake.query.syntax_tree import name_macro_inputs

        # The relations are those for UTC, which have the same columns and are never computed in advance.
        relations = resolve_names(self, sql)
        limits = self._make_limits(timeout_s, memory_bytes, timezone, cancel)
        with stream_query(relations, name_macro_inputs(sql), parameters, limits, keep=True, schema_only=True) as result:
            return pa.Table.from_batches(result, result.schema).schema

    def _make_limits(
        self, timeout_s: float | None, memory_bytes: int | None, timezone: str | None, cancel: Event | None
    ) -> QueryLimits:
        from lake.query.limits import QueryLimits

        return QueryLimits(timeout_s, memory_bytes, cancel=cancel, timezone=self.with_timezone(timezone).timezone)

    def query_with(
        self,
        relations: Sequence[Relation],
        sql: str,
        reads: Iterable[str],
        limits: QueryLimits,
        parameters: Sequence[object] | None = None,
    ) -> Result:
        """Run a SELECT that Edgewater has built, on `relations` and on the tables and built-in views in `reads`.

        The SQL must name no file. A plan's SQL does not, because `derived/inlining.py` renames all its tables.
        """
        from lake.query.engine import run_query
        from lake.query.name_resolution import resolve_names

        relations = [*relations, *resolve_names(self, " ".join(reads))]
        return run_query(relations, sql, parameters, limits, is_checked=True)

    @property
    def saved_queries(self) -> dict[str, SavedQuery]:
        """The SQL views that jobs have saved, by name (see `query/saved_queries.py`)."""
        if JOB_TABLES not in self._tables:
            return {}
        from lake.query.saved_queries import load_saved_queries

        saved = self._decode_table(JOB_TABLES, load_saved_queries)
        return {name: query for name, query in saved.items() if name not in self._tables}

    @property
    def catalog(self) -> tuple[CatalogEntry, ...]:
        """The tables of all jobs (see `derived/catalog.py`)."""
        if JOB_CATALOG not in self._tables:
            return ()
        from lake.derived.catalog import decode_catalog

        return self._decode_table(JOB_CATALOG, decode_catalog)

    @property
    def journal(self) -> Journal:
        """The changes to each table. It may include transactions that the snapshot does not have yet."""
        return self._tracking.journal

    @property
    def positions(self) -> Mapping[tuple[str, int], PositionState]:
        """The consumer positions by (job, partition). They may be ahead of the snapshot's tables."""
        return self._tracking.positions

    @property
    def progress(self) -> ProgressStore:
        """The progress of derived tables and of retention. It may be ahead of the snapshot's tables."""
        from lake.derived.progress import ProgressStore

        return ProgressStore(self._storage, self._tracking.positions)

    def find_merged_tables(self, text: str) -> list[MergedTable]:
        """Return the views through which the lower-case SQL `text` reads stored tables (see `derived/merging.py`)."""
        if not self._tracking.merges or not any(e.kind == "stored" and e.name in text for e in self.catalog):
            return []
        if self._merger is None:
            from lake.derived.merging import Merger

            self._merger = Merger(self)
        return self._merger.find_required(text)

    def _decode_table(self, table: str, decode: Callable[[pa.Table], T]) -> T:
        """Return the decoded rows of a small table. They are cached for as long as the table does not change."""
        from lake.query.engine import read_small_table

        cache = self._get_version_cache(table)
        if cache.decoded is None:
            cache.decoded = decode(read_small_table(self._make_relation(table, self.files(table))))
        decoded: T = cache.decoded
        return decoded

    def devices(self) -> list[str]:
        """Return the sorted names of all devices that have rows in `readings`."""
        return self.distinct_values(READINGS, "device") if READINGS in self._tables else []

    def distinct_values(self, table: str, column: str = "name") -> list[str]:
        """Return the sorted distinct values of a text column."""
        from lake.query.distinct_values import distinct_values

        uncommitted = self.uncommitted_rows(table)
        held_values = None if uncommitted is None else uncommitted[column]
        summaries = self.summaries(table) if column in ("device", "name") else {}
        files = [summaries.get(file, file) for file in self.files(table)]
        return distinct_values(files, self._storage.filesystem(), held_values, column)

    def summaries(self, table: str) -> dict[str, str]:
        """Return the location of each summary by that of its data file (see `query/file_summaries.py`)."""
        folder = paths.summary_folder(table)
        names = self._storage.list(folder) if self.files(table) else []
        names.sort(key=lambda name: name.startswith(paths.SUMMARY_PREFIX))  # A new summary replaces an old one.
        return {
            self._location(table, name.removeprefix(paths.SUMMARY_PREFIX)): self._storage.location(f"{folder}/{name}")
            for name in names
        }

    def wide_columns(self) -> list[WideColumn]:
        """Return the column of the view `wide` for each reading, even if they are too many for one query."""
        return wide_columns(self.distinct_values(READINGS), self.distinct_values(READINGS_TEXT))

    def relation(self, table: str, conditions: Sequence[tuple[str, str, object]] = ()) -> Relation:
        """Return `table` as a relation, limited to the files that may have rows matching every (column, operator,
        value).
        """
        return self._make_relation(table, self._locations(table, _prune_files(self._file_list(table), conditions)))

    def relation_with_files(self, table: str, files: list[str] | None) -> Relation:
        """Return `table` as a relation over only `files` and the uncommitted rows. With None, it cannot be read."""
        return self._make_relation(table, files)

    def stored_columns(self, table: str) -> tuple[Column, ...]:
        """Return the columns of `table` as stored, or an empty tuple if it does not exist.

        Unlike `columns()`, this omits columns that were added to a built-in table's definition since it was written.
        """
        return self._tables[table].schema if table in self._tables else ()

    def file_list(self, table: str) -> pa.Table:
        """Return a row for each file of `table`, newest first.

        The columns include `path` (within the table's folder), `size_bytes`, `num_records`, `min.<column>` and
        `max.<column>`.
        """
        return self._file_list(table)

    def stored_relation(self, table: str, files: pa.Table, file_column: str | None = None) -> Relation:
        """Return a relation over `files` (rows of `file_list()`) and the uncommitted rows, with the stored columns.

        If `file_column` is given, an extra column of that name holds each row's file.
        """
        from lake.query.engine import Relation

        version = self._tables[table]
        locations = self._locations(table, files)
        if self.get_source(table) != table:
            return replace(self._make_relation(table, locations), file_column=file_column)
        uncommitted = self.uncommitted_rows(table)
        if uncommitted is not None:
            uncommitted = uncommitted.select([column.name for column in version.schema])
        return Relation(
            table, version.schema, locations, version.evolved, self._storage.filesystem(), file_column, uncommitted
        )

    def relation_of_newest_files(self, table: str, column: str, files_max: int) -> tuple[Relation, datetime | None]:
        """Return a relation over the `files_max` files with the highest values in the timestamp `column`, and a cutoff.

        No value in the omitted files is later than the cutoff, which is None if no file is omitted. Files without
        bounds are always included.
        """
        files = self._file_list(table)
        high = f"max.{column}"
        if files.num_rows <= files_max or high not in files.column_names:
            return self.relation(table), None
        ordered = sort_newest_first(files, column)
        count = files_max + files[high].null_count
        cutoff = ordered[high][count].as_py() if count < files.num_rows else None
        if cutoff is not None and cutoff.tzinfo is None:
            cutoff = cutoff.replace(tzinfo=UTC)
        return self._make_relation(table, self._locations(table, ordered.slice(0, count))), cutoff

    def _make_relation(self, table: str, files: list[str] | None) -> Relation:
        from lake.query.engine import Relation

        columns = self.columns(table)
        version = self._tables.get(table)
        if files is not None and self.get_source(table) != table:
            readings = self._make_relation(READINGS, files)
            return replace(readings, name=table, columns=get_builtin_columns(table), reading_columns=readings.columns)
        evolved = version is not None and (version.evolved or columns != version.schema)
        uncommitted = None if files is None else self.uncommitted_rows(table)
        return Relation(table, columns, files, evolved, self._storage.filesystem(), rows=uncommitted)

    def _get_all_locations(self, table: str) -> list[str]:
        cache = self._get_version_cache(table)
        if cache.locations is None:
            names = self._tables[table].files
            if names is None:
                cache.locations = self._locations(table, self._file_list(table))
            else:
                cache.locations = [self._location(table, name) for name in paths.sort_data_files(names)]
        return cache.locations

    def _file_list(self, table: str) -> pa.Table:
        if self.get_source(table) != table:
            return convert_file_list(self._file_list(READINGS))
        cache = self._get_version_cache(table)
        if cache.file_list is None:
            from lake.tables.delta import (
                read_file_list,  # deltalake is slow to import, and most queries do not need it.
            )

            listed = read_file_list(self._storage, paths.table_folder(table), cache.version)
            names = pa.array(paths.sort_data_files(listed["path"].to_pylist()), pa.string())
            cache.file_list = listed.take(pc.index_in(names, listed["path"]))
        return cache.file_list

    def _get_version_cache(self, table: str) -> TableVersionCache:
        if table not in self._version_caches:
            current = self._tables.get(table)
            if current is None:
                self.columns(table)
                return TableVersionCache(-1, [], pa.table({"path": pa.array([], pa.string())}))
            cache = self._shared_cache.get(table)
            if cache is None or cache.version != current.version:
                old = cache
                cache = TableVersionCache(current.version)
                if old is None or old.version < current.version:
                    self._shared_cache[table] = cache
            self._version_caches[table] = cache
        return self._version_caches[table]

    def _locations(self, table: str, files: pa.Table) -> list[str]:
        return [self._location(table, name) for name in files["path"].to_pylist()]

    def _location(self, table: str, name: str) -> str:
        return self._storage.location(f"{paths.table_folder(self.get_source(table))}/{name}")


class Table:
    """One table in a snapshot, as returned by `Lake.table()` and `Snapshot.table()`."""

    def __init__(self, snapshot: Snapshot, name: str) -> None:
        snapshot.columns(name)
        self.name = name
        self._snapshot = snapshot

    @property
    def schema(self) -> pa.Schema:
        """The names and types of the columns. For a mergeable table, each field's metadata says how it is merged."""
        return arrow_schema(self._snapshot.columns(self.name))

    def scan(
        self,
        columns: Sequence[str] | None = None,
        device: str | None = None,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
        *,
        timezone: str | None = None,
    ) -> Result:
        """Read rows, skipping the files that cannot match. Partial rows of a mergeable table are merged.

        Args:
            columns: The columns to return. By default all are returned.
            device: Return only the rows of this device.
            start: Return only rows at or after this time, which is a datetime with a time zone or a string such as
            "2026-01-01T00:00Z". It is compared with `ts`, or else with the table's first timestamp column.
            end: Return only rows before this time.
            timezone: The zone in which times are returned. The default is that of `edgewater.open()`, or else UTC.

        Raises:
            RejectError: A column does not exist, a time is invalid, or the table has no timestamp column to filter by.
        """
        from lake.query.engine import QueryLimits, run_query

        limits = QueryLimits(timezone=self._snapshot.with_timezone(timezone).timezone)
        is_merged = bool(self._snapshot.find_merged_tables(self.name))
        return run_query(*self.prepare_scan(columns, device, start, end, limits), keep=is_merged)

    def prepare_scan(
        self,
        columns: Sequence[str] | None,
        device: str | None,
        start: datetime | str | None,
        end: datetime | str | None,
        limits: QueryLimits,
    ) -> tuple[list[Relation], str, QueryParameters | None, QueryLimits]:
        """Return the arguments with which the engine runs `scan()`."""
        from lake.query.engine import build_select

        schema = self._snapshot.columns(self.name)
        times = [column.name for column in schema if column.type == "timestamp"]
        conditions: list[tuple[str, str, object]] = []
        if device is not None:
            conditions.append(("device", "=", device))
        if start is not None:
            conditions.append((_choose_time_column(times, self.name), ">=", parse_timestamp(start)))
        if end is not None:
            conditions.append((_choose_time_column(times, self.name), "<", parse_timestamp(end)))
        names = {column.name: column for column in schema}
        for name in [*(columns or ()), *(name for name, _, _ in conditions)]:
            if name not in names:
                raise RejectError(
                    f"table {self.name} has no column {quote_value(name)}; its columns are {', '.join(sorted(names))}"
                )
        # In a mergeable table, only key columns can prune files, because the others change when partial rows are
        # merged.
        keys = [condition for condition in conditions if names[condition[0]].fold in (None, "key")]
        sql, parameters = build_select(self.name, columns, conditions)
        if self._snapshot.find_merged_tables(self.name):
            from lake.query.name_resolution import prepare_query

            return prepare_query(self._snapshot, sql, parameters, limits)
        return [self._snapshot.relation(self.name, keys)], sql, parameters, limits


def parse_timestamp(value: datetime | str) -> datetime:
    """Convert a datetime or an ISO 8601 string to UTC. Raise RejectError if it is invalid or has no time zone."""
    if isinstance(value, str):
        try:
            value = datetime.fromisoformat(value)
        except ValueError:
            raise RejectError(f"{quote_value(value)} is not a time; write it like 2026-01-01T00:00Z") from None
    if value.tzinfo is None:
        raise RejectError(
            f"{value.isoformat()} has no time zone; add one: {value.isoformat()}Z as text, or tzinfo=datetime.UTC"
        )
    return value.astimezone(UTC)


def sort_newest_first(files: pa.Table, column: str) -> pa.Table:
    """Sort a `file_list` by the highest value of `column`. Files without bounds may hold any value and come first."""
    high = f"max.{column}"
    bounded = files.filter(pc.is_valid(files[high])).sort_by([(high, "descending")])
    return pa.concat_tables([files.filter(pc.is_null(files[high])), bounded])


def _choose_time_column(times: list[str], table: str) -> str:
    if not times:
        raise RejectError(f"table {table} has no timestamp column; leave out start and end")
    return "ts" if "ts" in times else times[0]


def _prune_files(files: pa.Table, conditions: Sequence[tuple[str, str, object]]) -> pa.Table:
    """Return the files that may have rows matching all conditions. A file without statistics is always included."""
    masks = []
    for name, operator, value in conditions:
        low, high = f"min.{name}", f"max.{name}"
        if operator in ("=", "<") and low in files.column_names:
            compare = pc.less_equal if operator == "=" else pc.less
            masks.append(pc.fill_null(compare(files[low], _scalar(value, files[low].type)), True))
        if operator in ("=", ">=") and high in files.column_names:
            masks.append(pc.fill_null(pc.greater_equal(files[high], _scalar(value, files[high].type)), True))
    # Filter only once, because the list has dozens of columns.
    return files.filter(reduce(pc.and_, masks)) if masks else files


def _scalar(value: object, type: pa.DataType) -> pa.Scalar:
    return pa.scalar(value).cast(type)

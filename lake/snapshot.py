"""A snapshot of the lake: every table at the version that one published transaction gave it.

**Delivery**: a snapshot stays what it is while writers go on; what it needs is kept for `snapshots_kept_s` (an hour),
after that reading it fails clearly. **Bounds**: file lists and results are held in memory, the lists of the
newest versions as long as the lake's handle; no file is held open between calls."""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import reduce
from typing import TYPE_CHECKING

import pyarrow as pa

import lake.lazy_imports.pyarrow_compute as pc
from edgewater.errors import RejectError, quoted
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.schema import JOB_TABLES, KNOWN_TABLES, arrow_schema, defined_columns, known_columns
from lake.transaction_log.records import Column

if TYPE_CHECKING:
    from lake.query.engine import Answer, Relation
    from lake.query.result import Result
    from lake.query.saved_queries import SavedQuery
    from lake.uncommitted_rows import Held

__all__ = ["FilesAt", "Snapshot", "Table", "TableAt", "moment", "sort_newest_first"]

_REGISTER = re.compile(r"\b(devices|device_readings)\b")
WIDE = "wide"
"""A view of a row for each device and time: see `query/wide.py`. A table of that name hides it."""


@dataclass(frozen=True, slots=True)
class TableAt:
    """A table in a snapshot: its Delta version, its columns, whether older files may have fewer columns, and the names
    of its files, which the lake's log tells of the last snapshot alone (None: its Delta log does)."""

    version: int
    schema: tuple[Column, ...]
    evolved: bool
    files: list[str] | None = None


@dataclass(slots=True)
class FilesAt:
    """The files of a table's version, which never change: where each is, and their list as `file_list` has it. Each is
    there when it was asked for."""

    version: int
    places: list[str] | None = None
    listed: pa.Table | None = None
    saved: dict[str, SavedQuery] | None = None


class Snapshot:
    """All tables as of `transaction` (0: nothing is published yet).

    `newest` is what snapshots of one lake share: table -> the files of the newest version that one has asked for.
    `held` are the rows that are in no file yet (see `held_rows.py`)."""

    def __init__(
        self,
        storage: Storage,
        transaction: int,
        tables: Mapping[str, TableAt],
        newest: dict[str, FilesAt] | None = None,
        held: Sequence[Held] = (),
    ) -> None:
        self.transaction = transaction
        self._storage = storage
        self._tables = dict(tables)
        self._newest = {} if newest is None else newest
        self._files: dict[str, FilesAt] = {}
        self._held = held
        self._held_rows: dict[str, pa.Table | None] = {}

    @property
    def tables(self) -> tuple[str, ...]:
        """The names of the tables, sorted."""
        return tuple(sorted(self._tables))

    @property
    def versions(self) -> dict[str, int]:
        """The Delta version of each table."""
        return {name: table.version for name, table in self._tables.items()}

    def columns(self, table: str) -> tuple[Column, ...]:
        """The columns of `table`; those of the tables everybody knows are there before the table is. RejectError."""
        if table in self._tables:
            return known_columns(self._tables[table].schema, table)
        if table in KNOWN_TABLES:
            return defined_columns(table)
        near = difflib.get_close_matches(table.lower(), self.tables, n=1)
        raise RejectError(
            f"there is no table {quoted(table)} in this snapshot; {f'did you mean {near[0]}? ' if near else ''}"
            f"it has {', '.join(self.tables) or 'none'}"
        )

    def files(self, table: str) -> list[str]:
        """Where the files of `table` are, ordered as `file_list`; none for a table that nothing was appended to."""
        return [*self._places(table)]

    def rows(self, table: str) -> int:
        """How many rows `table` has (of a mergeable table: partial rows), by the statistics of its files."""
        files, held = self._file_list(table), self.held_rows(table)
        in_files = int(pc.sum(files["num_records"], min_count=0).as_py()) if files.num_rows else 0
        return in_files + (held.num_rows if held is not None else 0)

    @property
    def has_held(self) -> bool:
        """Whether there are rows that are in no file yet."""
        return bool(self._held)

    @property
    def held_names(self) -> tuple[str, ...]:
        """What tells them from those of another snapshot."""
        return tuple(sorted(each.name for each in self._held))

    @property
    def held_offsets(self) -> dict[tuple[str, int], int]:
        """(job, partition) -> the offset of the log up to which they are."""
        return {(link.job, link.partition): link.offset for each in self._held for link in each.links}

    def held_rows(self, table: str) -> pa.Table | None:
        """The rows of `table` that are in no file yet; None when there are none."""
        if not self._held:
            return None
        if table not in self._held_rows:
            from lake.uncommitted_rows import rows_of

            self._held_rows[table] = rows_of(self._held, table, self.columns(table))
        return self._held_rows[table]

    def table(self, table: str) -> Table:
        """`table` in this snapshot. RejectError: there is none."""
        return Table(self, table)

    def scan(
        self,
        table: str,
        columns: Sequence[str] | None = None,
        device: str | None = None,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
    ) -> pa.Table:
        """`Table.scan` as a pyarrow.Table."""
        return self.table(table).scan(columns, device, start, end).arrow()

    def query(
        self,
        sql: str,
        parameters: Sequence[object] | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
    ) -> Result:
        """The answer to one SELECT (DuckDB's SQL, with `?` for `parameters`) over the snapshot's tables.

        A mergeable table is folded; its partial rows are `<table>_partials`. `wide` has the readings with a column for
        each name. RejectError: the SQL is wrong, wants
        anything but to read these tables, takes longer than `timeout_s`, or needs more than `memory_bytes`.
        """
        from lake.query.engine import Limits, run

        return run(self._relations(sql), sql, parameters, Limits(timeout_s, memory_bytes), keep=True)

    def stream(
        self,
        sql: str,
        parameters: Sequence[object] | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        batch_rows: int | None = None,
    ) -> AbstractContextManager[Answer]:
        """As `query`, for an answer of any size: a context in which its batches come one after the other, each of at
        most `batch_rows`."""
        from lake.query.engine import BATCH_ROWS, Limits, answering

        limits = Limits(timeout_s, memory_bytes)
        return answering(self._relations(sql), sql, parameters, limits, batch_rows=batch_rows or BATCH_ROWS, keep=True)

    @property
    def saved(self) -> dict[str, SavedQuery]:
        """The tables that are queries, by name (see `query/saved.py`)."""
        if JOB_TABLES not in self._tables:
            return {}
        at = self._files_at(JOB_TABLES)
        if at.saved is None:
            from lake.query.engine import run
            from lake.query.saved_queries import saved_in

            rows = run([self._relation(JOB_TABLES, self._places(JOB_TABLES))], f"FROM {JOB_TABLES}").arrow()
            at.saved = saved_in(rows)
        return {name: each for name, each in at.saved.items() if name not in self._tables}

    def _relations(self, sql: str) -> list[Relation]:
        relations = {}
        saved: list[SavedQuery] = []
        if found := self.saved:
            from lake.query.saved_queries import wanted_by

            saved = wanted_by(sql, found)
        text = "\n".join([sql, *(each.query for each in saved)]).lower().replace("mean_of", "mean_of readings_1m")
        wide = WIDE not in self._tables and re.search(rf"\b{WIDE}\b", text) is not None
        register = _REGISTER.search(text) is not None
        for table in sorted({*self._tables, *KNOWN_TABLES}):
            # Naming a table is what makes its files be looked up; a query that finds its way to another gets an error.
            named = table in text or (wide and table in (READINGS, READINGS_TEXT))
            named = named or (register and table in (READINGS, "edgewater_devices", "edgewater_limits"))
            relations[table] = self._relation(table, self._places(table) if named else None)
        if wide:
            relations[WIDE] = self._wide()
        elif WIDE not in self._tables and (relations[READINGS].files or relations[READINGS].rows is not None):
            relations[READINGS] = replace(relations[READINGS], names=lambda: self._names(READINGS))
        registered = []
        if register:
            from lake.devices.registry_tables import DEVICES, views_over

            registered = views_over(self.tables, self.stored_columns(DEVICES), self.devices())
        return [*relations.values(), *registered, *(self._asked(each) for each in saved)]

    @staticmethod
    def _asked(saved: SavedQuery) -> Relation:
        from lake.query.engine import Relation

        return Relation(saved.name, (), None, select=saved.query, job=saved.job)

    def devices(self) -> list[str]:
        """Every device that the readings have rows of, by name."""
        return self._names(READINGS, "device") if READINGS in self._tables else []

    def _names(self, table: str, column: str = "name") -> list[str]:
        from lake.query.distinct_values import distinct_values

        held = self.held_rows(table)
        held_values = None if held is None else held[column]
        return distinct_values(self.files(table), self._storage.filesystem(), held_values, column)

    def _wide(self) -> Relation:
        from lake.query.engine import Relation
        from lake.query.wide_view import wide_columns, wide_sql

        shown = wide_columns(self._names(READINGS), self._names(READINGS_TEXT))
        columns = [Column("device", "string"), Column("ts", "timestamp")]
        columns += [Column(each.name, "string" if each.is_text else "double") for each in shown]
        return Relation(WIDE, tuple(columns), None, select=wide_sql(shown))

    def relation(self, table: str, conditions: Sequence[tuple[str, str, object]] = ()) -> Relation:
        """`table` for a query, with those files that may have rows for which all (column, operator, value) hold."""
        return self._relation(table, self._locations(table, _pruned(self._file_list(table), conditions)))

    def with_files(self, table: str, files: list[str]) -> Relation:
        """`table` for a query, with those of its `files` alone, and the rows that are in none yet."""
        return self._relation(table, files)

    def stored_columns(self, table: str) -> tuple[Column, ...]:
        """The columns that `table` has, without those that its definition got since; none if it is not there."""
        return self._tables[table].schema if table in self._tables else ()

    def file_list(self, table: str) -> pa.Table:
        """The files of `table`: `path` in its folder, `size_bytes`, `num_records`, `min.<column>`, `max.<column>`."""
        return self._file_list(table)

    def stored(self, table: str, files: pa.Table, file_column: str | None = None) -> Relation:
        """For a query, the rows of `files` (of `file_list`), and those that are in none yet, as they are stored;
        `file_column` tells where each is."""
        from lake.query.engine import Relation

        at = self._tables[table]
        places = self._locations(table, files)
        held = self.held_rows(table)
        if held is not None:
            held = held.select([column.name for column in at.schema])
        return Relation(table, at.schema, places, at.evolved, self._storage.filesystem(), file_column, held)

    def newest(self, table: str, column: str, files_max: int) -> tuple[Relation, datetime | None]:
        """`table` with only those `files_max` files that have the highest values in the timestamp `column`, and a
        moment that no value in the other files is after (None: there are no others). Files without bounds are always
        included."""
        files, high = self._file_list(table), f"max.{column}"
        if files.num_rows <= files_max or high not in files.column_names:
            return self.relation(table), None
        ordered, count = sort_newest_first(files, column), files_max + files[high].null_count
        rest = ordered[high][count].as_py() if count < files.num_rows else None
        before = None if rest is None else rest if rest.tzinfo else rest.replace(tzinfo=UTC)
        return self._relation(table, self._locations(table, ordered.slice(0, count))), before

    def _relation(self, table: str, files: list[str] | None) -> Relation:
        from lake.query.engine import Relation

        columns, at = self.columns(table), self._tables.get(table)
        evolved = at is not None and (at.evolved or columns != at.schema)
        held = None if files is None else self.held_rows(table)
        return Relation(table, columns, files, evolved, self._storage.filesystem(), rows=held)

    def _places(self, table: str) -> list[str]:
        found = self._files_at(table)
        if found.places is None:
            names = self._tables[table].files
            if names is None:
                found.places = self._locations(table, self._file_list(table))
            else:
                found.places = [self._location(table, name) for name in paths.newest_first(names)]
        return found.places

    def _file_list(self, table: str) -> pa.Table:
        found = self._files_at(table)
        if found.listed is None:
            from lake.tables.delta import files_at  # most queries do without deltalake, which takes long to load

            listed = files_at(self._storage, paths.table_folder(table), found.version)
            names = pa.array(paths.newest_first(listed["path"].to_pylist()), pa.string())
            found.listed = listed.take(pc.index_in(names, listed["path"]))
        return found.listed

    def _files_at(self, table: str) -> FilesAt:
        if table not in self._files:
            known = self._tables.get(table)
            if known is None:
                self.columns(table)
                return FilesAt(-1, [], pa.table({"path": pa.array([], pa.string())}))
            found = self._newest.get(table)
            if found is None or found.version != known.version:
                old, found = found, FilesAt(known.version)
                if old is None or old.version < known.version:
                    self._newest[table] = found
            self._files[table] = found
        return self._files[table]

    def _locations(self, table: str, files: pa.Table) -> list[str]:
        return [self._location(table, name) for name in files["path"].to_pylist()]

    def _location(self, table: str, name: str) -> str:
        return self._storage.location(f"{paths.table_folder(table)}/{name}")


class Table:
    """One table in a snapshot."""

    def __init__(self, snapshot: Snapshot, name: str) -> None:
        snapshot.columns(name)
        self.name = name
        self._snapshot = snapshot

    @property
    def schema(self) -> pa.Schema:
        """Names and types of the columns; how a column of partial rows folds is in its metadata."""
        return arrow_schema(self._snapshot.columns(self.name))

    def scan(
        self,
        columns: Sequence[str] | None = None,
        device: str | None = None,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
    ) -> Result:
        """Rows (folded, if the table is mergeable) with `columns` (all), of one `device` (any), from `start` on and
        before `end` by the table's first timestamp column (`ts`, if it has one); moments are datetimes with a time
        zone or text like 2026-01-01T00:00Z. Files that cannot have such rows are not read. RejectError."""
        from lake.query.engine import run, select_sql

        schema = self._snapshot.columns(self.name)
        times = [column.name for column in schema if column.type == "timestamp"]
        conditions: list[tuple[str, str, object]] = []
        if device is not None:
            conditions.append(("device", "=", device))
        if start is not None:
            conditions.append((_time_column(times, self.name), ">=", moment(start)))
        if end is not None:
            conditions.append((_time_column(times, self.name), "<", moment(end)))
        names = {column.name: column for column in schema}
        for name in [*(columns or ()), *(name for name, _, _ in conditions)]:
            if name not in names:
                raise RejectError(
                    f"table {self.name} has no column {quoted(name)}; its columns are {', '.join(sorted(names))}"
                )
        # Of a mergeable table only keys may choose files: other columns change when partial rows are folded.
        keys = [condition for condition in conditions if names[condition[0]].fold in (None, "key")]
        sql, parameters = select_sql(self.name, columns, conditions)
        return run([self._snapshot.relation(self.name, keys)], sql, parameters)


def moment(value: datetime | str) -> datetime:
    """A point in time, UTC, from a datetime with a time zone or text in ISO 8601 with one. RejectError."""
    if isinstance(value, str):
        try:
            value = datetime.fromisoformat(value)
        except ValueError:
            raise RejectError(f"{quoted(value)} is not a time; write it like 2026-01-01T00:00Z") from None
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


def _time_column(times: list[str], table: str) -> str:
    if not times:
        raise RejectError(f"table {table} has no timestamp column; leave out start and end")
    return "ts" if "ts" in times else times[0]


def _pruned(files: pa.Table, conditions: Sequence[tuple[str, str, object]]) -> pa.Table:
    """The files that may have rows which fulfil all conditions; a file without a statistic may."""
    may = []
    for name, operator, value in conditions:
        low, high = f"min.{name}", f"max.{name}"
        if operator in ("=", "<") and low in files.column_names:
            compare = pc.less_equal if operator == "=" else pc.less
            may.append(pc.fill_null(compare(files[low], _scalar(value, files[low].type)), True))
        if operator in ("=", ">=") and high in files.column_names:
            may.append(pc.fill_null(pc.greater_equal(files[high], _scalar(value, files[high].type)), True))
    # Once: the list has dozens of columns.
    return files.filter(reduce(pc.and_, may)) if may else files


def _scalar(value: object, type: pa.DataType) -> pa.Scalar:
    return pa.scalar(value).cast(type)

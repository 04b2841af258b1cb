"""List and query the columns of the jobs' tables and views that have `device` and `ts`.

Guarantees: only names from the jobs' catalog are accepted. A view is a user's SQL, so it is bound and run in a confined
query process. Rows are filtered by device, name and time before they are aggregated. All times are those of the page.

Limits: a query returns at most BUCKETS_MAX buckets, or NAMES_MAX names.
"""

# ruff: noqa: S608 - the SQL is put together from constants, numbers and quoted names

from collections import defaultdict
from collections.abc import Sequence
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any, NamedTuple

import pyarrow as pa

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.sibling_columns import find_siblings
from edgewater.protocol.streams import UNSET_CLOCK
from edgewater.text.suggestions import find_closest_name
from edgewater_server.console.device_data.stream_columns import POSITION_COLUMNS
from edgewater_server.console.network_sql import MEMORY_BYTES
from edgewater_server.console.reading_kinds.periods import format_time
from lake.query.engine import QueryLimits
from lake.query.errors import QueryTimeoutError
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.schema import BUILTIN_TABLES
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.views.table_listing import ListedTable, list_tables

from .document import NAME_CHARACTERS_MAX
from .job_calendar import JobCalendar
from .time_meaning import find_time_meaning

BUCKETS_MAX = 100_000
NAMES_MAX = 1000
LIST_TIMEOUT_S = 20.0
TEXT_CHARACTERS_MAX = 200
_UNLISTED_COLUMNS = ("device", "function", UNSET_CLOCK, *POSITION_COLUMNS)


class Bucket(NamedTuple):
    """The values of one device and column from the edge `start_s` to the next. Texts have no sum, min or max."""

    start_s: int
    first_at: float
    last_at: float
    last: float | str
    names: list[str]
    """The lowest and the highest `name` of the rows. They differ if the bucket mixes names."""
    sum: float | None = None
    min: float | None = None
    max: float | None = None


class CellKind(StrEnum):
    """What a column of a Table holds."""

    NUMBER = "number"
    """Or booleans. A step's column may have some texts among them."""
    TEXT = "text"
    TIMESTAMP = "timestamp"
    DATE = "date"
    DURATION = "duration"
    """Or a time of day."""


class FileColumn(NamedTuple):
    """A column of a download. It has the values of `column` for `devices` and `row_name`, where None stands for all."""

    heading: str
    column: str
    devices: set[str] | None
    row_name: str | None


def list_job_columns(snapshot: InternalSnapshot) -> list[dict[str, Any]]:
    """Return the tables and views that panels can show, with their columns of numbers, texts and times."""
    jobs = _get_jobs_by_table(snapshot)
    streams = []
    for table in list_tables(snapshot, QueryLimits(LIST_TIMEOUT_S, MEMORY_BYTES), only=jobs, is_confined=True):
        if not _has_device_and_time(table.schema):
            continue

        left_out = {*_UNLISTED_COLUMNS, *find_siblings(table.schema.names)}
        fields = [field for field in table.schema if field.name.lower() not in left_out]
        numbers = [field.name for field in fields if _list_number_cells(table.schema, field.name)]
        texts = [field.name for field in fields if _is_text(field.type) and field.name not in numbers]
        times = [field.name for field in fields if pa.types.is_temporal(field.type) and field.name.lower() != "ts"]
        origin = {"stream": table.name, "job": jobs[table.name], "is_view": table.is_view}
        streams.append({**origin, "columns": numbers, "text_columns": texts, "time_columns": times})
    return streams


def list_job_names(snapshot: InternalSnapshot, stream: str) -> list[str]:
    """Return the first NAMES_MAX values of the column `name` in a job's table or view."""
    table = open_job_table(snapshot, stream, QueryLimits(LIST_TIMEOUT_S, MEMORY_BYTES), snapshot.timezone)
    return [] if table is None else table.query_names()


def open_job_table(snapshot: InternalSnapshot, name: str, limits: QueryLimits, page_zone: str) -> JobTable | None:
    """Return a job's table or view, or None before its first row. Raise RejectError if panels cannot show it."""
    jobs = _get_jobs_by_table(snapshot)
    if name not in jobs:
        raise RejectError(_explain_missing_table(snapshot, name, list(jobs)))

    tables = list_tables(snapshot, limits, only=[name], is_confined=True)
    if not tables:
        return None
    (table,) = tables
    if table.error:
        raise RejectError(table.error)
    if not _has_device_and_time(table.schema):
        raise RejectError(
            f"{name} needs the text column device and the time column ts; "
            "add them, for example with `window_start AS ts`, or use an SQL panel"
        )

    def find_schema(source: str) -> pa.Schema | None:
        listed = tables if source == name else list_tables(snapshot, limits, only=[source], is_confined=True)
        return listed[0].schema if listed else None

    zone = next((entry.timezone for entry in snapshot.catalog if entry.name == name and entry.query), snapshot.timezone)
    meaning = find_time_meaning(snapshot.catalog, name, zone, find_schema)
    time_type = next(field.type for field in table.schema if field.name.lower() == "ts")
    calendar = JobCalendar.create(meaning, time_type, zone, page_zone)
    return JobTable(snapshot.with_timezone(zone), table, limits, calendar)


class JobTable:
    """A table or view with `device` and `ts`. All of its queries together must end within `limits`."""

    def __init__(
        self, snapshot: InternalSnapshot, table: ListedTable, limits: QueryLimits, calendar: JobCalendar
    ) -> None:
        self.calendar = calendar
        self._snapshot = snapshot
        self._name = table.name
        self._schema = table.schema
        self._limits = limits

    @property
    def timezone(self) -> str:
        """The zone in which its queries must run."""
        return self._snapshot.timezone

    def check_column(self, name: str, *, with_text: bool) -> None:
        """Raise RejectError if a panel cannot show the column."""
        self._select_cell(name, with_text=with_text)

    def check_row_name(self, row_name: str | None) -> None:
        """Raise RejectError if a panel cannot choose rows by this name."""
        if row_name is not None and not self._has_names:
            raise RejectError(
                f"{self._name} has no text column name, so the panel cannot choose {quote_value(row_name)}"
            )

    @property
    def _has_names(self) -> bool:
        field = _find_field(self._schema, "name")
        return field is not None and _is_text(field.type)

    def query_names(self) -> list[str]:
        if not self._has_names:
            return []
        rows = f"FROM {quote_identifier(self._name)} WHERE length(name::VARCHAR) BETWEEN 1 AND {NAME_CHARACTERS_MAX}"
        sql = f"SELECT DISTINCT name::VARCHAR AS name {rows} ORDER BY ALL LIMIT {NAMES_MAX}"
        return [row["name"] for row in self._run(sql, {})]

    def build_rows_sql(self, columns: Sequence[FileColumn], start_s: int, end_s: int) -> str:
        """Return a SELECT of `ts`, `device` and `columns`.

        A cell of any other device or name than its column's is null, and a row without a value is left out.
        """
        device_sets = [column.devices for column in columns if column.devices is not None]
        all_devices = set[str]().union(*device_sets) if len(device_sets) == len(columns) else None

        cells = self._select_time_and_device()
        tests = []
        for column in columns:
            cell, is_number = self._select_cell(column.column, with_text=True)
            is_shown = _build_value_test(cell, is_number=is_number)
            if column.devices != all_devices:
                is_shown += f" AND {_build_device_test(column.devices)}"
            if column.row_name is not None:
                is_shown += f" AND {_build_name_test(column.row_name)}"
            tests.append(f"({is_shown})")
            if column.column.lower() != "device":
                cells.append(f"CASE WHEN {is_shown} THEN {cell} END AS {quote_identifier(column.heading)}")

        rows = self._filter_span(all_devices, (start_s, end_s), None)
        return f"SELECT {', '.join(cells)} {rows} AND ({' OR '.join(tests)}) ORDER BY ALL"

    def build_table_sql(
        self, names: Sequence[str], devices: set[str] | None, span: tuple[int, int], row_name: str | None
    ) -> str:
        """Return an unordered SELECT of `ts`, `device` and the columns `names`, which keep their types."""
        cells = self._select_time_and_device()
        for name in {name.lower(): name for name in names}.values():
            if name.lower() not in ("ts", "device"):
                cells.append(f"{self._select_typed_cell(name)} AS {quote_identifier(name)}")
        return f"SELECT {', '.join(cells)} {self._filter_span(devices, span, row_name)}"

    def get_cell_kind(self, name: str) -> CellKind:
        """Return the kind of a column of `build_table_sql()`."""
        field = self._get_field(name)
        if _list_number_cells(self._schema, field.name):
            return CellKind.NUMBER
        if self._is_shown_as_text(field):
            return CellKind.TEXT
        if pa.types.is_timestamp(field.type):
            return CellKind.TIMESTAMP
        return CellKind.DATE if pa.types.is_date(field.type) else CellKind.DURATION

    def list_sort_keys(self, name: str) -> list[str]:
        """Return the SQL by which a column of `build_table_sql()` is sorted. It is null for an empty cell and NaN."""
        field = self._get_field(name)
        cell = quote_identifier(field.name)
        if not self._is_shown_as_text(field):
            return [f"nullif({cell}, 'NaN')" if pa.types.is_floating(field.type) else cell]

        text = f"nullif(lower({cell}), '')"
        if self.get_cell_kind(name) == CellKind.NUMBER:
            return [f"nullif(TRY_CAST({cell} AS DOUBLE), 'NaN')", text]
        return [text]

    def count_rows(self, devices: set[str] | None, span: tuple[int, int], row_name: str | None) -> dict[str, int]:
        """Return the number of rows of each device that has any. None stands for all devices."""
        rows = self._filter_span(devices, span, row_name)
        sql = f"SELECT device::VARCHAR AS device, count(*) AS count {rows} GROUP BY ALL LIMIT {BUCKETS_MAX + 1}"
        return {row["device"]: row["count"] for row in self._run(sql, {})}

    def _select_time_and_device(self) -> list[str]:
        is_date = pa.types.is_date(self._get_field("ts").type)
        return ["ts AS ts" if is_date else f"{self.calendar.build_page_time()} AS ts", "device::VARCHAR AS device"]

    def _filter_span(self, devices: set[str] | None, span: tuple[int, int], row_name: str | None) -> str:
        self.check_row_name(row_name)
        start, end = (format_time(self.calendar.convert_bound(at_s)) for at_s in span)
        rows = self._filter_rows(start, end, _build_device_test(devices))
        return rows if row_name is None else f"{rows} AND {_build_name_test(row_name)}"

    def _filter_rows(self, start: str, end: str, device_test: str) -> str:
        # The planner skips files by these plain conditions, also through a view.
        conditions = [f"ts >= {start}", f"ts < {end}", device_test]
        if UNSET_CLOCK in self._schema.names:
            conditions.append(f"{UNSET_CLOCK} IS NULL")
        return f"FROM {quote_identifier(self._name)} WHERE {' AND '.join(conditions)}"

    def query_buckets(
        self,
        devices: Sequence[str] | None,
        names: Sequence[str],
        edges_s: Sequence[int],
        *,
        row_name: str | None,
        with_text: bool = False,
    ) -> dict[tuple[str, str], list[Bucket]]:
        """Return the non-empty buckets between the sorted `edges_s`, in order, by device and column.

        None stands for all devices, and for the rows of all names. Raise RejectError if a column is missing or has
        another type, or if a view fails.
        """
        self.check_row_name(row_name)
        source = self._filter_rows("$from", "$to", "device IS NOT NULL" if devices is None else "device IN $ids")
        if row_name is not None:
            source += f" AND {_build_name_test(row_name)}"

        sql = self._build_sql(source, names, edges_s, with_text=with_text)
        parameters: dict[str, object] = {
            "from": datetime.fromtimestamp(self.calendar.convert_bound(edges_s[0]), UTC),
            "to": datetime.fromtimestamp(self.calendar.convert_bound(edges_s[-1]), UTC),
        }
        if devices is not None:
            if not devices:
                return {}
            parameters["ids"] = list(devices)

        buckets = defaultdict(list)
        for row in self._run(sql, parameters):
            for index, name in enumerate(names):
                figures = row[f"figures_{index}"]
                if figures["last"] is not None:
                    buckets[row["device"], name].append(Bucket(row["start_s"], **figures))
        return dict(buckets)

    def _build_sql(self, source: str, names: Sequence[str], edges_s: Sequence[int], *, with_text: bool) -> str:
        row_name = f"coalesce(left(name::VARCHAR, {NAME_CHARACTERS_MAX}), '')" if self._has_names else "''"
        cells = [f"{row_name} AS row_name"]
        aggregates = []
        for index, name in enumerate(names):
            cell, is_number = self._select_cell(name, with_text=with_text)
            cells.append(f"{cell} AS cell_{index}")
            aggregates.append(f"{_build_figures(f'cell_{index}', is_number=is_number)} AS figures_{index}")

        at_s = f"epoch({self.calendar.build_page_time()})"
        rows = f"SELECT device AS device, {at_s} AS at_s, {', '.join(cells)} {source}"

        starts_s = list(edges_s[:-1])
        starts = f"(SELECT unnest('{starts_s}'::BIGINT[]) AS start_s)"
        join = f"ASOF JOIN {starts} ON at_s >= start_s" if len(starts_s) > 1 else f"CROSS JOIN {starts}"
        return f"""SELECT device, start_s, {", ".join(aggregates)} FROM ({rows}) {join}
            GROUP BY device, start_s ORDER BY start_s LIMIT {BUCKETS_MAX + 1}"""

    def _get_field(self, name: str) -> pa.Field:
        field = _find_field(self._schema, name)
        if field is None:
            raise RejectError(f"{self._name} has no column {quote_value(name)}{_suggest(name, self._schema.names)}")
        return field

    def _select_typed_cell(self, name: str) -> str:
        """Return the SQL of a column's value as a table shows it. An integer may be an id, so it keeps all digits."""
        field = self._get_field(name)
        if not _is_scalar(field.type):
            raise RejectError(
                f"the column {name} of {self._name} has the type {field.type}; choose one with numbers, texts or times"
            )

        column = quote_identifier(field.name)
        if self._is_shown_as_text(field):
            cells = field.name, *self._list_scalar_siblings(field)
            texts = ", ".join(f"{quote_identifier(cell)}::VARCHAR" for cell in cells)
            return f"left(coalesce({texts}), {TEXT_CHARACTERS_MAX})"
        return f"{column}::TIMESTAMPTZ" if pa.types.is_timestamp(field.type) else column

    def _is_shown_as_text(self, field: pa.Field) -> bool:
        return _is_text(field.type) or bool(self._list_scalar_siblings(field))

    def _list_scalar_siblings(self, field: pa.Field) -> list[str]:
        return [cell for cell in _list_siblings(self._schema, field.name) if _is_scalar(self._schema.field(cell).type)]

    def _select_cell(self, name: str, *, with_text: bool) -> tuple[str, bool]:
        """Return the SQL of a column's value, and whether that is a number."""
        field = self._get_field(name)
        if cells := _list_number_cells(self._schema, field.name):
            numbers = ", ".join(f"{quote_identifier(cell)}::DOUBLE" for cell in cells)
            return f"coalesce({numbers})", True
        if with_text and _is_text(field.type):
            return f"left({quote_identifier(field.name)}::VARCHAR, {TEXT_CHARACTERS_MAX})", False
        raise RejectError(f"the column {name} of {self._name} has the type {field.type}; choose one with numbers")

    def query(self, sql: str, parameters: dict[str, object]) -> pa.Table:
        """Run a SELECT of this table that limits its rows."""
        if (remaining_s := self._limits.remaining_s) == 0:
            raise QueryTimeoutError(f"no time is left to read {self._name}")
        with self._snapshot.stream(
            sql, parameters, timeout_s=remaining_s, memory_bytes=self._limits.memory_bytes, is_confined=True
        ) as result:
            return pa.Table.from_batches(list(result), result.schema)

    def _run(self, sql: str, parameters: dict[str, object]) -> list[dict[str, Any]]:
        rows: list[dict[str, Any]] = self.query(sql, parameters).to_pylist()
        if len(rows) > BUCKETS_MAX:
            raise RejectError(f"{self._name} gives more than {BUCKETS_MAX:,} values; choose fewer devices")
        return rows


def _build_value_test(cell: str, *, is_number: bool) -> str:
    return f"isfinite({cell})" if is_number else f"{cell} IS NOT NULL"


def _build_device_test(devices: set[str] | None) -> str:
    if devices is None:
        return "device IS NOT NULL"
    if not devices:
        return "false"
    return f"device IN ({', '.join(map(quote_literal, sorted(devices)))})"


def _build_name_test(row_name: str) -> str:
    return f"name = {quote_literal(row_name)}"


def _build_figures(cell: str, *, is_number: bool) -> str:
    """Return the SQL of a struct with the fields of `Bucket`."""
    # The value decides between rows of the same time, so that a display does not flicker.
    figures = {"first_at": "min(at_s)", "last_at": "max(at_s)", "last": f"arg_max({cell}, (at_s, {cell}))"}
    has_value = _build_value_test(cell, is_number=is_number)
    if is_number:
        figures |= {"sum": f"fsum({cell})", "min": f"min({cell})", "max": f"max({cell})"}

    fields = ", ".join(f"'{key}': {figure} FILTER ({has_value})" for key, figure in figures.items())
    names = f"[min(row_name) FILTER ({has_value}), max(row_name) FILTER ({has_value})]"
    return f"{{{fields}, 'names': {names}}}"


def _get_jobs_by_table(snapshot: InternalSnapshot) -> dict[str, str]:
    return {entry.name: entry.job_name for entry in snapshot.catalog if entry.name not in BUILTIN_TABLES}


def _explain_missing_table(snapshot: InternalSnapshot, name: str, job_tables: list[str]) -> str:
    text = (
        f"no job has a table or view {quote_value(name)}; if it was renamed or removed, choose another for this panel"
    )
    if name in snapshot.tables:
        text += "; its rows are still in the lake, where an SQL panel can read them"
    return text + _suggest(name, job_tables)


def _find_field(schema: pa.Schema, name: str) -> pa.Field | None:
    return next((field for field in schema if field.name.lower() == name.lower()), None)


def _has_device_and_time(schema: pa.Schema) -> bool:
    device, ts = _find_field(schema, "device"), _find_field(schema, "ts")
    if device is None or ts is None:
        return False
    return _is_text(device.type) and (pa.types.is_timestamp(ts.type) or pa.types.is_date(ts.type))


def _list_number_cells(schema: pa.Schema, name: str) -> list[str]:
    """Return the columns that hold the numbers of `name`. A step's values of another type are in sibling columns."""
    return [cell for cell in (name, *_list_siblings(schema, name)) if _is_number(schema.field(cell).type)]


def _list_siblings(schema: pa.Schema, name: str) -> list[str]:
    return [sibling for sibling, original in find_siblings(schema.names).items() if original == name]


def _is_scalar(column_type: pa.DataType) -> bool:
    return _is_number(column_type) or _is_text(column_type) or bool(pa.types.is_temporal(column_type))


def _is_number(column_type: pa.DataType) -> bool:
    tests = pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal, pa.types.is_boolean
    return any(test(column_type) for test in tests)


def _is_text(column_type: pa.DataType) -> bool:
    tests = pa.types.is_string, pa.types.is_large_string, pa.types.is_dictionary
    return any(test(column_type) for test in tests)


def _suggest(name: str, names: list[str]) -> str:
    closest = find_closest_name(name, names)
    return f"; did you mean {closest}?" if closest else ""

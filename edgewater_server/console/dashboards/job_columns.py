"""List and query the columns of the jobs' tables and views that have `device` and `ts`.

Guarantees: only names from the jobs' catalog are accepted. A view is a user's SQL, so it is bound and run in a confined
query process. Rows are filtered by device and time before they are aggregated.

Limits: a query returns at most BUCKETS_MAX buckets.
"""

# ruff: noqa: S608 - the SQL is put together from constants, numbers and quoted names

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

import pyarrow as pa

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.sibling_columns import find_siblings
from edgewater.protocol.streams import UNSET_CLOCK
from edgewater.text.suggestions import find_closest_name
from edgewater_server.console.devices.stream_columns import POSITION_COLUMNS
from edgewater_server.console.reading_kinds.periods import format_time
from edgewater_server.console.sql.query_api import MEMORY_BYTES
from lake.internal_snapshot import InternalSnapshot
from lake.query.engine import QueryLimits
from lake.query.errors import QueryTimeoutError
from lake.query.table_listing import ListedTable, list_tables
from lake.tables.schema import BUILTIN_TABLES
from lake.tables.sql_quoting import quote_identifier, quote_literal

__all__ = ["Bucket", "JobTable", "list_job_columns", "open_job_table"]

BUCKETS_MAX = 100_000
LIST_TIMEOUT_S = 20.0
TEXT_CHARACTERS_MAX = 200
_UNLISTED_COLUMNS = ("device", "function", UNSET_CLOCK, *POSITION_COLUMNS)


class Bucket(NamedTuple):
    """The values of one device and column from the edge `start_s` to the next. Texts have no sum, min or max."""

    start_s: int
    first_at: float
    last_at: float
    last: float | str
    sum: float | None = None
    min: float | None = None
    max: float | None = None


def list_job_columns(snapshot: InternalSnapshot) -> list[dict[str, Any]]:
    """Return the tables and views that panels can show, with their numeric and their text columns."""
    jobs = _get_jobs_by_table(snapshot)
    streams = []
    for table in list_tables(snapshot, QueryLimits(LIST_TIMEOUT_S, MEMORY_BYTES), only=jobs, is_confined=True):
        if not _has_device_and_time(table.schema):
            continue

        left_out = {*_UNLISTED_COLUMNS, *find_siblings(table.schema.names)}
        fields = [field for field in table.schema if field.name.lower() not in left_out]
        numbers = [field.name for field in fields if _list_number_cells(table.schema, field.name)]
        texts = [field.name for field in fields if _is_text(field.type) and field.name not in numbers]
        origin = {"stream": table.name, "job": jobs[table.name], "is_view": table.is_view}
        streams.append({**origin, "columns": numbers, "text_columns": texts})
    return streams


def open_job_table(snapshot: InternalSnapshot, name: str, limits: QueryLimits) -> JobTable | None:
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

    # If a query gives `ts` as a date, that day begins in the query's own zone.
    zone = next((entry.timezone for entry in snapshot.catalog if entry.name == name and entry.query), None)
    return JobTable(snapshot.with_timezone(zone), table, limits)


class JobTable:
    """A table or view with `device` and `ts`. All of its queries together must end within `limits`."""

    def __init__(self, snapshot: InternalSnapshot, table: ListedTable, limits: QueryLimits) -> None:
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

    def build_rows_sql(self, columns: Mapping[str, set[str] | None], start_s: int, end_s: int) -> str:
        """Return a SELECT of `ts`, `device` and `columns`, which has the devices of each column, or None for all.

        A cell of any other device is null, and a row without a value is left out.
        """
        device_sets = [devices for devices in columns.values() if devices is not None]
        all_devices = set[str]().union(*device_sets) if len(device_sets) == len(columns) else None

        is_date = any(field.name.lower() == "ts" and pa.types.is_date(field.type) for field in self._schema)
        cells = ["ts AS ts" if is_date else "ts::TIMESTAMPTZ AS ts", "device::VARCHAR AS device"]
        tests = []
        for name, devices in columns.items():
            cell, is_number = self._select_cell(name, with_text=True)
            is_shown = _build_value_test(cell, is_number=is_number)
            if devices != all_devices:
                is_shown += f" AND {_build_device_test(devices)}"
            tests.append(f"({is_shown})")
            if name.lower() != "device":
                cells.append(f"CASE WHEN {is_shown} THEN {cell} END AS {quote_identifier(name)}")

        rows = self._filter_rows(format_time(start_s), format_time(end_s), _build_device_test(all_devices))
        return f"SELECT {', '.join(cells)} {rows} AND ({' OR '.join(tests)}) ORDER BY ALL"

    def _filter_rows(self, start: str, end: str, device_test: str) -> str:
        # The planner skips files by these plain conditions, also through a view.
        conditions = [f"ts >= {start}", f"ts < {end}", device_test]
        if UNSET_CLOCK in self._schema.names:
            conditions.append(f"{UNSET_CLOCK} IS NULL")
        return f"FROM {quote_identifier(self._name)} WHERE {' AND '.join(conditions)}"

    def query_buckets(
        self, devices: Sequence[str] | None, names: Sequence[str], edges_s: Sequence[int], *, with_text: bool = False
    ) -> dict[tuple[str, str], list[Bucket]]:
        """Return the non-empty buckets between the sorted `edges_s`, in order, by device and column.

        None stands for all devices. Raise RejectError if a column is missing or has another type, or if a view fails.
        """
        sql = self._build_sql(names, edges_s, has_devices=devices is not None, with_text=with_text)
        parameters: dict[str, object] = {
            "from": datetime.fromtimestamp(edges_s[0], UTC),
            "to": datetime.fromtimestamp(edges_s[-1], UTC),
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

    def _build_sql(self, names: Sequence[str], edges_s: Sequence[int], *, has_devices: bool, with_text: bool) -> str:
        cells = []
        aggregates = []
        for index, name in enumerate(names):
            cell, is_number = self._select_cell(name, with_text=with_text)
            cells.append(f"{cell} AS cell_{index}")
            aggregates.append(f"{_build_figures(f'cell_{index}', is_number=is_number)} AS figures_{index}")

        source = self._filter_rows("$from", "$to", "device IN $ids" if has_devices else "device IS NOT NULL")
        rows = f"SELECT device AS device, epoch(ts::TIMESTAMPTZ) AS at_s, {', '.join(cells)} {source}"

        starts_s = list(edges_s[:-1])
        starts = f"(SELECT unnest('{starts_s}'::BIGINT[]) AS start_s)"
        join = f"ASOF JOIN {starts} ON at_s >= start_s" if len(starts_s) > 1 else f"CROSS JOIN {starts}"
        return f"""SELECT device, start_s, {", ".join(aggregates)} FROM ({rows}) {join}
            GROUP BY device, start_s ORDER BY start_s LIMIT {BUCKETS_MAX + 1}"""

    def _select_cell(self, name: str, *, with_text: bool) -> tuple[str, bool]:
        """Return the SQL of a column's value, and whether that is a number."""
        field = _find_field(self._schema, name)
        if field is None:
            raise RejectError(f"{self._name} has no column {quote_value(name)}{_suggest(name, self._schema.names)}")

        if cells := _list_number_cells(self._schema, field.name):
            numbers = ", ".join(f"{quote_identifier(cell)}::DOUBLE" for cell in cells)
            return f"coalesce({numbers})", True
        if with_text and _is_text(field.type):
            return f"left({quote_identifier(field.name)}::VARCHAR, {TEXT_CHARACTERS_MAX})", False
        raise RejectError(f"the column {name} of {self._name} has the type {field.type}; choose one with numbers")

    def _run(self, sql: str, parameters: dict[str, object]) -> list[dict[str, Any]]:
        if (remaining_s := self._limits.remaining_s) == 0:
            raise QueryTimeoutError(f"no time is left to read {self._name}")
        with self._snapshot.stream(
            sql, parameters, timeout_s=remaining_s, memory_bytes=self._limits.memory_bytes, is_confined=True
        ) as result:
            rows = [row for batch in result for row in batch.to_pylist()]

        if len(rows) > BUCKETS_MAX:
            raise RejectError(f"{self._name} gives more than {BUCKETS_MAX:,} values; choose fewer devices")
        return rows


def _build_value_test(cell: str, *, is_number: bool) -> str:
    return f"isfinite({cell})" if is_number else f"{cell} IS NOT NULL"


def _build_device_test(devices: set[str] | None) -> str:
    if devices is None:
        return "device IS NOT NULL"
    return f"device IN ({', '.join(map(quote_literal, sorted(devices)))})"


def _build_figures(cell: str, *, is_number: bool) -> str:
    """Return the SQL of a struct with the fields of `Bucket`."""
    # The value decides between rows of the same time, so that a display does not flicker.
    figures = {"first_at": "min(at_s)", "last_at": "max(at_s)", "last": f"arg_max({cell}, (at_s, {cell}))"}
    has_value = _build_value_test(cell, is_number=is_number)
    if is_number:
        figures |= {"sum": f"fsum({cell})", "min": f"min({cell})", "max": f"max({cell})"}

    fields = ", ".join(f"'{key}': {figure} FILTER ({has_value})" for key, figure in figures.items())
    return f"{{{fields}}}"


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
    siblings = [sibling for sibling, original in find_siblings(schema.names).items() if original == name]
    return [cell for cell in (name, *siblings) if _is_number(schema.field(cell).type)]


def _is_number(column_type: pa.DataType) -> bool:
    tests = pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal, pa.types.is_boolean
    return any(test(column_type) for test in tests)


def _is_text(column_type: pa.DataType) -> bool:
    tests = pa.types.is_string, pa.types.is_large_string, pa.types.is_dictionary
    return any(test(column_type) for test in tests)


def _suggest(name: str, names: list[str]) -> str:
    closest = find_closest_name(name, names)
    return f"; did you mean {closest}?" if closest else ""

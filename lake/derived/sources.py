"""The sources of derived tables: streams, other tables, and the built-in views `wide` and `devices`."""

import hashlib
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from edgewater.protocol.names import get_gateway
from edgewater.protocol.streams import PARTIALS_SUFFIX, READINGS, READINGS_TEXT, UNSET_CLOCK
from lake.derived.pinned_columns import list_reader_columns
from lake.query.engine import QueryLimits
from lake.snapshots.catalog import find_owners
from lake.snapshots.wide_view import WIDE, WideColumn, wide_sql
from lake.tables.aggregate import build_merge_sql
from lake.tables.minute_view import MINUTE_US, MINUTES
from lake.tables.row_regions import span_condition
from lake.tables.schema import BUILTIN_TABLES, get_builtin_columns
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.invalidations import find_device_column, find_time_axis
from lake.transaction_log.log_state import DROPPED
from lake.transaction_log.records import Column
from lake.transaction_log.regions import AFTER_ALL, Span
from lake.views.registry_tables import DEVICE_FIELDS, DEVICES, DEVICES_ALIAS, LIMITS, get_labels, limits_schema
from lake.views.wide_selection import select_wide_columns

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

DEVICES_VIEW = "devices"

HAS_TIME = f"{UNSET_CLOCK} IS NULL AND ts IS NOT NULL"
"""Rows of a stream without a usable time belong to no window and have no place in the order of time."""


@dataclass(frozen=True, slots=True)
class Source:
    """A table or built-in view that a query reads.

    Attributes:
        select: A SELECT of its rows.
        tables: The lake's tables that it consists of.
        time: The column that the regions of those tables refer to, or None.
        device: `device` if those regions can name devices, or None.
        is_stream: Whether devices send its rows.
        is_derived: Whether the engine writes it.
        is_missing: Whether it does not exist yet. It is then assumed to have `ts` and `device`.
        version: Changes when its rows change for a reason other than a change to `tables`.
        types: The types of the columns, if they can change.
        step_us: A change to `tables` changes its rows from the last multiple of this many microseconds on.
        readings: For `wide`, the reading that each column shows.
        children: For `devices`, the devices whose rows also change with those of their gateway.
    """

    name: str
    columns: tuple[str, ...]
    select: str
    tables: tuple[str, ...]
    time: str | None = None
    device: str | None = None
    is_stream: bool = False
    is_derived: bool = False
    is_missing: bool = False
    version: str = ""
    types: tuple[str, ...] = ()
    step_us: int = 1
    readings: tuple[WideColumn, ...] = ()
    children: tuple[str, ...] = ()

    @property
    def input_name(self) -> str:
        return get_input_name(self.name)

    def restrict(self, rows: str, span: Span) -> str:
        """Return a SELECT of those rows of the SELECT `rows`, which reads this source, that are in `span`."""
        if self.tables == (MINUTES, READINGS):
            rows = f"{_limit_minute_view(span)} FROM ({rows})"
        return f"FROM ({rows}) WHERE {span_condition(span, self.time, self.device)}"


def _limit_minute_view(span: Span) -> str:
    """Return a WITH clause that limits the view `readings_1m` to the readings that the minutes in `span` need.

    The view's `minute` is an expression, by which no file of an object store is skipped. Its `last_ts` is a column.
    """
    partials = MINUTES + PARTIALS_SUFFIX
    condition = span_condition(span.widen(0, MINUTE_US), "last_ts", None)
    columns = "*"
    if span.start >= 0 and span.end < AFTER_ALL:  # Arithmetic is right for these times, and is far cheaper.
        columns = f"* REPLACE (make_timestamptz(epoch_us(last_ts) // {MINUTE_US} * {MINUTE_US}) AS minute)"
    return f"""WITH {partials} AS NOT MATERIALIZED (SELECT {columns} FROM main.{partials} WHERE {condition}),
        {MINUTES} AS NOT MATERIALIZED ({build_merge_sql(get_builtin_columns(MINUTES), partials)})"""  # noqa: S608 - constants


def get_input_name(source: str) -> str:
    """Return the name under which a plan's SQL reads the rows of a source. No table or view can have this name."""
    return f"{source} input"


def describe_source(snapshot: InternalSnapshot, name: str, reader: str | None = None, query: str = "") -> Source:
    """Return the source `name` as it is in `snapshot`, for the derived table or step `reader` with its `query`."""
    table = name.removesuffix(PARTIALS_SUFFIX)
    if table in snapshot.tables or table in BUILTIN_TABLES:
        owner = find_owners(snapshot.catalog).get(table)
        progress = snapshot.progress.read_progress(table) if owner is not None and owner.kind == "stored" else None
        current_columns = None if progress is None else progress.columns
        source = describe_table(
            name, snapshot.columns(table), is_derived=owner is not None, current_columns=current_columns
        )
        if snapshot.get_source(table) != table:
            return replace(source, tables=(table, READINGS), version="view", step_us=MINUTE_US)
        if source.is_stream and _replaces_dropped_stream(snapshot, table):
            return replace(source, select=f"FROM {quote_identifier(name)}", is_stream=False)
        return source

    if name == WIDE:
        if reader is None:
            return describe_wide(select_wide_columns(snapshot, snapshot.wide_columns(), query, {}))
        return describe_wide(list_reader_columns(snapshot, reader, query))

    if name in (DEVICES_VIEW, DEVICES_ALIAS):
        labels = ("label",) if get_labels(snapshot.stored_columns(DEVICES)) else ()
        # The view also has a row for each device that has readings but no entry in the registry.
        version = hashlib.sha256(repr(snapshot.devices()).encode()).hexdigest()
        columns = ("device", *DEVICE_FIELDS, *labels)
        registered = snapshot.distinct_values(DEVICES, "device") if DEVICES in snapshot.tables else ()
        children = tuple(sorted(filter(get_gateway, {*snapshot.devices(), *registered})))
        select = "FROM devices" if name == DEVICES_VIEW else f"FROM {quote_identifier(name)}"
        return Source(name, columns, select, (DEVICES,), device="device", version=version, children=children)

    if name == LIMITS:
        return Source(name, tuple(limits_schema().names), f"FROM {LIMITS}", (LIMITS,), device="device")
    return describe_missing(name)


def find_devices_version(snapshot: InternalSnapshot, tables: Collection[str]) -> str:
    """Return the version of the view `devices` for a query that looks up only the devices of `tables` in it.

    The rows of a new device are changes to `tables` anyway. Other results change only if a device that has rows there
    gets its first reading or loses its last. That alters both the devices with readings and those without, so either
    group can serve as the version. The smaller one changes less often.
    """
    others = [table for table in tables if table != READINGS and table in snapshot.tables]
    joined = {device for table in others for device in snapshot.distinct_values(table, "device")}
    without_readings = joined.difference(snapshot.devices()) if joined else joined
    with_readings = joined - without_readings
    if READINGS in tables or len(without_readings) <= len(with_readings):
        group = "without readings", sorted(without_readings)
    else:
        group = "with readings", sorted(with_readings)
    return hashlib.sha256(repr(group).encode()).hexdigest()


def _replaces_dropped_stream(snapshot: InternalSnapshot, table: str) -> bool:
    """Return True if `table` has the columns of a stream only because it took the name of a dropped one."""
    if not snapshot.progress.read_state(table + DROPPED) or not snapshot.files(table):
        return False
    sql = f"FROM {quote_identifier(table)} WHERE received_at IS NOT NULL LIMIT 1"
    return not snapshot.query_with([], sql, [table], QueryLimits()).arrow().num_rows


def describe_table(
    name: str, columns: Sequence[Column], *, is_derived: bool = False, current_columns: Sequence[str] | None = None
) -> Source:
    """Return a table as a source. Pass `current_columns` if it also has columns of earlier definitions."""
    types = {column.name: column.type for column in columns}
    names = tuple(column for column in current_columns or types if column in types)
    table = name.removesuffix(PARTIALS_SUFFIX)
    time, device = (axis if axis in names else None for axis in (find_time_axis(columns), find_device_column(columns)))
    is_stream = not is_derived and time == "ts" and {UNSET_CLOCK, "received_at"} <= {*names}
    select = f"SELECT {', '.join(map(quote_identifier, names))} FROM {quote_identifier(name)}"  # noqa: S608
    select += f" WHERE {HAS_TIME}" if is_stream else ""
    is_stream = is_stream or table in BUILTIN_TABLES
    return Source(
        name,
        names,
        select,
        (table,),
        time,
        device,
        is_stream,
        is_derived,
        types=tuple(types[column] for column in names),
    )


def describe_wide(columns: Sequence[WideColumn]) -> Source:
    tables = READINGS, READINGS_TEXT
    with_times = ", ".join(f"{table} AS NOT MATERIALIZED (FROM main.{table} WHERE {HAS_TIME})" for table in tables)
    names = ("device", "ts", *(column.name for column in columns))
    types = ("string", "timestamp", *("string" if column.is_text else "double" for column in columns))
    select = f"WITH {with_times} {wide_sql(columns)}"
    return Source(WIDE, names, select, tables, "ts", "device", is_stream=True, types=types, readings=tuple(columns))


def describe_missing(name: str) -> Source:
    return Source(name, ("ts", "device"), f"FROM {quote_identifier(name)}", (name,), "ts", "device", is_missing=True)

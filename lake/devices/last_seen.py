"""List the devices that have rows in the lake, with their last measurement time, row count and reading names.

Limits: only the newest files are read, up to about `ROWS_READ_MAX` rows in total. They come from `readings_1m` (never
from `readings`), `readings_text` and at most `TABLES_READ_MAX` tables of other streams.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from lake.query.engine import QueryLimits, run_query
from lake.query.errors import QueryTooLargeError
from lake.query.per_file_cache import query_per_file
from lake.query.raw_rows import raw_rows_source
from lake.snapshot import Snapshot, sort_newest_first
from lake.tables.schema import BUILTIN_TABLES
from lake.tables.sql_quoting import quote_literal

__all__ = ["SeenDevice", "list_seen_devices"]

ROWS_READ_MAX = 10_000_000
TABLES_READ_MAX = 20
_LIMITS = QueryLimits(None, 500_000_000)
_READINGS = (("readings_1m", "last_ts", "sum(count)"), ("readings_text", "ts", "count(*)"))


@dataclass(slots=True)
class SeenDevice:
    """A summary of one device's rows. `readings` has the names of its readings and of its other streams' tables."""

    device: str
    last_at: float | None = None
    """The time in seconds since 1970. Creating datetimes would take longer than the query."""
    rows: int = 0
    readings: list[str] = field(default_factory=list)


def list_seen_devices(snapshot: Snapshot) -> tuple[dict[str, SeenDevice], datetime | None]:
    """Return the devices by name, and the time from which rows were read. That time is None if all rows were read."""
    devices: dict[str, SeenDevice] = {}
    since: datetime | None = None
    row_budget = ROWS_READ_MAX
    stream_tables = [
        name for name in snapshot.tables if name not in BUILTIN_TABLES and _is_raw_stream_table(snapshot, name)
    ]
    sources = [(*source, "name") for source in _READINGS] + [
        (name, "ts", "count(*)", "") for name in stream_tables[:TABLES_READ_MAX]
    ]
    for table, time, count, name in sources:
        if table not in snapshot.tables:
            continue
        files, before = _select_newest_files(snapshot.file_list(table), time, row_budget)
        row_budget -= pc.sum(files["num_records"]).as_py() or 0
        since = max(filter(None, (since, before)), default=None)
        relation = snapshot.stored_relation(table, files)
        newest = f"max({time}) FILTER (epoch_us({time}) BETWEEN {TIME_US_MIN} AND {TIME_US_MAX})"
        columns = f"device, {name or quote_literal(table)} AS name, epoch({newest}) AS last, ({count})::BIGINT AS rows"
        try:
            rows = query_per_file(relation, snapshot.files(table), columns, "true", (), _LIMITS)
        except QueryTooLargeError:
            rows = run_query([relation], f"SELECT {columns} FROM {raw_rows_source(relation)} GROUP BY ALL").arrow()  # noqa: S608
        merged = rows.group_by(["device", "name"]).aggregate([("last", "max"), ("rows", "sum")])
        merged = merged.sort_by([("device", "ascending"), ("name", "ascending")])
        for device, reading, last, added in zip(*(column.to_pylist() for column in merged.columns), strict=True):
            if (summary := devices.get(device or "")) is None:
                devices[device or ""] = SeenDevice(device or "", last, added, [reading or ""])
                continue
            summary.last_at = max(filter(None, (summary.last_at, last)), default=None)
            summary.rows += added
            summary.readings.append(reading or "")
    return devices, since


def _is_raw_stream_table(snapshot: Snapshot, table: str) -> bool:
    """Return True if the table stores a stream as devices sent it."""
    return {"ts", "device", "received_at", "unset_clock"} <= {column.name for column in snapshot.columns(table)}


def _select_newest_files(files: pa.Table, column: str, rows: int) -> tuple[pa.Table, datetime | None]:
    """Return the newest files with up to `rows` rows (at least one file), and the latest time in the others."""
    high = f"max.{column}"
    if high not in files.column_names or (pc.sum(files["num_records"]).as_py() or 0) <= rows:
        return files, None
    ordered = sort_newest_first(files, column)
    count, row_budget = 0, rows
    for records in ordered["num_records"].to_pylist():
        row_budget -= records or 0
        if row_budget < 0 and count:
            break
        count += 1
    return ordered.slice(0, count), ordered[high][count].as_py() if count < files.num_rows else None

"""Query the numeric columns of a device's own streams for its page, in the time buckets of `device_history.py`.

Limits: READINGS_MAX columns. Streams have no aggregates, so a query reads the device's rows in the range, and may take
TIMEOUT_S.
"""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Any

from edgewater.protocol.sibling_columns import find_siblings
from edgewater_server.alarms.evaluation.value_sources import explain_unusable_column, is_stream, select_values
from lake.devices.reading_settings import get_reading_setting, parse_limit
from lake.planner.expired_rows import find_complete_from_s, format_local_time
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.future_rows import SEEN_AT_SQL
from lake.tables.schema import BUILTIN_TABLES

from .device_history import (
    MEMORY_BYTES,
    POINTS_MAX,
    READINGS_MAX,
    TIMEOUT_S,
    choose_step,
    finite_or_none,
    round_range,
)
from .local_days import LocalDays

POSITION_COLUMNS = ("epoch", "seq", "row")
_DAY_S = 86_400


def list_streams(snapshot: InternalSnapshot, names: Iterable[str]) -> list[str]:
    """Return the streams among the `readings` of a listed device, which has the names of both."""
    tables = set(names).intersection(snapshot.tables).difference(BUILTIN_TABLES)
    return [table for table in sorted(tables) if is_stream(snapshot, table)]


def query_stream_columns(
    snapshot: InternalSnapshot,
    device: str,
    streams: Iterable[str],
    registry_values: Mapping[str, str],
    span: tuple[float, float],
    points: int,
) -> dict[str, Any]:
    """Return the columns that have numbers in the range, each with its buckets, its `last` value, unit and limits.

    Raise RejectError if the time range is invalid.
    """
    start, end = round_range(*span)
    step = choose_step(end - start, max(1, min(points, POINTS_MAX)))
    columns = [(stream, name) for stream in streams for name in _list_numeric_columns(snapshot, stream)]

    results: list[dict[str, Any]] = []
    queried = 0
    # Devices may share a stream and fill different columns, so an empty one does not count towards the limit.
    while queried < len(columns) and len(results) < READINGS_MAX:
        stream, name = columns[queried]
        queried += 1
        if line := _query_line(snapshot, select_values(snapshot, stream, [name]), (device, start, end), step):
            results.append({**describe_column(registry_values, stream, name), **line})
    answer = {"from": start, "to": end, "step": step, "columns": results, "more": len(columns) - queried}

    complete_from = max((find_complete_from_s(snapshot, stream) for stream, _ in columns), default=start)
    if start < complete_from:
        answer["note"] = f"Rows before {format_local_time(snapshot, complete_from)} have expired, and may be missing."
    return answer


def _list_numeric_columns(snapshot: InternalSnapshot, stream: str) -> list[str]:
    names = [column.name for column in snapshot.columns(stream)]
    left_out = {*POSITION_COLUMNS, *find_siblings(names)}
    return [name for name in names if name not in left_out and not explain_unusable_column(snapshot, stream, name)]


def describe_column(registry_values: Mapping[str, str], stream: str, name: str) -> dict[str, Any]:
    unit, low, high = (get_reading_setting(registry_values, stream, name, key) for key in ("unit", "low", "high"))
    return {"stream": stream, "name": name, "unit": unit, "low": parse_limit(low), "high": parse_limit(high)}


def _query_line(
    snapshot: InternalSnapshot, values_sql: str, device_range: tuple[str, int, int], step: int
) -> dict[str, Any]:
    device, start, end = device_range
    days = LocalDays(snapshot.timezone, start, end) if step >= _DAY_S and snapshot.timezone != "UTC" else None
    seconds = "epoch(ts)" if days is None else days.build_local_seconds("epoch(ts)")
    sql = f"""SELECT (floor({seconds} / {step}) * {step})::BIGINT AS at, count(*) AS count, sum(value) AS sum,
            min(value) AS min, max(value) AS max, max({{'at': epoch({SEEN_AT_SQL}), 'value': value}}) AS last
        FROM ({values_sql}) WHERE device = ? AND ts >= ? AND ts < ? AND NOT isnan(value) AND unset_clock IS NULL
        GROUP BY ALL ORDER BY 1"""  # noqa: S608 - constants and numbers
    parameters = [device, datetime.fromtimestamp(start, UTC), datetime.fromtimestamp(end, UTC)]
    buckets = snapshot.query(sql, parameters, timeout_s=TIMEOUT_S, memory_bytes=MEMORY_BYTES).arrow()
    if not buckets.num_rows:
        return {}

    starts = buckets["at"] if days is None else days.convert_to_unix(buckets["at"])
    figures = {key: [*map(finite_or_none, buckets[key].to_pylist())] for key in ("count", "sum", "min", "max")}
    last = max(buckets["last"].to_pylist(), key=lambda item: item["at"])
    return {"at": starts.to_pylist(), **figures, "last": {"at": last["at"], "value": finite_or_none(last["value"])}}

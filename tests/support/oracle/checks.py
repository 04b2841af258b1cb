"""Compare each way to read a lake with the reference. Every check yields one message for each wrong answer."""

import math
import operator
import random
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest import mock

import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
from deltalake import DeltaTable

from edgewater_server.console.device_data.device_history import query_last_values, query_series
from edgewater_server.console.device_data.latest_values import TEXT_CHARACTERS_MAX, query_latest_values
from lake import Snapshot
from lake.devices.last_seen import list_seen_devices
from lake.query.engine import run_query
from lake.snapshots.internal_snapshot import InternalSnapshot

from .answers import Answer, Row, describe_difference, to_answer
from .queries import Comparison, QueryGenerator
from .reference import IS_AHEAD, SEEN_AT, Reference, quote
from .rows import START_US

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_OPERATORS = {
    "=": operator.eq,
    "<>": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
_LATEST_FIRST = 'ORDER BY ts DESC, epoch DESC NULLS FIRST, seq DESC NULLS FIRST, "row" DESC NULLS FIRST'
_AGGREGATED = "(FROM aggregated WHERE value IS NOT NULL AND unset_clock IS NULL)"


def check_sql(
    run_sql: Callable[[str], Answer], reference: Reference, queries: QueryGenerator, table: str, count: int
) -> Iterator[str]:
    """Check the table's fixed queries and `count` random ones. `run_sql` is the way to the lake under test."""
    for query in queries.queries(table, count):
        actual, expected = run_sql(query.sql), reference.query(query.sql)
        if difference := describe_difference(actual, expected, is_ordered=query.is_ordered):
            yield f"{query.sql:.400}: {difference}"
        if actual.columns != expected.columns:
            return  # further queries would only fail on the missing columns


def check_first_rows(
    run_sql: Callable[[str], Answer], reference: Reference, queries: QueryGenerator, count: int
) -> Iterator[str]:
    """Check `count` queries for the first or last rows of `wide`."""
    for query in (queries.first_rows_of_wide() for _ in range(count)):
        if difference := describe_difference(run_sql(query.sql), reference.query(query.sql), is_ordered=True):
            yield f"{query.sql:.400}: {difference}"


def check_kolkata_days(run_sql: Callable[[str], Answer], reference: Reference) -> Iterator[str]:
    """Check counts by local day and hour. The reference finds them by arithmetic, as Kolkata has no summer time."""
    offset_us = 19_800_000_000
    for table, time in (("readings", "ts"), ("readings_1m", "minute"), ("wide", "ts")):
        rows = f"count(*) AS n FROM {table} WHERE epoch({time}) BETWEEN 0 AND 4e9 GROUP BY ALL"
        for unit, length_us in (("day", 86_400_000_000), ("hour", 3_600_000_000)):
            start = f"epoch_us({time}) - (epoch_us({time}) + {offset_us}) % {length_us}"
            expected = reference.query(f"SELECT {start} AS start, {rows}")
            for bucket in (f"date_trunc('{unit}', {time})", f"time_bucket(INTERVAL 1 {unit}, {time})"):
                sql = f"SELECT {bucket} AS start, {rows}"
                if difference := describe_difference(run_sql(sql), expected):
                    yield f"{sql}: {difference}"


def check_scans(snapshot: Snapshot, reference: Reference, queries: QueryGenerator, rng: random.Random) -> Iterator[str]:
    """Check `scan`, which chooses files by their bounds of device and time."""
    for table, time in (("readings", "ts"), ("plant", "ts"), ("readings_1m", "minute")):
        arguments: dict[str, Any] = {}
        conditions = ["true"]
        if rng.random() < 0.6 and (device := queries.value(table, "device")):
            arguments["device"] = device
            conditions.append(f"device = {quote(device)}")
        for name, comparison, shift_us in (("start", ">=", 0), ("end", "<", 1)):
            time_us = queries.value(table, time)
            if rng.random() < 0.5 and time_us is not None and 0 < time_us < 2 * START_US:
                time_us += rng.choice((0, shift_us, shift_us))
                arguments[name] = _EPOCH + timedelta(microseconds=time_us)
                conditions.append(f"epoch_us({time}) {comparison} {time_us}")
        actual = to_answer(snapshot.scan(table, **arguments))
        if difference := describe_difference(actual, reference.query(f"FROM {table} WHERE {' AND '.join(conditions)}")):
            yield f"scan of {table} with {arguments!r:.300}: {difference}"


def check_summaries(snapshot: InternalSnapshot, reference: Reference) -> Iterator[str]:
    """Check what `status`, `lake tables` and the lists of devices show."""
    counts = [(snapshot.rows("readings"), snapshot.rows("plant"))]
    yield from _compare("rows", counts, reference, "SELECT (SELECT count(*) FROM readings), count(*) FROM plant")
    yield from _compare("devices", [(name,) for name in snapshot.devices()], reference, "SELECT device FROM devices")

    seen = [
        (device.device, device.last_at, device.rows, ",".join(sorted(device.readings)))
        for device in list_seen_devices(snapshot)[0].values()
    ]
    sql = f"""
        SELECT device, epoch(max(last)), sum(rows)::BIGINT, string_agg(name, ',' ORDER BY name) FROM (
            SELECT device, name, max({SEEN_AT}) AS last, count(*) FILTER (NOT isnan(value)) AS rows
            FROM {_AGGREGATED} GROUP BY ALL
            UNION ALL SELECT device, name, max({SEEN_AT}), count(*) FROM readings_text GROUP BY ALL
        ) GROUP BY device
    """
    yield from _compare("seen_devices", seen, reference, sql)

    # Of a large lake only the newest files are read. The times after `since` must be right all the same.
    with mock.patch("lake.devices.last_seen.ROWS_READ_MAX", 20):
        devices, since = list_seen_devices(snapshot)
    names = [(name,) for name in devices]
    yield from _compare("seen_devices of older files", names, reference, f"SELECT device FROM ({sql})")

    since_s = since.timestamp() if since else 0
    recent = [(name, device.last_at) for name, device in devices.items() if (device.last_at or 0) > since_s]
    sql = f"SELECT device, last_at FROM ({sql}) AS seen (device, last_at) WHERE last_at > {since_s}"
    yield from _compare("seen_devices of the newest files", recent, reference, sql)

    # Every row after the time that `newest` names must be in the files that it chooses.
    relation, before = snapshot.relation_of_newest_files("plant", "ts", 2)
    sql = "SELECT id FROM plant" + ("" if before is None else f" WHERE ts > '{before.isoformat()}'")
    yield from _compare("newest", to_answer(run_query([relation], sql).arrow()).rows, reference, sql)


def check_console(
    snapshot: InternalSnapshot, reference: Reference, queries: QueryGenerator, rng: random.Random
) -> Iterator[str]:
    """Check a device's charts at every kind of step, its last values, and those of the list of devices."""
    # The same device every time, if it has rows, so that the results cached for its files are used again.
    has_hub = bool(reference.query("FROM readings_1m WHERE device = 'hub'").rows)
    device = "hub" if has_hub else queries.value("readings", "device") or "hub"
    minutes = reference.query(f"SELECT epoch(minute) FROM readings_1m WHERE device = {quote(device)} ORDER BY ALL").rows
    middle_s = rng.choice(minutes)[0] if minutes else START_US / 1e6
    names = rng.choice(((), (), ("temp", "flow", "energy")))
    for before_s, after_s, points in ((60, 120, 100), (7200, 7200, 50), (rng.choice((60, 5400, 20_000)), 9000, 3)):
        chart = query_series(snapshot, device, middle_s - before_s, middle_s + after_s, points, names)
        yield from _check_series(chart, reference, device, names)

    # A second device must not get the results that were cached for the first.
    others = reference.query(f"SELECT min(device) FROM readings_1m WHERE device <> {quote(device)}").rows
    for name in (device, others[0][0] or "absent"):
        yield from _check_last_values(snapshot, reference, name)
    yield from _check_latest_values(snapshot, reference)


def _check_last_values(snapshot: InternalSnapshot, reference: Reference, device: str) -> Iterator[str]:
    last = [(row["name"], row["value"], row["at"]) for row in query_last_values(snapshot, device)]
    expected: list[Row] = []
    for table, value in ((_AGGREGATED, _finite("value")), ("readings_text", "value")):
        # A reading with a row that is ahead follows `latest`, which ignores nulls and unset clocks.
        expected += reference.query(f"""
            WITH marked AS (
                SELECT *, {IS_AHEAD} AS ahead, value IS NOT NULL AND unset_clock IS NULL AS counts,
                    bool_or(ahead AND counts) OVER (PARTITION BY name) AS has_ahead
                FROM {table} WHERE device = {quote(device)}),
            others AS (
                SELECT DISTINCT ON (name) * FROM marked WHERE NOT has_ahead OR (counts AND NOT ahead) {_LATEST_FIRST}),
            later AS (
                SELECT DISTINCT ON (name) * FROM marked m
                WHERE ahead AND counts AND received_at > ALL (SELECT received_at FROM others WHERE name = m.name)
                {_LATEST_FIRST.replace("BY", "BY received_at DESC,")})
            SELECT name, {value}, epoch(received_at) FROM later
            UNION ALL SELECT name, {value}, epoch(ts) FROM others ANTI JOIN later USING (name)
        """).rows
    if difference := describe_difference(Answer([], last), Answer([], expected)):
        yield f"last_values of {device:.50}: {difference}"


def _check_latest_values(snapshot: InternalSnapshot, reference: Reference) -> Iterator[str]:
    senders = reference.query("SELECT device FROM readings UNION SELECT device FROM readings_text")
    devices = [name for (name,) in senders.rows]

    def read() -> list[Row]:
        return [
            (device, name, *((None, value) if isinstance(value, str) else (value, None)))
            for device, values in query_latest_values(snapshot, devices).items()
            for name, value in values.items()
        ]

    cut = f"if(length(text) > {TEXT_CHARACTERS_MAX}, left(text, {TEXT_CHARACTERS_MAX}) || '…', text)"
    sql = f"""SELECT device, name, value, CASE WHEN value IS NULL THEN {cut} END FROM latest
        WHERE unset_clock IS NULL AND ts IS NOT NULL AND (value IS NULL OR isfinite(value))"""
    yield from _compare("latest_values", read(), reference, sql)
    # Of a large lake only the newest files are read. Values may then be missing, but none may be outdated.
    with mock.patch("edgewater_server.console.device_data.latest_values.ROWS_READ_MAX", 1):
        if outdated := set(read()) - set(reference.query(sql).rows):
            yield f"latest_values of the newest files: {outdated!r:.300} are not the latest"


def _check_series(chart: dict[str, Any], reference: Reference, device: str, names: tuple[str, ...]) -> Iterator[str]:
    step = chart["step"]
    actual = [
        (reading["name"], *point)
        for reading in chart["readings"]
        for point in zip(*(reading[key] for key in ("at", "count", "sum", "min", "max")), strict=True)
    ]
    sql = f"""
        SELECT name, epoch_us(ts) // {step * 1_000_000} * {step} AS step, count(*),
            {_finite("sum(value)")}, {_finite("min(value)")}, {_finite("max(value)")}
        FROM {"readings" if step < 60 else "aggregated"}
        WHERE device = {quote(device)} AND epoch(ts) >= {chart["from"]} AND epoch(ts) < {chart["to"]}
            AND NOT isnan(value) AND unset_clock IS NULL {f"AND name IN {names}" if names else ""}
        GROUP BY name, step
    """
    yield from _compare(f"series of {device:.50} from {chart['from']} in steps of {step} s", actual, reference, sql)


def check_delta_readers(location: str, reference: Reference, queries: QueryGenerator, count: int) -> Iterator[str]:
    """Check deltalake and Polars with `count` filters on each column of `plant`, and on the values of readings."""
    for table, key, columns in (("plant", "id", queries.columns("plant")), ("readings", "seq", ["value", "device"])):
        folder = f"{location}/tables/{table}"
        delta = DeltaTable(folder)
        # `to_pyarrow_table(filters=...)` filters this dataset.
        dataset, frame = delta.to_pyarrow_dataset(), pl.scan_delta(delta)
        for comparison in (queries.comparison(table, column) for column in columns for _ in range(count)):
            sql = f"SELECT {key} FROM {table} WHERE "
            rows = to_answer(frame.filter(_to_polars(comparison)).select(key).collect().to_arrow()).rows
            yield from _compare(f"Polars, {table} where {comparison.sql:.100}", rows, reference, sql + comparison.sql)
            if isinstance(comparison.value, float) and math.isnan(comparison.value):
                continue  # Arrow has no order for NaN
            rows = to_answer(dataset.to_table([key], filter=_to_arrow(comparison))).rows
            what = f"deltalake, {table} where {comparison.sql:.100}"
            yield from _compare(what, rows, reference, sql + _with_ieee_nan(comparison))


def _with_ieee_nan(comparison: Comparison) -> str:
    """NaN is the highest number for DuckDB and Polars. For Arrow it is neither higher nor lower than any number."""
    is_affected = pa.types.is_floating(comparison.type) and comparison.operator in (">", ">=")
    return comparison.sql + (f' AND NOT isnan("{comparison.column}")' if is_affected else "")


def _to_arrow(comparison: Comparison) -> pc.Expression:
    column = pc.field(comparison.column)
    if comparison.value is None:
        return column.is_null() if comparison.operator == "IS NULL" else column.is_valid()
    return _OPERATORS[comparison.operator](column, pa.scalar(comparison.value, comparison.type))


def _to_polars(comparison: Comparison) -> pl.Expr:
    column = pl.col(comparison.column)
    if comparison.value is None:
        return column.is_null() if comparison.operator == "IS NULL" else column.is_not_null()
    kind = pl.Series(pa.array([], comparison.type)).dtype
    constant = pl.lit(comparison.value).cast(kind)
    expression: pl.Expr = _OPERATORS[comparison.operator](column, constant)
    return expression


def _finite(expression: str) -> str:
    """The console sends null for NaN and infinity, which JSON lacks."""
    return f"CASE WHEN isfinite({expression}) THEN {expression} END"


def _compare(what: str, actual: list[Row], reference: Reference, sql: str) -> Iterator[str]:
    if difference := describe_difference(Answer([], actual), Answer([], reference.query(sql).rows)):
        yield f"{what}: {difference}"

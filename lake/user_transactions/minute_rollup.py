"""Keep `readings_1m` equal to `readings` when a user's transaction changes `readings`.

Appended rows add partial rows, as they do during ingestion. A minute that loses a reading is rebuilt: the snapshot's
partial rows of that device, name and minute are replaced by those of the snapshot's remaining readings.

Guarantees: readings that others append concurrently stay counted once, because their partial rows are not in the
snapshot. Two transactions that rebuild one minute remove the same file, so one of them has a conflict. A minute that
starts before the retention cutoff of `readings` is never changed, since some of its readings may have expired.

Limits: the keys and the new partial rows of the affected minutes are held in memory. Files are pruned by at most
`_RANGES_MAX` time ranges.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from edgewater.protocol.streams import READINGS, UNSET_CLOCK
from lake.query.engine import Relation, run_query, stream_query
from lake.query.raw_rows import convert_to_utc
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import RowPredicate, find_candidate_files, get_query_limits, parse_predicate
from lake.staging.row_deletion import get_filterable_columns
from lake.tables.aggregate import partials_from
from lake.tables.minute_view import MINUTE_US, MINUTES
from lake.transaction_log.regions import BEFORE_ALL

_RANGES_MAX = 32
_BOUND_US_MAX = 1 << 62
"""DuckDB rejects timestamp constants near the ends of 64 bits, so a range that reaches further is left open."""
_AGGREGATED_COLUMNS = ("ts", "device", "name", "value", "epoch", "seq", "row", UNSET_CLOCK)
_KEYS_SQL = """SELECT unnest(from_json(?, '[{"d": "VARCHAR", "n": "VARCHAR", "m": "BIGINT"}]'), recursive := true)"""


@dataclass(frozen=True, slots=True)
class RollupChange:
    """The change to `readings_1m`: remove the rows that match `conditions`, then append `partials`.

    `deleted_readings` is the number of deleted readings that it accounts for, or None if they were not counted.
    """

    conditions: list[RowPredicate]
    partials: list[pa.Table]
    deleted_readings: int | None


def plan_rollup_change(
    snapshot: InternalSnapshot,
    conditions: Sequence[RowPredicate] | None,
    appended: Sequence[pa.Table],
) -> RollupChange:
    """Plan the change that follows from deleting the readings that match `conditions` and appending `appended`.

    None as `conditions` deletes all readings. Raise RejectError if a condition fails on a value in the table.
    """
    cutoff_us = read_readings_cutoff(snapshot)
    partials = [_drop_expired(partials_from(rows), "minute", cutoff_us) for rows in appended]
    stale = []
    deleted = None
    if conditions != [] and {READINGS, MINUTES} <= {*snapshot.tables}:
        if conditions is None:
            conditions = [parse_predicate(READINGS, "true", (), snapshot.stored_columns(READINGS))]
        keys = _find_affected_minutes(snapshot, conditions)
        deleted = pc.sum(keys["deleted"], min_count=0).as_py()
        keys = _drop_expired(keys, "m", None if cutoff_us is None else -(-cutoff_us // MINUTE_US))
        if keys.num_rows:
            stale = [_match_minutes(snapshot, MINUTES, "minute", keys)]
            partials += _aggregate_remaining(snapshot, _match_minutes(snapshot, READINGS, "ts", keys), conditions)
    return RollupChange(stale, [rows for rows in partials if rows.num_rows], deleted)


def read_readings_cutoff(snapshot: InternalSnapshot) -> int | None:
    """Return the time before which retention may have deleted readings, or None if it has deleted none."""
    cutoff_us = snapshot.progress.read_retention(READINGS).cutoff
    return None if cutoff_us == BEFORE_ALL else cutoff_us


def _drop_expired(rows: pa.Table, column: str, least: int | None) -> pa.Table:
    if least is None:
        return rows
    return rows.filter(pc.fill_null(pc.greater_equal(rows[column].cast(pa.int64()), least), True))


def _minute_number_sql(column: str) -> str:
    """Return SQL for the minutes since 1970. DuckDB divides towards zero, but earlier times must round down."""
    return f"(epoch_us({column}) // {MINUTE_US} - (epoch_us({column}) % {MINUTE_US} < 0)::BIGINT)"


def _select_readings(snapshot: InternalSnapshot, conditions: Sequence[RowPredicate]) -> Relation:
    """Return `readings`, limited to the files that may have a row matching one of `conditions`."""
    files = snapshot.file_list(READINGS)
    columns = snapshot.stored_columns(READINGS)
    if files.num_rows:
        paths = {
            path for match in conditions for path in find_candidate_files(match, columns, files)["path"].to_pylist()
        }
        files = files.filter(pc.is_in(files["path"].cast(pa.string()), pa.array(sorted(paths), pa.string())))
    snapshot.verify_files(READINGS, files)
    return snapshot.stored_relation(READINGS, files)


def _match_any(conditions: Sequence[RowPredicate]) -> tuple[str, list[object]]:
    sql = " OR ".join(f"(\n{condition.sql}\n)" for condition in conditions)
    return f"({sql})", [value for condition in conditions for value in condition.parameters]


def _find_affected_minutes(snapshot: InternalSnapshot, conditions: Sequence[RowPredicate]) -> pa.Table:
    """Return the device `d`, name `n` and minute number `m` of the matching readings, and their count `deleted`."""
    where, parameters = _match_any(conditions)
    sql = f"SELECT device, name, {_minute_number_sql('ts')}, count(*) FROM {READINGS} WHERE {where} GROUP BY ALL"  # noqa: S608 - checked conditions
    readings = _select_readings(snapshot, conditions)
    try:
        keys = run_query([readings], sql, parameters, get_query_limits(conditions)).arrow()
    except RejectError as error:
        raise conditions[0].wrap_error(error) from error
    return keys.rename_columns(["d", "n", "m", "deleted"])


def _match_minutes(snapshot: InternalSnapshot, table: str, time_column: str, keys: pa.Table) -> RowPredicate:
    """Return a condition for the rows of `table` in the minutes of `keys`. Its syntax tree has only their bounds."""
    where = _build_time_bounds(time_column, keys["m"])
    parameters = []
    if not keys["d"].null_count:
        where = f"({where}) AND device BETWEEN ? AND ?"
        parameters = [pc.min(keys["d"]).as_py(), pc.max(keys["d"]).as_py()]
    bounds = parse_predicate(table, where, parameters, get_filterable_columns(snapshot.stored_columns(table)))
    is_listed = (
        f"EXISTS (FROM ({_KEYS_SQL}) AS listed WHERE listed.d IS NOT DISTINCT FROM device "
        f"AND listed.n IS NOT DISTINCT FROM name AND listed.m IS NOT DISTINCT FROM {_minute_number_sql(time_column)})"
    )
    # DuckDB converts one JSON text much faster than a list of Python values.
    listed = json.dumps(keys.select(["d", "n", "m"]).to_pylist())
    return replace(bounds, sql=f"({where}) AND {is_listed}", parameters=(*parameters, listed))


def _build_time_bounds(column: str, minutes: pa.ChunkedArray) -> str:
    """Return a condition that covers `minutes` with a few ranges, which are separated by the widest gaps."""
    numbers = sorted(pc.unique(minutes.drop_null()).to_pylist())
    if minutes.null_count or max(-numbers[0], numbers[-1]) * MINUTE_US > _BOUND_US_MAX:
        return "true"
    gaps = [index for index in range(1, len(numbers)) if numbers[index] - numbers[index - 1] > 1]
    gaps.sort(key=lambda index: numbers[index - 1] - numbers[index])
    starts = [0, *sorted(gaps[: _RANGES_MAX - 1])]
    return " OR ".join(
        f"({column} >= make_timestamptz({numbers[start] * MINUTE_US}) "
        f"AND {column} < make_timestamptz({(numbers[end - 1] + 1) * MINUTE_US}))"
        for start, end in zip(starts, [*starts[1:], len(numbers)], strict=True)
    )


def _aggregate_remaining(
    snapshot: InternalSnapshot, in_minutes: RowPredicate, conditions: Sequence[RowPredicate]
) -> Iterator[pa.Table]:
    """Yield partial rows for the readings that match `in_minutes` and none of `conditions`."""
    relation = _select_readings(snapshot, [in_minutes])
    columns = ", ".join(f'"{column.name}"' for column in relation.columns if column.name in _AGGREGATED_COLUMNS)
    is_deleted, parameters = _match_any(conditions)
    sql = f"SELECT {columns} FROM {READINGS} WHERE {in_minutes.sql} AND {is_deleted} IS NOT TRUE"  # noqa: S608 - checked conditions
    # `in_minutes` has only Unix times, so it selects the same rows in the zone of `conditions`.
    with stream_query([relation], sql, [*in_minutes.parameters, *parameters], get_query_limits(conditions)) as batches:
        for batch in batches:
            yield partials_from(convert_to_utc(pa.Table.from_batches([batch])))

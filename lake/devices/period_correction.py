"""Scale, shift or rename the readings of a period.

The rows are replaced by copies that keep their times and origin columns. Minutes, hours and the other derived tables
follow, as after any transaction. A rename also applies to texts.

Guarantees: this is one transaction, which includes the record of the correction (see `corrections.py`). The checks are
repeated on the snapshot that it changes. Two concurrent corrections of a row remove the same file, so the second one
starts again and finds the record of the first. Rows that arrive later stay as they are, until a repeat of the
period's latest correction completes it (see `late_rows.py`).

Limits: the rows are held in memory, of which they may take a quarter. The period must not reach back into the time of
which retention has left only aggregates.
"""

import json
import math
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.imported_rows import SeriesKey
from edgewater.protocol.streams import MINUTES, READINGS, READINGS_TEXT
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from edgewater.system.clock import read_utc
from edgewater.system.processes.machine_memory import read_memory_bytes
from edgewater.text.escaping import escape_text
from edgewater.text.units import format_size
from lake.derived.hours_definition import find_expired_hours_end
from lake.derived.plan import HOUR_US
from lake.devices.corrections import (
    CORRECTIONS,
    Correction,
    CorrectionRecord,
    encode_records,
    find_changed_spans,
    read_records,
)
from lake.devices.late_rows import LateRows, count_late_rows
from lake.devices.period_deletion import TIMEOUT_S, DevicePeriod
from lake.query.timestamps import format_time_option
from lake.staging.predicates import parse_predicate
from lake.tables.minute_view import MINUTE_US
from lake.tables.schema import STORED_HOURS
from lake.transaction_log.regions import BEFORE_ALL
from lake.user_transactions.commit import ConflictError, TableEdits, back_off, commit, commit_pending_rows
from lake.user_transactions.minute_rollup import read_readings_cutoff

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

SPANS_SQL = """SELECT device, name, make_timestamptz(first_us) AS first_ts, make_timestamptz(last_us) AS last_ts
    FROM (SELECT unnest(from_json(?,
        '[{"device": "VARCHAR", "name": "VARCHAR", "first_us": "BIGINT", "last_us": "BIGINT"}]'), recursive := true))"""
"""The rows of a parameter that `encode_spans()` has returned."""

_IS_UNCORRECTED_SQL = """NOT EXISTS (FROM (SELECT unnest(from_json(?,
        '[{"its_device": "VARCHAR", "its_name": "VARCHAR", "mark_us": "BIGINT"}]'), recursive := true))
    WHERE its_device = device AND its_name = name AND coalesce(epoch_us(received_at) <= mark_us, true))"""

_BYTES_PER_ROW = 250
_BYTES_PER_MINUTE = 1500
"""With these two, the estimate is a little above the measured growth of the process."""
_EXACT_INTEGER_MAX = 2**53
_ATTEMPTS_MIN = 5
"""A single attempt at a long period can take longer than the timeout."""

_Condition = tuple[str, list[object]]
_History = Mapping[str, Sequence[CorrectionRecord]]


@dataclass(frozen=True, slots=True)
class SelectedSeries:
    """The selected rows of one reading of one device. `lowest` and `highest` are None without a finite number.

    If `completes` is set, these are only the rows that have arrived since an equal correction.
    """

    device: str
    name: str
    numbers: int
    texts: int
    minutes: int
    first_ts: datetime
    last_ts: datetime
    lowest: float | None
    highest: float | None
    last_received_at: datetime | None
    completes: LateRows | None = None

    @property
    def label(self) -> str:
        return escape_text(f"{self.name} of {self.device}")


@dataclass(frozen=True, slots=True)
class _Plan:
    """The series to change, and the SQL that selects their rows, with its parameters."""

    selected: list[SelectedSeries]
    condition: _Condition


def plan_correction(
    snapshot: InternalSnapshot, period: DevicePeriod, correction: Correction, *, allows_repeat: bool
) -> list[SelectedSeries]:
    """Return the series that the correction would change. Messages have their times in the snapshot's zone.

    Raise RejectError if the correction would give a wrong result, repeat an earlier one, or need too much memory.
    """
    return _plan(snapshot, period, correction, allows_repeat=allows_repeat).selected


def _plan(snapshot: InternalSnapshot, period: DevicePeriod, correction: Correction, *, allows_repeat: bool) -> _Plan:
    _check_retention(snapshot, period)
    condition = period.build_condition("ts")
    selected = _select_series(snapshot, condition, correction)
    if not selected:
        return _Plan([], condition)

    history = {} if allows_repeat else read_records(snapshot, (series.device for series in selected))
    repeats = _find_repeats(snapshot, period, correction, selected, history)
    completed = {key: late for key, late in repeats.items() if not late.describe_obstacle()}
    # A repeat that has nothing to add is refused below.
    if completed and (len(completed) < len(selected) or any(late.newer for late in completed.values())):
        if correction.new_name is None:
            condition = _exclude_corrected_rows(condition, completed.values())
            selected = _select_series(snapshot, condition, correction)
        selected = [replace(series, completes=completed.get((series.device, series.name))) for series in selected]

    if correction.new_name is not None:
        _check_new_name(snapshot, selected, correction.new_name)
    if correction.changes_values:
        _check_values(selected, correction)
        _check_repeat(snapshot, [series for series in selected if series.completes is None], history, repeats)
    _check_memory(selected)
    return _Plan(selected, condition)


def _find_repeats(
    snapshot: InternalSnapshot,
    period: DevicePeriod,
    correction: Correction,
    selected: Sequence[SelectedSeries],
    history: _History,
) -> dict[SeriesKey, LateRows]:
    """Count the late rows of the series that have had the same correction of the same period."""
    latest = {}
    for series in selected:
        for record in history.get(series.device, ()):
            if record.is_repeated_by(series.name, correction, period.start, period.end):
                latest[series.device, series.name] = record

    counts = count_late_rows(snapshot, [*latest.values()], history)
    return {(late.record.device, late.record.name): late for late in counts}


def _exclude_corrected_rows(condition: _Condition, completed: Iterable[LateRows]) -> _Condition:
    marks = []
    for late in completed:
        record = late.record
        mark_us = None if record.last_received_at is None else datetime_to_us(record.last_received_at)
        marks.append({"its_device": record.device, "its_name": record.name, "mark_us": mark_us})

    where, parameters = condition
    return f"{where} AND {_IS_UNCORRECTED_SQL}", [*parameters, json.dumps(marks)]


def correct_period(
    lake: Commits, period: DevicePeriod, correction: Correction, *, allows_repeat: bool, timezone: str = "UTC"
) -> int | None:
    """Apply the correction, and return the transaction's number, or None if the period has no rows.

    Raises:
        RejectError: See `plan_correction()`. Nothing was changed.
        ConflictError: Other writers kept changing the same files. Nothing was changed.
    """
    deadline_s = time.monotonic() + TIMEOUT_S
    attempts = 0
    while True:
        commit_pending_rows(lake)  # Only rows in data files can be replaced.
        snapshot = lake.snapshot(held=False)
        plan = _plan(snapshot.with_timezone(timezone), period, correction, allows_repeat=allows_repeat)
        if not plan.selected:
            return None

        edits = _build_edits(lake, snapshot, period, correction, plan)
        try:
            result = commit(lake, snapshot, edits, TIMEOUT_S, again=False)
        except ConflictError:
            attempts += 1
            if attempts >= _ATTEMPTS_MIN and time.monotonic() > deadline_s:
                raise
            del edits  # The next attempt needs the memory.
            back_off(attempts)
        else:
            assert result is not None, "the record is always a change"
            return result.number


def encode_spans(selected: Sequence[SelectedSeries]) -> str:
    """Return the parameter of `SPANS_SQL`."""
    spans = [
        {
            "device": series.device,
            "name": series.name,
            "first_us": datetime_to_us(series.first_ts),
            "last_us": datetime_to_us(series.last_ts),
        }
        for series in selected
    ]
    return json.dumps(spans)


def _build_edits(
    lake: Commits, snapshot: InternalSnapshot, period: DevicePeriod, correction: Correction, plan: _Plan
) -> dict[str, TableEdits]:
    where, parameters = plan.condition
    new_values = {READINGS: correction.build_sql("value") if correction.changes_values else "value"}
    if correction.new_name is not None:
        new_values[READINGS_TEXT] = "value"

    edits = {}
    for table, new_value in new_values.items():
        sql = (
            f"SELECT * REPLACE (coalesce(?::VARCHAR, name) AS name, {new_value} AS value) FROM {table} "  # noqa: S608 - numbers and constants
            f"WHERE {where} ORDER BY device, ts"
        )
        rows = snapshot.query(sql, [correction.new_name, *parameters]).arrow()
        if rows.num_rows:
            # The syntax tree, by which files are pruned, can have no subquery.
            bounds = parse_predicate(table, *period.build_condition("ts"), snapshot.stored_columns(table))
            predicate = replace(bounds, sql=where, parameters=tuple(parameters))
            edits[table] = TableEdits([predicate], [lake.check(table, rows)])

    now = read_utc(lake.clock)
    records = [_build_record(series, period, correction, now) for series in plan.selected]
    edits[CORRECTIONS] = TableEdits(appended=[lake.check(CORRECTIONS, encode_records(records, snapshot.transaction))])
    return edits


def _build_record(
    series: SelectedSeries, period: DevicePeriod, correction: Correction, now: datetime
) -> CorrectionRecord:
    row_count = series.numbers if correction.new_name is None else series.numbers + series.texts
    if series.completes is not None:
        row_count += series.completes.older

    return CorrectionRecord(
        corrected_at=now,
        device=series.device,
        name=series.name,
        first_ts=series.first_ts,
        last_ts=series.last_ts,
        correction=correction,
        start=period.start,
        end=period.end,
        row_count=row_count,
        last_received_at=series.last_received_at,
        is_completion=series.completes is not None,
    )


def _select_series(snapshot: InternalSnapshot, condition: _Condition, correction: Correction) -> list[SelectedSeries]:
    where, parameters = condition
    is_changed = "is_number" if correction.new_name is None else "true"
    sql = f"""SELECT device, name, count(*) FILTER (is_number) AS numbers, count(*) FILTER (NOT is_number) AS texts,
            count(DISTINCT epoch_us(ts) // {MINUTE_US}) FILTER (is_number) AS minutes,
            min(ts) AS first_ts, max(ts) AS last_ts, max(received_at) FILTER ({is_changed}) AS last_received_at,
            min(value) FILTER (isfinite(value)) AS lowest, max(value) FILTER (isfinite(value)) AS highest
        FROM (SELECT device, name, ts, received_at, value, true AS is_number FROM {READINGS} WHERE {where}
            UNION ALL SELECT device, name, ts, received_at, NULL, false FROM {READINGS_TEXT} WHERE {where})
        GROUP BY device, name HAVING count(ts) FILTER ({is_changed}) > 0 ORDER BY device, name"""  # noqa: S608 - constants
    return [SelectedSeries(**row) for row in snapshot.query(sql, parameters * 2, timezone="UTC").dicts()]


def _check_retention(snapshot: InternalSnapshot, period: DevicePeriod) -> None:
    """Raise RejectError if the period has numbers whose minutes or hours cannot be computed again."""
    earliest_us = _find_earliest_time_us(snapshot)
    if earliest_us is None:
        return
    earliest = us_to_datetime(earliest_us)
    if period.start is not None and period.start >= earliest:
        return

    expired = replace(period, end=min(earliest, period.end or earliest))
    for table, column, width_us in (
        (STORED_HOURS, "hour", HOUR_US),
        (MINUTES, "minute", MINUTE_US),
        (READINGS, "ts", 1),
    ):
        if table not in snapshot.tables:
            continue
        if period.start is not None:
            expired = replace(expired, start=us_to_datetime(datetime_to_us(period.start) // width_us * width_us))

        where, parameters = expired.build_condition(column)
        sql = f"SELECT device, name FROM {table} WHERE {where} LIMIT 1"  # noqa: S608 - constants
        if rows := snapshot.query(sql, parameters).dicts():
            label = escape_text(f"{rows[0]['name']} of {rows[0]['device']}")
            raise RejectError(
                f"retention has expired a part of this period, so the minutes and hours of {label} cannot be computed "
                f"again; the earliest possible time is --from {format_time_option(earliest, snapshot.timezone)}"
            )


def _find_earliest_time_us(snapshot: InternalSnapshot) -> int | None:
    """Return the time from which minutes and hours follow their readings, or None if all of them do."""
    bounds = []
    if (cutoff_us := read_readings_cutoff(snapshot)) is not None:
        bounds.append(-(-cutoff_us // MINUTE_US) * MINUTE_US)
    if (hours_end_us := find_expired_hours_end(snapshot)) > BEFORE_ALL:
        bounds.append(-(-hours_end_us // HOUR_US) * HOUR_US)
    return max(bounds, default=None)


def _check_new_name(snapshot: InternalSnapshot, selected: Sequence[SelectedSeries], new_name: str) -> None:
    """Raise RejectError if two series would be mixed under the new name."""
    by_device: dict[str, SelectedSeries] = {}
    for series in selected:
        if series.name == new_name:
            raise RejectError(f"--name also selects the new name {quote_value(new_name)}; give only the old one")
        if (other := by_device.setdefault(series.device, series)) is not series:
            raise RejectError(f"{other.label} and {series.label} would get the same name; rename one at a time")

    start = min(series.first_ts for series in selected)
    end = max(series.last_ts for series in selected) + timedelta(microseconds=1)
    candidates = "SELECT device, ts FROM {} WHERE name = ? AND ts >= ? AND ts < ?"
    rows_of_name = f"{candidates.format(READINGS)} UNION ALL {candidates.format(READINGS_TEXT)}"
    first_renames = [series for series in selected if series.completes is None]
    mixed = f"""SELECT device, ts FROM ({rows_of_name})
        JOIN ({SPANS_SQL}) AS spans USING (device) WHERE ts BETWEEN spans.first_ts AND spans.last_ts"""  # noqa: S608 - constants
    parameters = [*[new_name, start, end] * 2, encode_spans(first_renames)]

    # Late rows belong between the renamed ones, but must not double them.
    completions = [series for series in selected if series.completes is not None]
    for name in sorted({series.name for series in completions}):
        mixed += f""" UNION ALL SELECT device, ts FROM (({rows_of_name}) INTERSECT ({rows_of_name}))
            WHERE device IN (SELECT unnest(?::VARCHAR[]))"""  # noqa: S608 - constants
        devices = [series.device for series in completions if series.name == name]
        parameters += [*[new_name, start, end] * 2, *[name, start, end] * 2, devices]

    sql = f"SELECT device, min(ts) AS first_ts, max(ts) AS last_ts FROM ({mixed}) GROUP BY 1 ORDER BY 1 LIMIT 1"  # noqa: S608 - constants
    if rows := snapshot.query(sql, parameters, timezone="UTC").dicts():
        first, last = (format_time_option(rows[0][key], snapshot.timezone) for key in ("first_ts", "last_ts"))
        raise RejectError(
            f"{escape_text(rows[0]['device'])} already has rows of {quote_value(new_name)} from {first} to {last}, "
            "which would be mixed with the renamed ones; choose a period without them, or first delete one of the "
            "two with `edgewater devices delete-readings`"
        )


def _check_values(selected: Sequence[SelectedSeries], correction: Correction) -> None:
    for series in selected:
        for value in (series.lowest, series.highest):
            if value is None:
                continue
            if not math.isfinite(correction.apply(value)):
                raise RejectError(
                    f"the value {value:g} of {series.label} would become infinite; check --scale and --shift"
                )
            if series.texts and abs(value) >= _EXACT_INTEGER_MAX:
                raise RejectError(
                    f"{series.label} has integers as large as {value:.0f}, whose exact digits in {READINGS_TEXT} would "
                    "no longer match; change both tables in a transaction of your own"
                )


def _check_repeat(
    snapshot: InternalSnapshot,
    selected: Sequence[SelectedSeries],
    history: _History,
    repeats: Mapping[SeriesKey, LateRows],
) -> None:
    spans = {device: find_changed_spans(records) for device, records in history.items()}

    for series in selected:
        for span in reversed(spans.get(series.device, [])):
            if span.overlaps(series.device, series.name, series.first_ts, series.last_ts):
                times = span.first_ts, span.last_ts, span.corrected_at.replace(microsecond=0)
                first, last, corrected = (format_time_option(moment, snapshot.timezone) for moment in times)
                remark = _explain_refusal(span, repeats.get((series.device, series.name)))
                raise RejectError(
                    f"the values of {series.label} from {first} to {last} were already "
                    f"{escape_text(span.correction.describe())} at {corrected}{escape_text(remark)}; "
                    "to change all of them once more, add --again"
                )


def _explain_refusal(span: CorrectionRecord, late: LateRows | None) -> str:
    if late is not None:
        if obstacle := late.describe_obstacle():
            return f"; a repeat cannot correct only late rows, because {obstacle}"
        return ", and no row has arrived since"
    if span.row_count is None:
        return ""
    return f" (with {span.format_options()})"


def _check_memory(selected: Sequence[SelectedSeries]) -> None:
    rows = sum(series.numbers + series.texts for series in selected)
    needed_bytes = rows * _BYTES_PER_ROW + sum(series.minutes for series in selected) * _BYTES_PER_MINUTE
    budget_bytes = read_memory_bytes() // 4
    if needed_bytes > budget_bytes:
        raise RejectError(
            f"correcting {rows:,} rows at once needs about {format_size(needed_bytes)} of memory, and may take "
            f"{format_size(budget_bytes)}, a quarter of this machine's; split it into at least "
            f"{math.ceil(needed_bytes / budget_bytes)} shorter periods, or select fewer devices"
        )

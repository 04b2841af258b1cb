"""Find what a correction leaves inconsistent: the results of jobs that do not follow it, and steps in counters."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from edgewater.errors import RejectError
from edgewater.protocol.streams import MINUTES, READINGS, READINGS_TEXT
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from lake.derived.merging import plan_stored_table
from lake.derived.plan import sum_shifts
from lake.devices.corrections import Correction
from lake.devices.period_correction import SPANS_SQL, SelectedSeries, encode_spans
from lake.devices.reading_settings import CounterRestarts, ReadingKind, get_counter_restarts, get_reading_kind
from lake.devices.registry import make_metadata_lookup, read_registry
from lake.snapshots.catalog import CatalogEntry, Kind, find_readers
from lake.snapshots.progress import SLOTS
from lake.tables.schema import BUILTIN_TABLES, HOURS
from lake.transaction_log.regions import BEFORE_ALL

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_SOURCES_OF_READINGS = (READINGS, READINGS_TEXT, MINUTES, HOURS, "readings_all", "device_readings", "latest", "wide")
_NEIGHBOR_DISTANCE_MAX = timedelta(days=31)
_PACE_FACTOR = 3
"""A rise at the edge of the period is a step if it is this many times as fast as any within it."""

_EDGES_SQL = f"""WITH spans AS ({SPANS_SQL}),
    nearby AS (SELECT device, name, ts, value FROM {READINGS}
        WHERE ts BETWEEN ? AND ? AND name IN (SELECT unnest(?::VARCHAR[])) AND isfinite(value) AND unset_clock IS NULL),
    -- The reading before the period may have expired, while its minute is kept.
    outside AS (FROM nearby UNION ALL SELECT device, name, last_ts, last FROM {MINUTES}
        WHERE minute BETWEEN ? AND ? AND name IN (SELECT unnest(?::VARCHAR[])) AND isfinite(last)),
    neighbors AS (SELECT spans.device, spans.name,
            max(ts) FILTER (ts < first_ts) AS before_ts, arg_max(value, ts) FILTER (ts < first_ts) AS before,
            min(ts) FILTER (ts > last_ts) AS after_ts, arg_min(value, ts) FILTER (ts > last_ts) AS after
        FROM spans JOIN outside ON outside.device = spans.device AND outside.name = coalesce(?::VARCHAR, spans.name)
        GROUP BY ALL),
    inside AS (SELECT device, name, ts, value,
            (value - lag(value) OVER series) / (epoch(ts) - epoch(lag(ts) OVER series)) AS rate
        FROM nearby JOIN spans USING (device, name) WHERE ts BETWEEN first_ts AND last_ts
        WINDOW series AS (PARTITION BY device, name ORDER BY ts))
    FROM (SELECT device, name, min(ts) AS first_ts, arg_min(value, ts) AS first,
            max(ts) AS last_ts, arg_max(value, ts) AS last,
            coalesce(max(rate * ?::DOUBLE) FILTER (isfinite(rate)), 0) AS pace
        FROM inside GROUP BY ALL)
    JOIN neighbors USING (device, name) ORDER BY device, name"""  # noqa: S608 - constants


@dataclass(frozen=True, slots=True)
class UnchangedResults:
    """The results in a job's table that stay as they are: those before `end`, or all of them if it is None."""

    table: str
    kind: Kind
    end: datetime | None


@dataclass(frozen=True, slots=True)
class CounterStep:
    """After the correction, a counter would go from `before` to `after`, which is its reading at `ts`."""

    device: str
    name: str
    ts: datetime
    before: float
    after: float


def list_unchanged_results(snapshot: InternalSnapshot, first_ts: datetime) -> list[UnchangedResults]:
    """Return the frozen, final and stateless results that may have been computed from readings since `first_ts`."""
    results = {}
    for entry in find_readers(snapshot.catalog, _SOURCES_OF_READINGS):
        if entry.kind == "view" or entry.name in BUILTIN_TABLES or entry.name not in snapshot.tables:
            continue
        if entry.kind in ("batch", "paused"):
            results[entry.name] = UnchangedResults(entry.name, entry.kind, None)
            continue

        slots = (snapshot.progress.read_progress(entry.progress_name, slot) for slot in range(SLOTS))
        horizon_us = max((progress.horizon for progress in slots if progress), default=BEFORE_ALL)
        if horizon_us > BEFORE_ALL and datetime_to_us(first_ts) < horizon_us + _find_lookahead_us(snapshot, entry):
            results[entry.name] = UnchangedResults(entry.name, entry.kind, us_to_datetime(horizon_us))
    return [results[table] for table in sorted(results)]


def _find_lookahead_us(snapshot: InternalSnapshot, entry: CatalogEntry) -> int:
    """Return how far the input of a result reaches beyond the result's own time, as a day's does beyond its start."""
    if entry.kind == "stored":
        with suppress(RejectError):  # A query without a plan is not refreshed at all, which `status` reports.
            scans = plan_stored_table(snapshot, entry, None).scans
            return max((sum_shifts(scan.reach or ()).high for scan in scans), default=0)
    return 0


def find_counter_steps(
    snapshot: InternalSnapshot, selected: Sequence[SelectedSeries], correction: Correction
) -> list[CounterStep]:
    """Return the falls and leaps that would be at the two edges of the period, for the registry's counters."""
    get_values = make_metadata_lookup(read_registry(snapshot))

    def list_names(name: str) -> list[str]:
        return [name] if correction.new_name is None else [name, correction.new_name]

    def is_counter(series: SelectedSeries) -> bool:
        values = get_values(series.device)
        return any(get_reading_kind(values, "", name) == ReadingKind.COUNTER for name in list_names(series.name))

    counters = [series for series in selected if is_counter(series)]
    if not counters:
        return []

    start = min(series.first_ts for series in counters)
    end = max(series.last_ts for series in counters)
    names = sorted({name for series in counters for name in list_names(series.name)})
    nearby = [start - _NEIGHBOR_DISTANCE_MAX, end + _NEIGHBOR_DISTANCE_MAX, names]
    parameters = [encode_spans(counters), *nearby, *nearby, correction.new_name, float(correction.scale)]

    steps = []
    for edges in snapshot.query(_EDGES_SQL, parameters, timezone="UTC").dicts():
        values = get_values(edges["device"])
        restarts = {get_counter_restarts(values, "", name) for name in list_names(edges["name"])}
        steps += _judge_edges(edges, correction, is_daily=CounterRestarts.DAILY in restarts)
    return steps


def _judge_edges(edges: dict[str, Any], correction: Correction, *, is_daily: bool) -> list[CounterStep]:
    """Return the steps of one row of `_EDGES_SQL`."""
    name = correction.new_name or edges["name"]
    steps = []

    def judge(start: datetime, end: datetime, before: float, after: float, old_rise: float) -> None:
        rise = after - before
        if rise == old_rise and correction.new_name is None:
            return  # The correction leaves this edge as it was.

        if rise < 0:
            is_step = not (is_daily and old_rise < 0)
        elif edges["pace"] > 0:
            is_step = rise > _PACE_FACTOR * edges["pace"] * (end - start).total_seconds()
        else:
            is_step = rise > abs(old_rise)
        if is_step:
            steps.append(CounterStep(edges["device"], name, end, before, after))

    if (before := edges["before"]) is not None:
        judge(edges["before_ts"], edges["first_ts"], before, correction.apply(edges["first"]), edges["first"] - before)
    if (after := edges["after"]) is not None:
        judge(edges["last_ts"], edges["after_ts"], correction.apply(edges["last"]), after, after - edges["last"])
    return steps

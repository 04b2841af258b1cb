"""Evaluate `rises` and `falls`: read the values of all such rules together, and pass them to `change_series.py`.

The service reads each value once, however many rules there are. Nothing is stored: after a start or an edit, it reads
the recent values again. A replay feeds the same code with the values of its period.

Limits: Python code runs once for each value of a watched series, and for each of its rules only during a change.
A read of more than VALUES_MAX values is refused, which is a problem of the rules on that table.
"""

import itertools
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from operator import itemgetter
from typing import Any

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.protocol.names import CHILD_SEPARATOR
from edgewater.protocol.streams import READINGS
from edgewater.status.notices import Notice
from edgewater.text.units import format_duration
from edgewater_server.alarms.definition.config_types import AlarmRule, Change, DeviceDetails
from edgewater_server.alarms.evaluation.incremental_reader import IncrementalReader, stream_query_batches
from edgewater_server.alarms.evaluation.lateness import (
    SendIntervals,
    add_margin_s,
    find_table_delay_s,
    get_send_interval_s,
)
from edgewater_server.alarms.evaluation.occurrence import Occurrence
from edgewater_server.alarms.evaluation.periods import Period, quote_time, round_up_s, to_datetime
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.evaluation.value_sources import get_arrival_column, is_sequenced, is_stream, select_values
from edgewater_server.alarms.thresholds.values import IS_LIVE_SQL
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_literal

from .change_series import ChangeSeries, Finding, compute_retention_s

VALUES_MAX = 20_000_000
_IS_NUMBER_SQL = "r.device IS NOT NULL AND r.ts IS NOT NULL AND NOT isnan(r.value)"
_VALUE_COLUMNS = "r.device, r.name, epoch(r.ts) AS time_s, r.value, epoch(r.received_at) AS received_s, r.epoch, r.seq"
_ORDER_SQL = 'received_s, time_s, r.epoch, r.seq, r."row"'
_FEW_GAPS = 3
"""A device without a send interval needs more gaps than this to show that its values are too far apart."""

_SeriesKey = tuple[str, str]
_ChangeRule = tuple[AlarmRule, Change]


def _group_rules(rules: Iterable[AlarmRule]) -> dict[str, dict[str, list[_ChangeRule]]]:
    """Return the rules with `rises` or `falls` by stream and by reading."""
    groups: dict[str, dict[str, list[_ChangeRule]]] = {}
    for rule in rules:
        if rule.change is not None:
            groups.setdefault(rule.stream, {}).setdefault(rule.reading, []).append((rule, rule.change))
    return groups


class _WatchedSeries:
    """One device's values of one reading, with the rules that watch it."""

    def __init__(self, device: str, rules: list[_ChangeRule], lateness_s: float) -> None:
        self.device = device
        self.rules = rules
        self.lateness_s = lateness_s
        self.received_s = -math.inf
        self.directions = {
            rises: ChangeSeries([change for _, change in rules if change.rises == rises], lateness_s)
            for rises in {change.rises for _, change in rules}
        }
        self._shortest_within_s = min(change.within_s for _, change in rules)
        self._last_s = self._shortest_gap_s = math.inf
        self._gaps = -1

    def add(self, time_s: float, value: float, received_s: float) -> None:
        if time_s != self._last_s:
            self._shortest_gap_s = min(self._shortest_gap_s, abs(time_s - self._last_s))
            self._last_s = time_s
            self._gaps += 1
        self.received_s = received_s
        for series in self.directions.values():
            series.add(time_s, value, received_s)

    def set_lateness(self, lateness_s: float) -> None:
        if lateness_s != self.lateness_s:
            self.lateness_s = lateness_s
            for series in self.directions.values():
                series.set_lateness(lateness_s)

    def is_expired(self, now_s: float) -> bool:
        return all(self.received_s < now_s - series.retention_s for series in self.directions.values())

    def find(self, now_s: float) -> Iterator[tuple[AlarmRule, Finding]]:
        """Yield the rules that hold at `now_s`. Unless the device is late by design, the caller applies `hours`."""
        if not any(series.has_episodes for series in self.directions.values()):
            return
        for rule, change in self.rules:
            finding = self.directions[change.rises].find(change, now_s)
            if finding and not (self.lateness_s and self._is_outside_hours(rule, finding)):
                yield rule, finding

    def _is_outside_hours(self, rule: AlarmRule, finding: Finding) -> bool:
        """Go by when the change happened, since its rows may arrive after the hours have begun or ended."""
        first_s = max(finding.since_s, finding.last_s - self.lateness_s)
        return not any(rule.is_active_at(to_datetime(at_s)) for at_s in (first_s, finding.last_s))

    def list_blind_rules(self) -> Iterator[tuple[AlarmRule, float]]:
        """Yield the rules whose `within` never has two values, each with the shortest time between two."""
        has_enough_gaps = self._gaps > (0 if self.lateness_s else _FEW_GAPS)
        if has_enough_gaps and self._shortest_gap_s >= self._shortest_within_s:
            for rule, change in self.rules:
                if self._shortest_gap_s >= change.within_s:
                    yield rule, self._shortest_gap_s


class _Source:
    """The rules on the readings or on one stream, and what they need to know about its devices."""

    def __init__(self, stream: str, rules: dict[str, list[_ChangeRule]], device_details: DeviceDetails) -> None:
        self.stream = stream
        self.table = stream or READINGS
        self.rules = rules
        self.device_details = device_details
        self.send_intervals: SendIntervals = {}
        self.delay_s = 0.0

    def exists(self, snapshot: InternalSnapshot) -> bool:
        return is_stream(snapshot, self.stream) if self.stream else READINGS in snapshot.tables

    def get_lateness_s(self, device: str) -> float:
        return add_margin_s(self.delay_s + get_send_interval_s(self.send_intervals, device))

    def get_lookback(self, send_interval_s: float) -> timedelta:
        """Return for how long the values of a device with this interval matter."""
        changes = [change for rules in self.rules.values() for _, change in rules]
        return timedelta(seconds=compute_retention_s(changes, add_margin_s(self.delay_s + send_interval_s)))

    def list_rules(self, key: _SeriesKey) -> list[_ChangeRule]:
        device, name = key
        details = self.device_details(device)
        return [(rule, change) for rule, change in self.rules.get(name, ()) if rule.watches(device, details)]

    def watch(self, key: _SeriesKey) -> _WatchedSeries | None:
        rules = self.list_rules(key)
        if not rules:
            return None

        device, _ = key
        return _WatchedSeries(device, rules, self.get_lateness_s(device))


class _LiveSource:
    """Follows the new rows of a source."""

    def __init__(self, source: _Source, timeline: Timeline) -> None:
        self.source = source
        self._timeline = timeline
        self._restart()

    def _restart(self) -> None:
        self.series: dict[_SeriesKey, _WatchedSeries] = {}
        self._unwatched: set[_SeriesKey] = set()
        self._rows = IncrementalReader(self.source.table, {})
        self._era = self._timeline.era
        self._lookback: timedelta | None = None
        """How far back the first read went."""

    def set_source(self, source: _Source) -> None:
        """Switch to other rules or registry values. The values are read again if a series gets other changes."""
        previous, self.source = self.source, source
        if source.rules.keys() != previous.rules.keys() or any(map(source.list_rules, self._unwatched)):
            self._restart()
        for key, series in self.series.items():
            rules = source.list_rules(key)
            if {change for _, change in rules} != {change for _, change in series.rules}:
                self._restart()
                return
            series.rules = rules

    def update(self, snapshot: InternalSnapshot, send_intervals: SendIntervals) -> None:
        """Read the new values, and forget the series that have had none for long."""
        source = self.source
        source.send_intervals = send_intervals
        source.delay_s = find_table_delay_s(snapshot, source.table)
        lookback = source.get_lookback(max(send_intervals.values(), default=0.0))
        if self._era != self._timeline.era or lookback > (self._lookback or lookback):
            self._restart()

        for series in self.series.values():
            series.set_lateness(source.get_lateness_s(series.device))
        if source.exists(snapshot):
            try:
                self._read(snapshot, lookback)
            except BaseException:
                self._restart()  # Some rows are marked as read, and others with lower positions are not.
                raise
        self._lookback = self._lookback or lookback
        self._rows.forget_sessions(snapshot, self._timeline.now - self._lookback)

        now_s = self._timeline.now.timestamp()
        self.series = {key: series for key, series in self.series.items() if not series.is_expired(now_s)}

    def _read(self, snapshot: InternalSnapshot, lookback: timedelta) -> None:
        source = self.source
        has_positions = is_sequenced(snapshot, source.table)
        suffix = f"""AND {_IS_NUMBER_SQL} AND {IS_LIVE_SQL} AND {self._select_recent(lookback, has_positions)}
            ORDER BY r.device, r.name, {_ORDER_SQL}"""
        values = select_values(snapshot, source.stream, source.rules)

        columns = f"{_VALUE_COLUMNS}, count(*) OVER () AS total"
        for batch in self._rows.select_new(snapshot, columns, suffix, values, has_positions=has_positions):
            if len(batch) and (total := batch["total"][0].as_py()) > VALUES_MAX:
                raise RejectError(
                    f"rises and falls would have to read {total:,} values of {source.table} at once, and the limit is "
                    f"{VALUES_MAX:,}; shorten the longest within, or watch the averages that a job writes"
                )
            if has_positions:
                self._rows.mark_read(batch)
            for key, rows in itertools.groupby(_iter_rows(batch, 5), itemgetter(0, 1)):
                if series := self._get_series(key):
                    for _, _, time_s, value, received_s in rows:
                        series.add(time_s, value, received_s)

    def _select_recent(self, lookback: timedelta, has_positions: bool) -> str:
        """Return the end of a WHERE clause for the rows that may matter now."""
        now = self._timeline.now
        recent = f"r.received_at >= {quote_time(now - lookback)}"
        not_future = f"r.received_at < {quote_time(now + timedelta(minutes=1))}"
        if self._lookback is not None:
            return f"{recent} AND {not_future}"

        if senders := ", ".join(map(quote_literal, self.source.send_intervals)):
            # One device that sends once a day must not make the service read a day of all others.
            recent += f""" AND (r.received_at >= {quote_time(now - self.source.get_lookback(0.0))}
                OR split_part(r.device, '{CHILD_SEPARATOR}', 1) IN ({senders}))"""
        if not (has_positions and self._timeline.has_steps):
            return f"{recent} AND {not_future}"
        # A row that arrived in the future, or "after" one with a higher seq, is from before the clock was set back.
        return f"""{recent} AND r.received_at < {quote_time(now + timedelta(seconds=2))}
            QUALIFY r.received_at <= min(r.received_at) OVER (PARTITION BY r.device, r.epoch ORDER BY r.seq DESC)"""

    def _get_series(self, key: _SeriesKey) -> _WatchedSeries | None:
        if key not in self.series and key not in self._unwatched:
            if series := self.source.watch(key):
                self.series[key] = series
            else:
                self._unwatched.add(key)
        return self.series.get(key)


class ChangeEvaluator:
    """Finds the devices for which `rises` and `falls` hold now. Call `set_rules()` first.

    `notices` has a warning for each rule whose `within` is too short for the values of some device.
    """

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._sources: dict[str, _LiveSource] = {}
        self._notices: dict[str, list[Notice]] = {}

    @property
    def notices(self) -> list[Notice]:
        return [notice for stream in self._sources for notice in self._notices.get(stream, ())]

    def set_rules(self, rules: Iterable[AlarmRule], device_details: DeviceDetails) -> None:
        """Switch to these rules and registry values."""
        previous, self._sources = self._sources, {}
        for stream, stream_rules in _group_rules(rules).items():
            source = _Source(stream, stream_rules, device_details)
            if stream in previous:
                previous[stream].set_source(source)
            self._sources[stream] = previous.get(stream) or _LiveSource(source, self._timeline)

    def evaluate(self, snapshot: InternalSnapshot, stream: str, send_intervals: SendIntervals) -> list[Occurrence]:
        """Return an occurrence for each rule on `stream` and each device for which it holds now.

        Raise RejectError if the values cannot be read.
        """
        live = self._sources[stream]
        live.update(snapshot, send_intervals)

        now = self._timeline.now
        occurrences = []
        notices: dict[str, Notice] = {}
        for series in live.series.values():
            for rule, finding in series.find(now.timestamp()):
                if series.lateness_s or rule.is_active_at(now):
                    occurrences.append(_build_occurrence(rule, series, finding, now))
            for rule, gap_s in series.list_blind_rules():
                if rule.name not in notices:
                    notices[rule.name] = _describe_blind_rule(rule, series.device, gap_s)
        self._notices[stream] = [*notices.values()]
        return occurrences


def _build_occurrence(rule: AlarmRule, series: _WatchedSeries, finding: Finding, now: datetime) -> Occurrence:
    now_s = now.timestamp()
    since = min(now, to_datetime(finding.since_s)) if series.lateness_s else now
    is_over = finding.until_s <= now_s
    measured_at = to_datetime(min(finding.measured_s, finding.until_s)) if is_over else None
    return Occurrence(rule, series.device, rule.reading, since, value=finding.value, measured_at=measured_at)


def _describe_blind_rule(rule: AlarmRule, device: str, gap_s: float) -> Notice:
    text = (
        f"alarm rule {rule.name} ({rule.condition}) cannot fire for device {device}, whose values come at an interval "
        f"of {format_duration(gap_s)} or more; raise within, or measure more often"
    )
    return Notice(level="warning", kind="alarm rule", name=rule.name, text=text)


def replay_changes(
    snapshot: InternalSnapshot,
    rules: Iterable[AlarmRule],
    device_details: DeviceDetails,
    send_intervals: SendIntervals,
    since: datetime,
) -> Iterator[list[Period]]:
    """Yield the periods in which the service would have found a rule to hold for a device, for each such pair.

    Imported rows count as if each had arrived on time, apart from the live ones.
    """
    for stream, stream_rules in _group_rules(rules).items():
        source = _Source(stream, stream_rules, device_details)
        source.send_intervals = send_intervals
        source.delay_s = find_table_delay_s(snapshot, source.table)
        if not source.exists(snapshot):
            continue

        values = _read_period(snapshot, source, since)
        for (device, name, is_live), rows in itertools.groupby(values, itemgetter(0, 1, 2)):
            if series := source.watch((device, name)):
                series.set_lateness(series.lateness_s if is_live else 0.0)
                yield from _replay_series(series, rows, source.delay_s if is_live else 0.0).values()


def _read_period(snapshot: InternalSnapshot, source: _Source, since: datetime) -> Iterator[tuple[Any, ...]]:
    """Yield the values of the series whose range is wide enough for some rule."""
    start = since - source.get_lookback(max(source.send_intervals.values(), default=0.0))
    smallest = min(change.amount for rules in source.rules.values() for _, change in rules)
    sql = f"""SELECT r.device, r.name, {IS_LIVE_SQL} AS is_live, epoch(r.ts) AS time_s, r.value,
            epoch(if(is_live, r.received_at, r.ts)) AS received_s
        FROM ({select_values(snapshot, source.stream, source.rules)}) r
        WHERE {_IS_NUMBER_SQL} AND r.received_at >= ? AND (is_live OR r.received_at >= ?)
        WINDOW series AS (PARTITION BY r.device, r.name)
        QUALIFY max(r.value) OVER series - min(r.value) OVER series > {smallest!r}
        ORDER BY r.device, r.name, is_live, {_ORDER_SQL}"""  # noqa: S608 - quoted
    relation = snapshot.relation(source.table, [(get_arrival_column(snapshot, source.table), ">=", start)])
    for batch in stream_query_batches([relation], sql, [start, since]):
        yield from _iter_rows(batch, 6)


def _replay_series(series: _WatchedSeries, rows: Iterable[tuple[Any, ...]], delay_s: float) -> dict[str, list[Period]]:
    """Return the periods of each rule. `delay_s` is the time that a row takes from its arrival to the table."""
    periods = defaultdict[str, list[Period]](list)
    every_s = min(rule.every_s for rule, _ in series.rules)
    is_late = bool(series.lateness_s)

    def look(start_s: float, end_s: float) -> None:
        """Note what holds from `start_s` on, if no value arrives until `end_s`."""
        for rule, finding in series.find(start_s):
            until_s = min(end_s, round_up_s(finding.until_s + series.lateness_s, every_s))
            since_s = min(start_s, finding.since_s) if is_late else start_s
            rule_periods = periods[rule.name]
            if rule_periods and rule_periods[-1].end_s >= start_s:
                rule_periods[-1].end_s = until_s
            else:
                rule_periods.append(Period(rule, series.device, since_s, start_s, until_s, finding.value, is_late))

    evaluated_s = -math.inf
    for _, _, _, time_s, value, received_s in rows:
        next_s = round_up_s(received_s + delay_s, every_s)
        if next_s > evaluated_s:
            look(evaluated_s, next_s)
            evaluated_s = next_s
        series.add(time_s, value, received_s)
    look(evaluated_s, math.inf)
    return periods


def _iter_rows(batch: pa.RecordBatch, columns: int) -> Iterator[tuple[Any, ...]]:
    return zip(*(column.to_pylist() for column in batch.columns[:columns]), strict=True)

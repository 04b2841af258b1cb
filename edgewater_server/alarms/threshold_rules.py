"""Evaluate all threshold rules whenever the readings, the rules or the time change their answer.

Readings: one query returns the minimum, maximum and earliest time of the new values in each series (one reading of one
device). Most series cannot change any alarm and are skipped. The values of the others are passed to
`threshold_series.py`. After a late value, the series is evaluated again from before that value. A few new rows
that clearly change no alarm need no query.

Rules: a rule that is new or changed for a series is replayed over its latest values, to find out whether it holds now.

Time: a series whose state can change without a value has a deadline.

Guarantees: the caller stores the evaluator's state in the same transaction as the alarms.

Limits: Python code runs once per series with new rows, and once per value only for series beyond a threshold, or
for up to _QUIET_ROWS_MAX uncommitted rows.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any, NamedTuple

import msgspec
import pyarrow.compute as pc

from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.streams import IMPORTED
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from lake.devices.selector import Selector
from lake.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_literal
from stream_jobs.jobs.state_store import StateEntries

from .config_types import AlarmRule, DeviceDetails, RuleKind
from .incremental_reader import IncrementalReader
from .occurrence import Occurrence
from .threshold_edits import Edit, EditDetector
from .threshold_series import Moment, SeriesRules, SeriesState, ThresholdRun
from .threshold_values import EVENT_TIME_SQL, SeriesKey, SeriesSummary, ValueReader
from .timeline import Timeline

__all__ = ["SeriesEvaluation", "ThresholdEvaluator"]

_SUMMARY_COLUMNS = f"""r.device, r.name, epoch_us(min({EVENT_TIME_SQL})) AS first, min(r.value) AS low,
    max(r.value) AS high, r.epoch, max(r.seq) AS seq, max(r.received_at) AS received"""
_QUIET_COLUMNS = ("device", "name", "value", "received_at", "epoch", "seq", "function")
_QUIET_ROWS_MAX = 500
"""For more rows, a query costs less than checking each."""
_PARTITION_LAG_MAX = timedelta(days=1)
"""How much later one partition of the message log may reach the lake than another."""
_FIRST_RUN_LOOKBACK = timedelta(hours=1)
"""On its first start, the service also evaluates readings that are up to this old."""
_VALUE_AGE_MAX = timedelta(days=1)
"""A new or changed rule applies to a series' last value if that is at most this old."""
_HELD_VALUE_AGE_MAX = timedelta(days=30)
_REPLAY_PERIOD = timedelta(hours=1)
"""How much of a series is replayed after an edit, in addition to the rule's own delays."""
_MICROSECOND = timedelta.resolution


class SeriesEvaluation(NamedTuple):
    """The result of evaluating `rules` on a series. Times are ordered times.

    `occurrences` has the open alarms, and those that lasted at least until a rule's time in `starts`, or else `start`.
    Alarms that had ended by a rule's time in `settled` must stay as they are.
    """

    device: str
    reading: str
    rules: list[AlarmRule]
    start: datetime
    starts: Mapping[str, datetime]
    settled: Mapping[str, datetime]
    occurrences: list[Occurrence]
    is_edit: bool = False


class _Progress(msgspec.Struct):
    evaluated_at: datetime
    """The ordered time of the last evaluation."""
    present: Moment | None = None
    """The latest time up to which all received rows are known to be in the lake."""


class ThresholdEvaluator:
    """Evaluates threshold rules. Call `set_rules()` before `evaluate()`.

    It resumes from the `stored` state. For a backtest, it starts with the rows received from `backtest_since` on, and
    includes imported ones.
    """

    def __init__(
        self, stored: Mapping[tuple[str, str], StateEntries], timeline: Timeline, backtest_since: datetime | None = None
    ) -> None:
        self._timeline = timeline
        self._rows = IncrementalReader("readings", stored["judge", "seq"])
        self._values = ValueReader(timeline, with_history=backtest_since is not None)
        self._edits = EditDetector(stored)
        self._edit: Edit | None = None
        self._start: datetime = backtest_since or timeline.now - _FIRST_RUN_LOOKBACK
        series = [
            msgspec.msgpack.decode(value, type=prepare_type(SeriesState))
            for value in stored["limits", "series"].values()
        ]
        if stored_start := stored["limits", "start"].get("start"):
            self._start = msgspec.msgpack.decode(stored_start)
        else:
            series = [*_load_legacy_series(stored["judge", "key"])]
        self._is_first = not (backtest_since or stored_start or stored["judge", "seq"])
        self._series = {(item.device, item.reading): item for item in series}
        self._changed = set[SeriesKey]() if stored_start else {*self._series}
        progress = stored["limits", "progress"].get("progress")
        self._progress = (
            msgspec.msgpack.decode(progress, type=prepare_type(_Progress)) if progress else _Progress(self._start)
        )
        self._deadlines: dict[SeriesKey, datetime] = {}

    @property
    def last_seqs(self) -> Mapping[tuple[str | None, int], int]:
        """The last seq that has been read of each device and epoch."""
        return self._rows.last_seqs

    @property
    def is_changed(self) -> bool:
        """Whether there is unsaved state that could not be rebuilt from the readings after a crash."""
        return self._edits.is_changed

    def set_rules(self, alarms: Iterable[AlarmRule], device_details: DeviceDetails, registered: Iterable[str]) -> None:
        """Switch to these rules and registry values, and drop the state of rules that no longer apply."""
        self._device_details = device_details
        self._rules_by_reading = defaultdict[str, dict[Selector, list[AlarmRule]]](dict)
        rules = [alarm for alarm in alarms if alarm.kind == RuleKind.THRESHOLD]
        for rule in rules:
            self._rules_by_reading[rule.reading].setdefault(rule.watches, []).append(rule)
        self._range_by_reading = {
            name: SeriesRules.from_rules([rule for group in by_filter.values() for rule in group])
            for name, by_filter in self._rules_by_reading.items()
        }
        self._rules_by_series: dict[SeriesKey, SeriesRules] = {}
        self._needs_query = True  # Rows that the former rules ignored may count now.
        self._edit = self._edits.compare(rules, device_details, registered)
        if self._is_first and (holding := {rule.name: rule for rule in rules if rule.holds}):
            self._edit = Edit(holding, holding, None, {})  # Their values may be older than the first rows to be read.
        self._is_first = False
        for key, series in self._series.items():
            if series.is_active:
                for name in series.runs.keys() - {rule.name for rule in self._get_rules(key).alarms}:
                    del series.runs[name]
                    self._changed.add(key)
        self._deadlines = {
            key: us_to_datetime(0)
            for key, series in self._series.items()
            if series.is_active and self._get_rules(key).timed
        }

    def _get_rules(self, key: SeriesKey) -> SeriesRules:
        if key not in self._rules_by_series:
            details = self._device_details(key[0])
            matching = [
                alarms for watches, alarms in self._rules_by_reading[key[1]].items() if watches(key[0], details)
            ]
            self._rules_by_series[key] = SeriesRules.from_rules(
                [alarm.with_device_thresholds(details) for alarms in matching for alarm in alarms]
            )
        return self._rules_by_series[key]

    def evaluate(self, snapshot: InternalSnapshot, committed_until: datetime | None) -> Iterator[SeriesEvaluation]:
        """Yield a result for each series whose alarms may have changed.

        `snapshot` contains every row received before `committed_until`, which is None if that time is unknown.
        """
        era = self._timeline.era
        first_times = self._find_affected_series(snapshot)
        if self._edit is not None:
            yield from self._apply_edit(snapshot, self._edit, first_times)
            self._edit = None
        self._progress.evaluated_at = self._timeline.ordered
        due = []
        if committed_until is not None:
            present = self._progress.present = Moment(committed_until + era.back, era)
            due = [key for key, at in self._deadlines.items() if at <= present.at and key not in first_times]
        evaluations = {key: self._begin_evaluation(key, first_times.get(key)) for key in (*first_times, *due)}
        starts = {key: evaluations[key].start for key in first_times}
        for key, values in self._values.read(snapshot, {key: at - era.back for key, at in starts.items()}):
            series = self._series[key]
            rules = self._get_rules(key)
            start = starts[key]
            for time_us, value, received_us, value_era in values:
                if (series.is_active or not rules.low <= value <= rules.high) and (
                    at := us_to_datetime(time_us)
                ) >= start:
                    evaluations[key].occurrences.extend(
                        series.evaluate(rules, at, value, us_to_datetime(received_us), value_era)
                    )
        for key, evaluation in evaluations.items():
            evaluation.occurrences.extend(self._project(key))
            yield evaluation

    def _begin_evaluation(self, key: SeriesKey, first: datetime | None) -> SeriesEvaluation:
        """Prepare the series for new values from `first` on, if there are any. Return an evaluation without results."""
        series = self._series.get(key) or self._series.setdefault(key, SeriesState(*key))
        start = first and series.rewind(first)
        if start is None or series.is_active:
            start = series.spans[-1][1] + _MICROSECOND
        # A projection may have ended a run at a time before the last value, even at the time of its first value.
        starts = {name: run.over or run.since + _MICROSECOND for name, run in series.runs.items()}
        return SeriesEvaluation(*key, self._get_rules(key).alarms, start, starts, series.settled, [])

    def _project(self, key: SeriesKey) -> list[Occurrence]:
        self._changed.add(key)
        occurrences, deadline = self._series[key].project(self._get_rules(key), self._progress.present)
        if deadline is None:
            self._deadlines.pop(key, None)
        else:
            self._deadlines[key] = deadline
        return occurrences

    def _find_affected_series(self, snapshot: InternalSnapshot) -> dict[SeriesKey, datetime]:
        """Return the series whose new values may change an alarm, with the earliest new time of each."""
        first_times: dict[SeriesKey, datetime] = {}
        timeline = self._timeline
        if self._start > timeline.now:  # The clock was set back.
            self._start = timeline.now - _FIRST_RUN_LOOKBACK
        if not self._range_by_reading or self._skip_quiet_rows(snapshot):
            return first_times
        self._needs_query &= not self._rows.has_changed(snapshot)
        tail = f"""AND r.name IN ({", ".join(map(quote_literal, self._range_by_reading))})
            AND r.device IS NOT NULL AND {self._values.condition}
            AND r.received_at >= {quote_literal(self._start.isoformat())}::TIMESTAMPTZ GROUP BY ALL"""
        for batch in self._rows.select_new(snapshot, _SUMMARY_COLUMNS, tail):
            self._rows.mark_read(batch)
            self._advance_start(pc.max(batch["received"]).as_py())
            columns = (column.to_pylist() for column in batch.columns[:5])
            for index, (device, name, first_us, low, high) in enumerate(zip(*columns, strict=True)):
                key = device, name
                series = self._series.get(key)
                is_beyond = self._is_beyond(key, low, high)
                if not is_beyond and series is None:
                    continue
                first = us_to_datetime(first_us)
                if timeline.has_steps:
                    # The rows may be from both sides of a step. Starting too early does no harm.
                    first += min(timeline.find_era(at).back for at in (first, batch["received"][index].as_py()))
                if is_beyond or (series and (series.is_active or series.is_late(first))):
                    first_times[key] = min(first, first_times.get(key, first))
        return first_times

    def _advance_start(self, received: datetime) -> None:
        self._start = max(self._start, min(received, self._timeline.now) - _PARTITION_LAG_MAX)

    def _is_beyond(self, key: SeriesKey, low: float, high: float) -> bool:
        rules = self._range_by_reading[key[1]]
        if low < rules.low or high > rules.high:
            rules = self._get_rules(key)
        return low < rules.low or high > rules.high

    def _skip_quiet_rows(self, snapshot: InternalSnapshot) -> bool:
        """Mark the new rows as read and return True, if they are few, uncommitted and cannot change an alarm."""
        appended = None if self._needs_query else self._rows.find_appended(snapshot)
        if appended is None or appended.num_rows > _QUIET_ROWS_MAX:
            return False
        # A device's time may be beyond the years that Python has.
        values = appended.select(_QUIET_COLUMNS).append_column("ts_us", appended["ts"].cast("int64"))
        rows = [row for row in values.to_pylist() if row["name"] in self._range_by_reading]
        if not all(map(self._is_quiet, rows)):
            return False
        self._rows.skip_appended(snapshot, [((row["device"], row["epoch"]), row["seq"]) for row in rows])
        if rows:
            self._advance_start(max(row["received_at"] for row in rows))
        return True

    def _is_quiet(self, row: dict[str, Any]) -> bool:
        """Return True if the query would count `row`, and find that it affects no series. Any doubt gives False."""
        is_imported = row.pop("function") == IMPORTED
        if is_imported or None in row.values() or math.isnan(row["value"]) or row["received_at"] < self._start:
            return False
        key = row["device"], row["name"]
        if self._is_beyond(key, row["value"], row["value"]):
            return False
        if (series := self._series.get(key)) is None:
            return True
        earliest_us = min(row["ts_us"], datetime_to_us(row["received_at"]))
        return not (series.is_active or self._timeline.has_steps or series.is_late(us_to_datetime(max(earliest_us, 0))))

    def _apply_edit(
        self, snapshot: InternalSnapshot, edit: Edit, first_times: dict[SeriesKey, datetime]
    ) -> Iterator[SeriesEvaluation]:
        """Replay the changed rules over the values from before the edit. Later ones are noted in `first_times`."""
        readings = {rule.reading for rule in edit.rules.values()}
        period = _HELD_VALUE_AGE_MAX if any(rule.holds for rule in edit.rules.values()) else _VALUE_AGE_MAX
        summaries = self._values.summarize(snapshot, readings, edit.devices, period)
        changed: dict[SeriesKey, list[AlarmRule]] = {}
        replays: dict[SeriesKey, SeriesRules] = {}
        starts: dict[SeriesKey, datetime] = {}
        for key in dict.fromkeys([*summaries, *(key for key in self._series if key[1] in readings)]):
            alarms = [rule for rule in self._get_rules(key).alarms if edit.affects(rule, key[0])]
            if alarms and (plan := self._plan_replay(key, alarms, summaries.get(key))):
                replays[key], starts[key] = plan
            if alarms and (key in starts or key in self._series):
                changed[key] = alarms
        replayed = {key: SeriesState(*key) for key in changed}
        last_times: dict[SeriesKey, datetime] = {}
        for key, values in self._values.read(snapshot, starts):
            series = replayed[key]
            rules = replays[key]
            for time_us, value, received_us, era in values:
                at = us_to_datetime(time_us)
                received = us_to_datetime(received_us)
                if received > self._progress.evaluated_at:
                    first_times[key] = min(at, first_times.get(key, at))
                    continue
                last_times[key] = at
                if series.is_active or not rules.low <= value <= rules.high:
                    series.evaluate(rules, at, value, received, era)
        for key, alarms in changed.items():
            yield self._finish_replay(key, alarms, replayed[key], last_times.get(key))

    def _plan_replay(
        self, key: SeriesKey, alarms: list[AlarmRule], summary: SeriesSummary | None
    ) -> tuple[SeriesRules, datetime] | None:
        """Return the rules to replay on a series and the wall time to start at, or None if none of them can hold."""
        series = self._series.get(key)
        now = self._timeline.now
        starts = []
        if series is not None and series.is_active:
            starts.append(series.spans[-1][0] - self._timeline.era.back)
        elif summary is not None and self._timeline.get_age_s(summary.received) > _VALUE_AGE_MAX.total_seconds():
            alarms = [rule for rule in alarms if rule.holds]
        rules = SeriesRules.from_rules(alarms)
        if summary is not None and (summary.low < rules.low or summary.high > rules.high):
            delay = timedelta(seconds=max(rule.hold_s + rule.ends_after_s for rule in alarms))
            starts += [summary.recent, min(summary.last, now) - delay - _REPLAY_PERIOD]
        return (rules, self._timeline.find_earliest(min(starts))) if starts else None

    def _finish_replay(
        self, key: SeriesKey, alarms: list[AlarmRule], replayed: SeriesState, last: datetime | None
    ) -> SeriesEvaluation:
        series = self._series.setdefault(key, SeriesState(*key))
        series.replace_runs(alarms, replayed)
        names = {rule.name for rule in alarms}
        occurrences = [occurrence for occurrence in self._project(key) if occurrence.alarm.name in names]
        times = [last, series.projected_until, *(end for _, end in series.spans)]
        settled = max(filter(None, times), default=us_to_datetime(0))
        watching = {rule.name for rule in self._get_rules(key).alarms}
        series.settled = {name: at for name, at in series.settled.items() if name in watching}
        series.settled |= dict.fromkeys(names, settled)
        opened = [occurrence for occurrence in occurrences if occurrence.until is None]
        return SeriesEvaluation(*key, alarms, settled, {}, series.settled, opened, is_edit=True)

    def take_changes(self) -> dict[str, StateEntries]:
        """Return the state that has changed since the last call, by step name."""
        changed, self._changed = self._changed, set()
        encode = msgspec.msgpack.encode
        entries = {f"series {msgspec.json.encode(key).decode()}": encode(self._series[key]) for key in changed}
        entries |= {"start": encode(self._start), "progress": encode(self._progress)}
        return {"judge": self._rows.pop_changes(), "limits": entries, "edits": self._edits.take_changes()}


def _load_legacy_series(entries: StateEntries) -> Iterator[SeriesState]:
    """Convert the state of older versions (commit 2a3e8d6), which stored it as the state of a job's step."""
    for name, value in entries.items():
        position, state = msgspec.msgpack.decode(value)
        if runs := msgspec.convert(state["runs"], prepare_type(dict[str, ThresholdRun])):
            device, reading = msgspec.json.decode(name.removeprefix("key "))
            yield SeriesState(device, reading, runs, [(min(run.since for run in runs.values()), position[0])])

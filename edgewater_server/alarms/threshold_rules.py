"""Evaluate all threshold rules in one pass over the new readings.

One query returns the minimum, maximum and earliest time of the new values in each series (one reading of one device).
Most series cannot change any alarm and are skipped. The values of the others are read and passed to
`threshold_series.py`. After a late value, the series is evaluated again from before that value.

Guarantees: the caller stores the evaluator's state in the same transaction as the alarms.

Limits: Python code runs once per series with new rows, and once per value only for series beyond a threshold.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from lake.query.engine import Relation
from lake.snapshot import Snapshot
from lake.tables.sql_quoting import literal
from lake.transaction_log.records import Column
from stream_jobs.stateful.incremental_reader import NewRows, as_time, batches, dicts_of
from stream_jobs.stateful.state_store import Entries

from .config_types import Alarm, Chosen, Known
from .occurrence import Current
from .threshold_series import Run, Series

__all__ = ["Judged", "Limits"]

_AHEAD = timedelta(minutes=1)
_TIME = """CASE WHEN r.unset_clock IS NULL AND r.ts BETWEEN '1970-01-02' AND r.received_at + INTERVAL 1 MINUTE
    THEN r.ts ELSE r.received_at END"""
"""The time at which a row is evaluated: its timestamp, or its arrival time if the device's clock is clearly wrong."""
_NEW = f"""r.device, r.name, epoch_us(min({_TIME})) AS first, min(r.value) AS low, max(r.value) AS high,
    r.epoch, max(r.seq) AS seq, max(r.received_at) AS received"""
_VALUES = f"""SELECT r.device, r.name, {_TIME} AS time, r.value, r.received_at FROM readings r JOIN wanted w USING (device, name)
    WHERE r.received_at >= ? AND time >= w.start AND NOT isnan(r.value) ORDER BY time, r.epoch, r.seq, r."row" """  # noqa: S608, E501 - constants
_WANTED = (Column("device", "string"), Column("name", "string"), Column("start", "timestamp"))
_BEHIND = timedelta(days=1)
"""How much later one partition of the message log may reach the lake than another."""

_Key = tuple[str, str]


class Judged(NamedTuple):
    """The result of evaluating `rules` on a series. `found` has the open alarms and all that started since `start`."""

    device: str
    reading: str
    rules: list[Alarm]
    start: datetime | None
    found: list[Current]


class _Band(NamedTuple):
    """A set of rules, and the range of values in which none of them is triggered."""

    alarms: list[Alarm]
    low: float
    high: float

    @classmethod
    def of(cls, alarms: list[Alarm]) -> _Band:
        if any(rule.registered for rule in alarms):
            return cls(alarms, math.inf, -math.inf)
        low = max((rule.below for rule in alarms if rule.below is not None), default=-math.inf)
        return cls(alarms, low, min((rule.above for rule in alarms if rule.above is not None), default=math.inf))


class Limits:
    """Evaluates threshold rules. Call `set_rules()` before any other method.

    It resumes from the `stored` state. Without one, it starts with the rows received from `start` on.
    """

    def __init__(self, stored: Mapping[tuple[str, str], Entries], start: datetime) -> None:
        self._rows = NewRows("readings", stored["judge", "seq"])
        self._start: datetime = start
        series = [msgspec.msgpack.decode(value, type=Series) for value in stored["limits", "series"].values()]
        if stored_start := stored["limits", "start"].get("start"):
            self._start = msgspec.msgpack.decode(stored_start)
        else:
            series = [*_of_a_step(stored["judge", "key"])]
        self._series = {(item.device, item.reading): item for item in series}
        self._changed = set[_Key]() if stored_start else {*self._series}
        self._landed: datetime | None = None

    def use(self, alarms: Iterable[Alarm], device_details: Known) -> None:
        """Switch to these rules and registry values, and drop the state of rules that no longer apply."""
        self._known = device_details
        self._chosen = defaultdict[str, dict[Chosen, list[Alarm]]](dict)
        threshold_rules = [alarm for alarm in alarms if alarm.kind == "limit"]
        for alarm in threshold_rules:
            self._chosen[alarm.reading].setdefault(alarm.watches, []).append(alarm)
        self._any = {
            name: _Band.of([rule for group in by_filter.values() for rule in group])
            for name, by_filter in self._chosen.items()
        }
        self._holding = {alarm.reading for alarm in threshold_rules if alarm.holds}
        self._bands: dict[_Key, _Band] = {}
        for key, series in self._series.items():
            for name in series.runs.keys() - {alarm.name for alarm in self._band(key).alarms} if series.runs else ():
                del series.runs[name]
                self._changed.add(key)

    def _band(self, key: _Key) -> _Band:
        if key not in self._bands:
            details = self._known(key[0])
            matching = [alarms for watches, alarms in self._chosen[key[1]].items() if watches(key[0], details)]
            self._bands[key] = _Band.of([alarm.for_device(details) for alarms in matching for alarm in alarms])
        return self._bands[key]

    def look(self, snapshot: Snapshot, committed_until: datetime | None) -> Iterator[Judged]:
        """Evaluate the new readings, and yield a result for each series whose alarms may have changed.

        `snapshot` contains every row received before `committed_until`, which is None if that time is unknown.
        """
        starts = {
            key: self._series.setdefault(key, Series(*key)).back_to(at) for key, at in self._touched(snapshot).items()
        }
        ended = self._judge(snapshot, starts) if starts else {}
        self._landed = committed_until or self._landed
        for key, series in self._series.items() if self._holding else ():
            if series.runs and self._landed and series.held_until(self._band(key).alarms, self._landed):
                ended.setdefault(key, [])
        self._changed.update(ended)
        for key, closed in ended.items():
            alarms = self._band(key).alarms
            yield Judged(*key, alarms, starts.get(key), [*closed, *self._series[key].lasting(alarms)])

    def _touched(self, snapshot: Snapshot) -> dict[_Key, datetime]:
        """Return the series whose new values may change an alarm, with the earliest new time of each."""
        first_times: dict[_Key, datetime] = {}
        if not self._any:
            return first_times
        tail = f"""AND r.name IN ({", ".join(map(literal, self._any))}) AND r.device IS NOT NULL AND NOT isnan(r.value)
            AND r.received_at >= {literal(self._start.isoformat())}::TIMESTAMPTZ GROUP BY ALL"""
        for batch in self._rows.select(snapshot, _NEW, tail):
            self._rows.passed(batch)
            self._start = max(self._start, pc.max(batch["received"]).as_py() - _BEHIND)
            for device, name, first_us, low, high in zip(
                *(column.to_pylist() for column in batch.columns[:5]), strict=True
            ):
                key = device, name
                normal = self._any[name]
                if low < normal.low or high > normal.high:
                    normal = self._band(key)
                series = self._series.get(key)
                if (
                    low < normal.low
                    or high > normal.high
                    or (series and (series.runs or series.is_late(as_time(first_us))))
                ):
                    first_times[key] = min(as_time(first_us), first_times.get(key, as_time(first_us)))
        return first_times

    def _judge(self, snapshot: Snapshot, starts: Mapping[_Key, datetime]) -> dict[_Key, list[Current]]:
        """Feed each series its values from its start time on. Return the alarms that these values end, by series."""
        start_rows = pa.Table.from_pylist(
            [{"device": key[0], "name": key[1], "start": at} for key, at in starts.items()]
        )
        oldest = min(starts.values()) - _AHEAD
        readings = snapshot.relation("readings", [("received_at", ">=", oldest)])
        relations = [readings, Relation("wanted", _WANTED, None, rows=start_rows)]
        ended: dict[_Key, list[Current]] = {key: [] for key in starts}
        for batch in batches(relations, _VALUES, [oldest]):
            for row in dicts_of(batch):
                key = row["device"], row["name"]
                series = self._series[key]
                normal = self._band(key)
                if series.runs or not normal.low <= row["value"] <= normal.high:
                    ended[key] += series.judge(normal.alarms, row["time"], row["value"])
                    series.received = row["received_at"]
        return ended

    def changes(self) -> dict[str, Entries]:
        """Return the state that has changed since the last call, by step name."""
        changed, self._changed = self._changed, set()
        encode = msgspec.msgpack.encode
        series_entries = {f"series {msgspec.json.encode(key).decode()}": encode(self._series[key]) for key in changed}
        return {"judge": self._rows.changes(), "limits": {**series_entries, "start": encode(self._start)}}


def _of_a_step(entries: Entries) -> Iterator[Series]:
    """Convert the state of older versions (commit 2a3e8d6), which stored it as the state of a job's step."""
    for name, value in entries.items():
        position, state = msgspec.msgpack.decode(value)
        if runs := msgspec.convert(state["runs"], dict[str, Run]):
            device, reading = msgspec.json.decode(name.removeprefix("key "))
            yield Series(device, reading, runs, [(min(run.since for run in runs.values()), position[0])])

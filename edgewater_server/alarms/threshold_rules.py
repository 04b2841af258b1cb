"""Readings beyond a limit, for all such alarms in one pass over the new rows.

A query says of each device's reading how low, high and early its new values are. Most can change nothing. Of the
others the values are read and judged (`runs.py`), after a late one again from before it.

**Delivery**: what is remembered is stored by the caller, with the alarms. **Bounds**: Python runs for each series with
new rows, and for the values of those that are beyond a limit.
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
"""The time by which a row is judged: ours, where the device's clock is plainly wrong."""
_NEW = f"""r.device, r.name, epoch_us(min({_TIME})) AS first, min(r.value) AS low, max(r.value) AS high,
    r.epoch, max(r.seq) AS seq, max(r.received_at) AS received"""
_VALUES = f"""SELECT r.device, r.name, {_TIME} AS time, r.value, r.received_at FROM readings r JOIN wanted w USING (device, name)
    WHERE r.received_at >= ? AND time >= w.start AND NOT isnan(r.value) ORDER BY time, r.epoch, r.seq, r."row" """  # noqa: S608, E501 - constants
_WANTED = (Column("device", "string"), Column("name", "string"), Column("start", "timestamp"))
_BEHIND = timedelta(days=1)
"""By so much one partition of the log may land later than another."""

_Key = tuple[str, str]


class Judged(NamedTuple):
    """The alarms of a series by `rules`: those that last, and all that began from `start` on."""

    device: str
    reading: str
    rules: list[Alarm]
    start: datetime | None
    found: list[Current]


class _Band(NamedTuple):
    """Alarms, and the values between which none of them begins."""

    alarms: list[Alarm]
    low: float
    high: float

    @classmethod
    def of(cls, alarms: list[Alarm]) -> _Band:
        if any(one.registered for one in alarms):
            return cls(alarms, math.inf, -math.inf)
        low = max((one.below for one in alarms if one.below is not None), default=-math.inf)
        return cls(alarms, low, min((one.above for one in alarms if one.above is not None), default=math.inf))


class Limits:
    """Goes on from `stored`, or begins with the rows received from `start` on. `use` it first."""

    def __init__(self, stored: Mapping[tuple[str, str], Entries], start: datetime) -> None:
        self._rows = NewRows("readings", stored["judge", "seq"])
        self._start: datetime = start
        series = [msgspec.msgpack.decode(value, type=Series) for value in stored["limits", "series"].values()]
        if kept := stored["limits", "start"].get("start"):
            self._start = msgspec.msgpack.decode(kept)
        else:
            series = [*_of_a_step(stored["judge", "key"])]
        self._series = {(one.device, one.reading): one for one in series}
        self._changed = set[_Key]() if kept else {*self._series}
        self._landed: datetime | None = None

    def use(self, alarms: Iterable[Alarm], known: Known) -> None:
        """These alarms and this register from now on."""
        self._known = known
        self._chosen = defaultdict[str, dict[Chosen, list[Alarm]]](dict)
        limits = [alarm for alarm in alarms if alarm.kind == "limit"]
        for alarm in limits:
            self._chosen[alarm.reading].setdefault(alarm.watches, []).append(alarm)
        self._any = {name: _Band.of([a for same in by.values() for a in same]) for name, by in self._chosen.items()}
        self._holding = {alarm.reading for alarm in limits if alarm.holds}
        self._bands: dict[_Key, _Band] = {}
        for key, series in self._series.items():
            for name in series.runs.keys() - {alarm.name for alarm in self._band(key).alarms} if series.runs else ():
                del series.runs[name]
                self._changed.add(key)

    def _band(self, key: _Key) -> _Band:
        if key not in self._bands:
            known = self._known(key[0])
            chosen = [alarms for watches, alarms in self._chosen[key[1]].items() if watches(key[0], known)]
            self._bands[key] = _Band.of([alarm.for_device(known) for alarms in chosen for alarm in alarms])
        return self._bands[key]

    def look(self, snapshot: Snapshot, landed: datetime | None) -> Iterator[Judged]:
        """The series that have changed. `landed`: the snapshot has all that was received until then, if known."""
        starts = {
            key: self._series.setdefault(key, Series(*key)).back_to(at) for key, at in self._touched(snapshot).items()
        }
        ended = self._judge(snapshot, starts) if starts else {}
        self._landed = landed or self._landed
        for key, series in self._series.items() if self._holding else ():
            if series.runs and self._landed and series.held_until(self._band(key).alarms, self._landed):
                ended.setdefault(key, [])
        self._changed.update(ended)
        for key, over in ended.items():
            alarms = self._band(key).alarms
            yield Judged(*key, alarms, starts.get(key), [*over, *self._series[key].lasting(alarms)])

    def _touched(self, snapshot: Snapshot) -> dict[_Key, datetime]:
        """The series whose new values may change something, with the time of the first."""
        found: dict[_Key, datetime] = {}
        if not self._any:
            return found
        rest = f"""AND r.name IN ({", ".join(map(literal, self._any))}) AND r.device IS NOT NULL AND NOT isnan(r.value)
            AND r.received_at >= {literal(self._start.isoformat())}::TIMESTAMPTZ GROUP BY ALL"""
        for batch in self._rows.select(snapshot, _NEW, rest):
            self._rows.passed(batch)
            self._start = max(self._start, pc.max(batch["received"]).as_py() - _BEHIND)
            for device, name, first_us, low, high in zip(*(one.to_pylist() for one in batch.columns[:5]), strict=True):
                key, band = (device, name), self._any[name]
                if low < band.low or high > band.high:
                    band = self._band(key)
                series = self._series.get(key)
                if (
                    low < band.low
                    or high > band.high
                    or (series and (series.runs or series.is_late(as_time(first_us))))
                ):
                    found[key] = min(as_time(first_us), found.get(key, as_time(first_us)))
        return found

    def _judge(self, snapshot: Snapshot, starts: Mapping[_Key, datetime]) -> dict[_Key, list[Current]]:
        """Give each series its values from its start on; the alarms that they end."""
        wanted = pa.Table.from_pylist([{"device": key[0], "name": key[1], "start": at} for key, at in starts.items()])
        oldest = min(starts.values()) - _AHEAD
        readings = snapshot.relation("readings", [("received_at", ">=", oldest)])
        relations = [readings, Relation("wanted", _WANTED, None, rows=wanted)]
        ended: dict[_Key, list[Current]] = {key: [] for key in starts}
        for batch in batches(relations, _VALUES, [oldest]):
            for row in dicts_of(batch):
                key = row["device"], row["name"]
                series, band = self._series[key], self._band(key)
                if series.runs or not band.low <= row["value"] <= band.high:
                    ended[key] += series.judge(band.alarms, row["time"], row["value"])
                    series.received = row["received_at"]
        return ended

    def changes(self) -> dict[str, Entries]:
        """What is to be stored since this was asked, by step."""
        changed, self._changed = self._changed, set()
        encode = msgspec.msgpack.encode
        own = {f"series {msgspec.json.encode(key).decode()}": encode(self._series[key]) for key in changed}
        return {"judge": self._rows.changes(), "limits": {**own, "start": encode(self._start)}}


def _of_a_step(entries: Entries) -> Iterator[Series]:
    """Runs as commit 2a3e8d6 stores them: as the memory of a job's step."""
    for name, value in entries.items():
        place, state = msgspec.msgpack.decode(value)
        if runs := msgspec.convert(state["runs"], dict[str, Run]):
            device, reading = msgspec.json.decode(name.removeprefix("key "))
            yield Series(device, reading, runs, [(min(run.since for run in runs.values()), place[0])])

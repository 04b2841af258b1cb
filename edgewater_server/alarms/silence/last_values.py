"""Follow when each device last delivered a value of the readings that `silent` rules watch.

A null or NaN is not a value. A text is one only until the device has sent a number under that name. Imported rows do
not count. A device has a reading from its first row on, even if that is null. A null cell of a stream does not show
that, because devices with different columns may share the stream.

Guarantees: reading a row twice changes nothing. The state is stored as a checkpoint, and what came after that is read
again after a restart.

Limits: a read is one query for each stream, over the files that are new, however many rules there are. A reading that
is watched for the first time is looked up in the last _HISTORY_PERIOD, or in about _HISTORY_ROWS_MAX rows.
"""

import itertools
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from datetime import datetime, timedelta
from typing import NamedTuple

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.protocol.time_units import us_to_datetime
from edgewater_server.alarms.evaluation.incremental_reader import stream_query_batches
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.evaluation.value_sources import get_arrival_column, is_sequenced, is_stream, select_values
from edgewater_server.alarms.thresholds.values import IS_LIVE_SQL
from lake.query.engine import Relation
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.jobs.state_store import TOMBSTONE, StateEntries

_HISTORY_PERIOD = timedelta(days=30)
_HISTORY_ROWS_MAX = 50_000_000
_ARRIVAL_LAG_MAX = timedelta(hours=1)
"""How long after its `received_at` a row may reach the log."""
_CLOCK_AHEAD_MAX = timedelta(minutes=1)
_CHECKPOINT_INTERVAL = timedelta(minutes=10)
ARRIVALS_KEPT = 9
_NO_READINGS_SQL = "SELECT * REPLACE (NULL::DOUBLE AS value) FROM readings_text WHERE false"
"""Stands for `readings` in a lake that has only texts so far."""
_NULL, _TEXT, _NUMBER = range(3)


class Source(NamedTuple):
    """A reading, or with `stream` a column."""

    stream: str
    reading: str


class LastValue(msgspec.Struct):
    """When a device's last value arrived, or else its first null. Instances are stored."""

    steady_s: float
    wall_s: float
    is_numeric: bool = False
    arrivals_s: list[int] = []
    """The last seconds of steady time in which a value arrived."""
    position: tuple[int, int] | None = None
    """The epoch and seq of the last value."""


class _Arrival(NamedTuple):
    source: Source
    device: str
    kind: int
    received: datetime
    position: tuple[int, int] | None


def list_tables(snapshot: InternalSnapshot, stream: str) -> list[str]:
    """Return the existing tables that hold the values of `stream`, or the readings if that is empty."""
    return [table for table in ([stream] if stream else [READINGS, READINGS_TEXT]) if is_stream(snapshot, table)]


def select_arrivals(snapshot: InternalSnapshot, stream: str, names: Collection[str]) -> str:
    """Return a SELECT of the rows that count, with the columns of `select_values()`, `is_number` and `is_text`."""
    values = select_values(snapshot, stream, names, with_text=READINGS_TEXT in snapshot.tables)
    has_cell = "(value IS NOT NULL OR text IS NOT NULL)" if stream else "true"
    return f"""SELECT *, coalesce(NOT isnan(value), false) AS is_number, text IS NOT NULL AS is_text FROM ({values}) r
        WHERE device IS NOT NULL AND {IS_LIVE_SQL} AND {has_cell}"""  # noqa: S608 - quoted


class LastValues:
    """The last value of each device, in `by_source`. Call `set_sources()` before `read()`."""

    def __init__(self, stored: Mapping[tuple[str, str], StateEntries], timeline: Timeline) -> None:
        self._timeline = timeline
        self.by_source = defaultdict[Source, dict[str, LastValue]](dict)
        for name, value in stored["last values", "series"].items():
            source, device = msgspec.json.decode(name.removeprefix("series "), type=prepare_type(tuple[Source, str]))
            self.by_source[source][device] = msgspec.msgpack.decode(value, type=prepare_type(LastValue))

        self._read_until: dict[Source, datetime] = {}
        """The wall time up to which the received rows of each source have been read."""
        if progress := stored["last values", "progress"].get("progress"):
            self._read_until = dict(msgspec.msgpack.decode(progress, type=prepare_type(list[tuple[Source, datetime]])))

        self._sources: set[Source] = set()
        self._read_files: dict[str, set[str]] = {}
        self._read_uncommitted: tuple[str, ...] = ()
        self._changed: set[tuple[Source, str]] = set()
        self._stored_sources = set(self._read_until)
        self._stored_at = timeline.steady
        self._stored_era = timeline.era

    def set_sources(self, sources: Collection[Source]) -> None:
        """Follow these sources, and forget all others."""
        self._sources = set(sources)
        for source in (self.by_source.keys() | self._read_until.keys()) - self._sources:
            self._changed.update((source, device) for device in self.by_source.pop(source, ()))
            self._read_until.pop(source, None)

    def forget(self, source: Source, device: str) -> None:
        del self.by_source[source][device]
        self._changed.add((source, device))

    def read(self, snapshot: InternalSnapshot, committed_until: datetime) -> None:
        """Read the new rows. `snapshot` has all that were received before `committed_until`."""
        by_stream = defaultdict[str, list[Source]](list)
        for source in self._sources:
            by_stream[source.stream].append(source)

        for sources in by_stream.values():
            for arrival in self._select_new(snapshot, sources):
                self._add(arrival)
        self._read_until = dict.fromkeys(self._sources, committed_until)
        self._read_uncommitted = snapshot.uncommitted_file_names

    def _select_new(self, snapshot: InternalSnapshot, sources: list[Source]) -> Iterator[_Arrival]:
        """Yield the last arrivals of each kind in the new files, numbers first. `sources` belong to one stream."""
        stream = sources[0].stream
        tables = list_tables(snapshot, stream)
        if not tables:
            return

        now = self._timeline.now
        is_first_read = any(source not in self._read_until for source in sources)
        if is_first_read or not is_sequenced(snapshot, tables[0]):
            since = max(_find_history_start(snapshot, table, now) for table in tables)
        else:
            since = min(now, *(self._read_until[source] for source in sources)) - _ARRIVAL_LAG_MAX
        relations = [self._take_new_files(snapshot, name, since, again=is_first_read) for name in tables]
        has_new_files = any(relation.files for relation in relations)
        if not (is_first_read or has_new_files or snapshot.uncommitted_file_names != self._read_uncommitted):
            return

        if tables == [READINGS_TEXT] and not stream:
            relations.append(Relation(READINGS, (), None, select=_NO_READINGS_SQL))

        # A job may date a row in the future, which would hide every silence until then.
        is_plausible = "(seq IS NOT NULL OR received_at <= $2)"
        sql = f"""SELECT name, device, kind, epoch, list_reverse(max([seq, received_us], {ARRIVALS_KEPT})) AS arrivals
            FROM (SELECT name, device, epoch, coalesce(max(seq), -1) AS seq, epoch_us(max(received_at)) AS received_us,
                    CASE WHEN is_number THEN {_NUMBER} WHEN is_text THEN {_TEXT} ELSE {_NULL} END AS kind
                FROM ({select_arrivals(snapshot, stream, [source.reading for source in sources])})
                WHERE received_at >= $1 AND {is_plausible}
                GROUP BY name, device, epoch, kind, epoch_ms(received_at) // 1000)
            GROUP BY ALL ORDER BY kind DESC, max(received_us)"""  # noqa: S608 - constants
        for batch in stream_query_batches(relations, sql, [since, now + _CLOCK_AHEAD_MAX]):
            for name, device, kind, epoch, arrivals in zip(*batch.to_pydict().values(), strict=True):
                source = Source(stream, name)
                for seq, received_us in arrivals:
                    position = None if epoch is None or seq < 0 else (epoch, seq)
                    yield _Arrival(source, device, kind, us_to_datetime(received_us), position)

    def _take_new_files(self, snapshot: InternalSnapshot, table: str, since: datetime, *, again: bool) -> Relation:
        """Return the uncommitted rows and the unread files that may have rows from `since` on."""
        recent = snapshot.relation(table, [(get_arrival_column(snapshot, table), ">=", since)]).files or ()
        read_files = set() if again else self._read_files.get(table, set())
        self._read_files[table] = set(recent)
        return snapshot.relation_with_files(table, [file for file in recent if file not in read_files])

    def _add(self, arrival: _Arrival) -> None:
        source, device, kind, received, position = arrival
        last = self.by_source[source].get(device)
        if last is not None:
            is_value = kind == _NUMBER or (kind == _TEXT and not last.is_numeric)
            if not is_value or (_is_read(position, last.position) and (kind == _TEXT or last.is_numeric)):
                return

        wall_s = received.timestamp()
        era = self._timeline.find_era(received, position and ((device, position[0]), position[1]))
        steady_s = wall_s + era.steady_offset.total_seconds()
        if last is None:
            last = self.by_source[source][device] = LastValue(steady_s, wall_s)
        self._changed.add((source, device))
        last.is_numeric |= kind == _NUMBER
        if kind == _NULL or steady_s < last.steady_s:
            return  # Neither a null nor an older value ends a silence.

        last.steady_s, last.wall_s, last.position = steady_s, wall_s, position
        if int(steady_s) not in last.arrivals_s:
            last.arrivals_s = [*last.arrivals_s, int(steady_s)][-ARRIVALS_KEPT:]

    @property
    def is_changed(self) -> bool:
        """Whether a checkpoint cannot wait. After a step of the clock, the rows would not give the same state again."""
        has_stepped = bool(self._sources) and self._stored_era != self._timeline.era
        return has_stepped or self._stored_sources != self._read_until.keys()

    def take_changes(self) -> dict[str, StateEntries]:
        """Return the state to store, by step name. It is empty between checkpoints, since most series change."""
        is_due = bool(self._changed) and self._timeline.steady - self._stored_at >= _CHECKPOINT_INTERVAL
        if not (is_due or self.is_changed):
            return {}

        entries = {"progress": msgspec.msgpack.encode([*self._read_until.items()])}
        for source, device in self._changed:
            last = self.by_source.get(source, {}).get(device)
            name = f"series {msgspec.json.encode((source, device)).decode()}"
            entries[name] = TOMBSTONE if last is None else msgspec.msgpack.encode(last)

        self._changed = set()
        self._stored_sources = set(self._read_until)
        self._stored_at = self._timeline.steady
        self._stored_era = self._timeline.era
        return {"last values": entries}


def _is_read(position: tuple[int, int] | None, last: tuple[int, int] | None) -> bool:
    return position is not None and last is not None and position[0] == last[0] and position[1] <= last[1]


def _find_history_start(snapshot: InternalSnapshot, table: str, now: datetime) -> datetime:
    """Return the time from which a table is read in full. No alarm is raised meanwhile, so the rows are limited."""
    start = now - _HISTORY_PERIOD
    newest = f"max.{get_arrival_column(snapshot, table)}"
    files = snapshot.file_list(table)
    if newest not in files.column_names:
        return start

    files = files.select([newest, "num_records"]).drop_null().sort_by([(newest, "descending")])
    totals = itertools.accumulate(files["num_records"].to_pylist())
    arrivals: list[datetime] = files[newest].to_pylist()
    for received, total in zip(arrivals, totals, strict=True):
        if total > _HISTORY_ROWS_MAX:
            return max(start, min(received, now - _ARRIVAL_LAG_MAX))
    return start

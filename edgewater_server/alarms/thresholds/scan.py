"""Summarize the new values of one table for each series, so that threshold rules can skip most series.

Limits: a job's table without `epoch` and `seq` has no positions. Its rows of the last day are reported again when they
move to another file and after a restart, which repeats an evaluation but does not change its result.
"""

import math
from collections.abc import Callable, Collection, Iterator
from datetime import datetime, timedelta
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.protocol.streams import IMPORTED
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from edgewater_server.alarms.evaluation.incremental_reader import IncrementalReader
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.evaluation.value_sources import is_sequenced, is_stream, list_value_columns
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_literal

from .values import EVENT_TIME_SQL, SeriesKey, ValueReader

PARTITION_LAG_MAX = timedelta(days=1)
"""How much later one partition of the message log may reach the lake than another."""
FIRST_RUN_LOOKBACK = timedelta(hours=1)
"""On its first start, the service also evaluates readings that are up to this old."""
_SUMMARY_COLUMNS = f"""r.device, r.name, epoch_us(min({EVENT_TIME_SQL})) AS first, r.epoch, max(r.seq) AS seq,
    max(r.received_at) AS received"""
_ORIGIN_COLUMNS = ("device", "received_at", "epoch", "seq", "function")
_PASS_DURATION_MAX = timedelta(minutes=1)
"""A snapshot may have rows that arrived this long after the service read the clock."""
_QUIET_ROWS_MAX = 500
"""For more rows, a query costs less than checking each."""


class NewValues(NamedTuple):
    """The range of new values in a series, and an ordered time that none of them precedes."""

    key: SeriesKey
    low: float
    high: float
    has_watched_text: bool
    first: datetime


class TableScan:
    """Follows the readings, or the columns of `stream`, through `rows`. Rows received before `start` are ignored."""

    def __init__(
        self, rows: IncrementalReader, stream: str, start: datetime, values: ValueReader, timeline: Timeline
    ) -> None:
        self.rows = rows
        self.start = start
        self._stream = stream
        self._values = values
        self._timeline = timeline
        self.set_names(())

    def set_names(self, names: Collection[str]) -> None:
        """Switch to these readings or columns."""
        self._names = names
        self._needs_query = True  # Rows that the former rules ignored may count now.

    def read_new(self, snapshot: InternalSnapshot, matters: Callable[[NewValues], bool]) -> Iterator[NewValues]:
        """Yield the new values that `matters` accepts. A series may occur more than once."""
        if self.start > self._timeline.now:
            self._move_start_back(snapshot)
        if not self._names or (self._stream and not is_stream(snapshot, self._stream)):
            return

        has_positions = not self._stream or is_sequenced(snapshot, self._stream)
        if has_positions and self._skip_quiet_rows(snapshot, matters):
            return
        self._needs_query &= not self.rows.has_changed(snapshot)

        source = self._values.select(snapshot, self._stream, [self.rows.table], self._names)
        columns = f"{_SUMMARY_COLUMNS}, {self._values.format_range_columns()}"
        tail = f"AND r.received_at >= {quote_literal(self.start.isoformat())}::TIMESTAMPTZ GROUP BY ALL"
        for batch in self.rows.select_new(snapshot, columns, tail, source, has_positions=has_positions):
            if has_positions:
                self.rows.mark_read(batch)
            self._advance_start(pc.max(batch["received"]).as_py())
            yield from filter(matters, self._list_summaries(batch))

    def _move_start_back(self, snapshot: InternalSnapshot) -> None:
        """Follow a clock that was set back. The rows of forgotten sessions that now lie ahead must not count as new."""
        now = self._timeline.now
        if self.rows.last_seqs:
            self.rows.recall_sessions(snapshot, now + _PASS_DURATION_MAX, self.start)
        self.start = now - FIRST_RUN_LOOKBACK

    def _list_summaries(self, batch: pa.RecordBatch) -> Iterator[NewValues]:
        timeline = self._timeline
        columns = (batch[name].to_pylist() for name in ("device", "name", "first", "low", "high", "has_watched_text"))
        for index, (device, name, first_us, low, high, has_watched_text) in enumerate(zip(*columns, strict=True)):
            first = us_to_datetime(first_us)
            if timeline.has_steps:
                # The rows may be from both sides of a step. Starting too early does no harm.
                first += min(timeline.find_era(at).back for at in (first, batch["received"][index].as_py()))
            yield NewValues(SeriesKey(device, name, self._stream), low, high, has_watched_text, first)

    def _advance_start(self, received: datetime) -> None:
        self.start = max(self.start, min(received, self._timeline.now) - PARTITION_LAG_MAX)

    def _skip_quiet_rows(self, snapshot: InternalSnapshot, matters: Callable[[NewValues], bool]) -> bool:
        """Mark the new rows as read and return True, if they are few, uncommitted and cannot change an alarm."""
        appended = None if self._needs_query else self.rows.find_appended(snapshot)
        if appended is None or appended.num_rows > _QUIET_ROWS_MAX:
            return False
        if not {*_ORIGIN_COLUMNS, "ts"} <= {*appended.column_names}:  # A job has left some out.
            return False
        if self._stream and self._values.state_names[self._stream]:  # Only the query reads the texts of a column.
            return False

        rows = self._list_watched_values(snapshot, appended)
        if not all(self._is_quiet(row, matters) for row in rows):
            return False
        self.rows.skip_appended(snapshot, [((row["device"], row["epoch"]), row["seq"]) for row in rows])
        if rows:
            self._advance_start(max(row["received_at"] for row in rows))
        return True

    def _list_watched_values(self, snapshot: InternalSnapshot, appended: pa.Table) -> list[dict[str, Any]]:
        """Return a row with `name` and `value` for each watched reading, or for each number in a watched column."""
        # A device's time may be beyond the years that Python has.
        origins = appended.select(_ORIGIN_COLUMNS).append_column("ts_us", appended["ts"].cast("int64"))
        if not self._stream:
            readings = origins.append_column("name", appended["name"]).append_column("value", appended["value"])
            return [row for row in readings.to_pylist() if row["name"] in self._names]

        rows = []
        for name in self._names:
            number_columns, _ = list_value_columns(snapshot, self._stream, name)
            for column in number_columns:
                cells = origins.append_column("value", appended[column].cast("float64", safe=False))
                rows += [{**row, "name": name} for row in cells.to_pylist() if row["value"] is not None]
        return rows

    def _is_quiet(self, row: dict[str, Any], matters: Callable[[NewValues], bool]) -> bool:
        """Return True if the query would count `row`, and find that it affects no series. Any doubt gives False."""
        is_imported = row.pop("function") == IMPORTED
        value = row["value"]
        is_nan = isinstance(value, float) and math.isnan(value)
        if is_imported or None in row.values() or is_nan or row["received_at"] < self.start:
            return False

        earliest_us = min(row["ts_us"], datetime_to_us(row["received_at"]))
        if self._timeline.has_steps:
            earliest_us = 0  # Only the query finds the ordered time.
        key = SeriesKey(row["device"], row["name"], self._stream)
        first = us_to_datetime(max(earliest_us, 0))
        low, high = (math.inf, -math.inf) if isinstance(value, str) else (value, value)
        return not matters(NewValues(key, low, high, self._values.is_watched_text(row["name"], value), first))

"""Keeps the table of a query with `stored=True`: the windows that new rows fall into are computed anew, and replaced.

**Delivery**: which windows are due is stored with the rows that said so, and with each result. A window older than
the stream's retention keeps the results that it has. **Bounds**: a look for new rows every INTERVAL_S, less often
where it would take more than 1 / _PACE of the time; windows with about SPAN_ROWS new rows in a transaction.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping
from datetime import datetime, timedelta

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from edgewater.system.clock import Clock
from lake.commits import Commits
from lake.snapshot import Snapshot
from lake.tables.sql_quoting import quote_identifier
from lake.tables.staging import Removal
from lake.user_transactions.predicates import parse_predicate
from lake.user_transactions.row_deletion import plan_deletion
from stream_jobs.jobs.windows import StoredQuery

from .incremental_reader import IncrementalReader, datetime_from_us, iter_row_dicts
from .state_store import StateEntries

__all__ = ["StoredWindows"]

_log = logging.getLogger("edgewater.worker")

INTERVAL_S = 60.0
SPAN_ROWS = 5_000_000
_PACE = 5
_GAP = timedelta(hours=25)
"""Windows further apart are computed apart, without those between them."""
_DUE = "due windows"

_Span = tuple[datetime, datetime]
"""Start of the first window, and of the last."""


class _Kept(msgspec.Struct):
    """The query for which windows are due, and its windows."""

    text: str = ""
    windows: str = ""
    due: list[_Span] = []


class StoredWindows:
    """Of one query, which has `stored` entries before. Rows of its stream are deleted when `retention_s` old."""

    def __init__(
        self,
        query: StoredQuery,
        stored: Mapping[tuple[str, str], StateEntries],
        clock: Clock,
        retention_s: float | None,
    ) -> None:
        self.query = query
        self.name = f"table {query.table}"
        self._clock = clock
        self._retention_s = retention_s
        kept = stored[self.name, "due"].get(_DUE)
        self._kept = msgspec.msgpack.decode(kept, type=_Kept) if kept else _Kept()
        self._due = self._kept.due if self._kept.text == query.text else []
        # To a query that has changed, all rows are new.
        self._rows = IncrementalReader(query.stream, stored[self.name, "seq"] if self._kept.text == query.text else {})
        self._look_at_s = self._took_s = 0.0
        self.failed: dict[_Span, str] = {}
        """Why; tried again with the next new rows."""
        self.replaces: _Span | None = None
        """The windows whose results go for those that `results` gave last."""

    def results(self, lake: Commits, snapshot: Snapshot) -> pa.Table | None:
        """Of the next windows that are due. RejectError: the stream cannot be read, or the table is another's."""
        windows = f"{self.query.window('ts')} AS {self.query.column}"
        if self.query.table in snapshot.tables and windows.lower().split() != self._kept.windows.lower().split():
            raise RejectError(f"it has rows of {self._kept.windows or 'something else'}; give the table another name")
        began_s = self._clock.monotonic_s()
        if not self._due and began_s >= self._look_at_s + max(0.0, _PACE * self._took_s - INTERVAL_S):
            self._due = sorted({*self._touched(snapshot), *self.failed})
            self._kept.text, self._kept.windows = self.query.text, windows
            self._look_at_s, self._took_s = began_s + (INTERVAL_S if self._due else 0.0), 0.0
        if not self._due:
            return None
        span = self._due.pop()
        try:
            rows = self._computed(lake, snapshot, *span)
        except RejectError as error:
            self.failed[span] = f"table {self.query.table} waits with the windows from {span[0]} to {span[1]}: {error}"
            return None
        finally:
            self._took_s += self._clock.monotonic_s() - began_s
        self.failed.pop(span, None)
        return rows

    def _touched(self, snapshot: Snapshot) -> list[_Span]:
        window = self.query.window("r.ts")
        columns = f"r.device, r.epoch, max(r.seq) AS seq, {window} AS start, count(*) AS rows"
        sets = f"AND r.unset_clock IS NULL GROUP BY GROUPING SETS ((r.device, r.epoch), ({window}))"
        counts = Counter[datetime]()
        for batch in [*self._rows.select_new(snapshot, columns, sets)]:
            self._rows.mark_read(batch.filter(pc.is_valid(batch["epoch"])))
            counts.update({row["start"]: row["rows"] for row in iter_row_dicts(batch) if row["start"] is not None})
        spans, rows = list[_Span](), 0
        for start in sorted(counts):
            if spans and start - spans[-1][1] <= _GAP and rows < SPAN_ROWS:
                spans[-1], rows = (spans[-1][0], start), rows + counts[start]
            else:
                spans.append((start, start))
                rows = counts[start]
        return spans

    def _computed(self, lake: Commits, snapshot: Snapshot, first: datetime, last: datetime) -> pa.Table:
        table, column = self.query.table, self.query.column
        rows = lake.check(table, snapshot.query(self.query.results(first, last)).arrow())
        whole = (
            first
            if self._retention_s is None
            else datetime_from_us(self._clock.time_us() - round(self._retention_s * 1e6))
        )
        if first < whole and table in snapshot.tables:
            sql = f"SELECT DISTINCT {quote_identifier(column)} FROM {quote_identifier(table)} WHERE {self._between}"  # noqa: S608
            there = snapshot.query(sql, [first, min(last, whole - timedelta.resolution)]).arrow()[column]
            if len(there):
                _log.warning(
                    "table %s: %d windows stay as they are, since retention takes their rows", table, len(there)
                )
                rows = rows.filter(pc.invert(pc.is_in(rows[column], there)))
        self.replaces = max(first, whole), last
        return rows

    @property
    def _between(self) -> str:
        return f"{quote_identifier(self.query.column)} BETWEEN ? AND ?"

    def removals(self, snapshot: Snapshot) -> dict[str, Removal]:
        """What `replaces` says."""
        table = self.query.table
        if self.replaces is None or table not in snapshot.tables:
            return {}
        gone = plan_deletion(
            snapshot, table, [parse_predicate(table, self._between, [*self.replaces], snapshot.columns(table))]
        )
        return {} if gone is None else {table: gone.removal}

    def changes(self) -> StateEntries:
        """What is to be stored with the results."""
        if self._kept.text == self.query.text:
            self._kept.due = sorted({*self._due, *self.failed})
        return {**self._rows.pop_changes(), _DUE: msgspec.msgpack.encode(self._kept)}

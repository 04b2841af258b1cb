"""Read the rows that have been added to a stream's table since the last read.

New rows are recognized by the last seq read of each (device, epoch), which only grows. Rows that compaction moves to
other files therefore do not count as new. Uncommitted rows (`lake.uncommitted`) are included.

Limits: the reader keeps the uncommitted rows of its last read, and one number for each session (device, epoch).
A device that sleeps starts a session at each wake, so the caller must call `forget_sessions()`. At most twice as many
sessions as are needed then remain, plus SPARE_SESSIONS.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

import msgspec
import pyarrow as pa

from edgewater.limits import TIME_US_MAX
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from lake.query.engine import Relation, stream_query
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column
from lake.uncommitted.uncommitted_rows import find_appended_rows
from stream_jobs.jobs.row_dicts import iter_row_dicts
from stream_jobs.jobs.state_store import StateEntries

from .value_sources import get_arrival_column, is_sequenced, is_stream

__all__ = ["SPARE_SESSIONS", "IncrementalReader", "iter_row_dicts", "stream_query_batches", "us_to_datetime"]

SPARE_SESSIONS = 100
"""Forgetting fewer sessions is not worth a query."""
_BATCH_ROWS = 20_000
_POSITION_COLUMNS = (Column("device", "string"), Column("epoch", "long"), Column("seq", "long"))

_Session = tuple[str | None, int]


class IncrementalReader:
    """Tracks one reader's position in `table`. `entries` is the position that `pop_changes()` returned earlier."""

    def __init__(self, table: str, entries: StateEntries, kept_count: int = 0) -> None:
        self.table = table
        self.kept_count = kept_count
        """The number of sessions that remained when some were last forgotten."""
        self._last_seqs: dict[_Session, int] = {
            msgspec.json.decode(name.removeprefix("seq "), type=prepare_type(_Session)): msgspec.msgpack.decode(value)
            for name, value in entries.items()
        }
        self._changed_sessions: set[_Session] = set()
        self._read_files: set[str] = set()
        self._uncommitted_names: tuple[str, ...] = ()
        self._uncommitted_rows: pa.Table | None = None

    @property
    def last_seqs(self) -> Mapping[_Session, int]:
        """The last seq that has been read of each device and epoch."""
        return self._last_seqs

    def has_changed(self, snapshot: InternalSnapshot) -> bool:
        """Return True if the table may have new rows."""
        if self.table not in snapshot.tables:
            return False
        if not self._read_files.issuperset(snapshot.files(self.table)):
            return True
        if snapshot.list_uncommitted_files(self.table) == self._uncommitted_names:
            return False
        return snapshot.uncommitted_rows(self.table) is not None

    def select_new(
        self, snapshot: InternalSnapshot, columns: str, suffix: str, source: str = "", *, has_positions: bool = True
    ) -> Iterator[pa.RecordBatch]:
        """Select `columns` from the new rows, whose alias is `r`. `suffix` is SQL that follows the WHERE condition.

        `source` is a SELECT on the table, whose rows are used in place of the table's. The caller must pass each batch
        to `mark_read()`. In a table without positions, all rows of a new file count as new, and none are marked.
        """
        if self.table not in snapshot.tables:
            return

        files = snapshot.files(self.table)
        if self.has_changed(snapshot):
            new_files = [file for file in files if file not in self._read_files]
            relation = snapshot.relation_with_files(self.table, new_files)
            if has_positions:
                yield from self._select(relation, columns, f"(m.seq IS NULL OR r.seq > m.seq) {suffix}", source)
            else:
                if (appended := self.find_appended(snapshot)) is not None:
                    relation = replace(relation, rows=appended)
                sql = f"SELECT {columns} FROM {self._format_source(source)} r WHERE true {suffix}"  # noqa: S608 - the caller's
                yield from stream_query_batches([relation], sql)

        self._read_files = {*files}
        self._note_uncommitted(snapshot)

    def find_appended(self, snapshot: InternalSnapshot) -> pa.Table | None:
        """Return the uncommitted rows that were added since the last read, or None if there may be other new rows.

        The caller may pass them to `skip_appended()` instead of calling `select_new()`.
        """
        if self.table not in snapshot.tables or snapshot.list_uncommitted_files(self.table) == self._uncommitted_names:
            return None
        rows = snapshot.uncommitted_rows(self.table)
        if rows is None or not self._read_files.issuperset(snapshot.files(self.table)):
            return None
        return find_appended_rows(self._uncommitted_rows, rows)

    def skip_appended(self, snapshot: InternalSnapshot, positions: Iterable[tuple[_Session, int]]) -> None:
        """Finish a read of the rows from `find_appended()`, and advance to the (session, seq) in `positions`."""
        self._advance(positions)
        self._note_uncommitted(snapshot)

    def _note_uncommitted(self, snapshot: InternalSnapshot) -> None:
        names = snapshot.list_uncommitted_files(self.table)
        if names != self._uncommitted_names:
            self._uncommitted_names = names
            self._uncommitted_rows = snapshot.uncommitted_rows(self.table)

    def forget_sessions(self, snapshot: InternalSnapshot, start: datetime) -> bool:
        """If sessions have accumulated, forget those without a row that arrived from `start` on, and return True.

        Later reads must leave out the rows that arrived before `start`, because those would count as new.
        """
        if len(self._last_seqs) <= 2 * self.kept_count + SPARE_SESSIONS:
            return False

        needed = {session for session, _, _ in self._query_sessions(snapshot, start)}
        self._last_seqs = {session: seq for session, seq in self._last_seqs.items() if session in needed}
        self._changed_sessions &= needed
        self.kept_count = len(self._last_seqs)
        return True

    def recall_sessions(self, snapshot: InternalSnapshot, start: datetime, end: datetime) -> None:
        """Mark the unknown sessions as read whose last row arrived from `start` up to `end`."""
        for session, seq, received_us in self._query_sessions(snapshot, start):
            if session not in self._last_seqs and received_us < datetime_to_us(end):
                self._advance([(session, seq)])

    def _query_sessions(self, snapshot: InternalSnapshot, start: datetime) -> Iterator[tuple[_Session, int, int]]:
        """Yield each session with a row that arrived from `start` on, its last seq, and its last arrival time."""
        if not (is_stream(snapshot, self.table) and is_sequenced(snapshot, self.table)):
            return

        arrival = get_arrival_column(snapshot, self.table)
        sql = f"""SELECT device, epoch, max(seq), coalesce(epoch_us(max({arrival})), {TIME_US_MAX})
            FROM {quote_identifier(self.table)}
            WHERE {arrival} >= ? AND epoch IS NOT NULL AND seq IS NOT NULL GROUP BY ALL"""  # noqa: S608 - quoted
        relation = snapshot.relation_with_files(self.table, snapshot.files(self.table))
        for batch in stream_query_batches([relation], sql, [start]):
            for device, epoch, seq, received_us in zip(*(column.to_pylist() for column in batch.columns), strict=True):
                yield (device, epoch), seq, received_us

    def _format_source(self, source: str) -> str:
        return f"({source})" if source else quote_identifier(self.table)

    def _select(self, relation: Relation, columns: str, where: str, source: str = "") -> Iterator[pa.RecordBatch]:
        positions = pa.table(
            {
                "device": pa.array([device for device, _ in self._last_seqs], pa.string()),
                "epoch": pa.array([epoch for _, epoch in self._last_seqs], pa.int64()),
                "seq": pa.array([*self._last_seqs.values()], pa.int64()),
            }
        )
        sql = f"""SELECT {columns} FROM {self._format_source(source)} r LEFT JOIN edgewater_marks m
            ON m.device IS NOT DISTINCT FROM r.device AND m.epoch = r.epoch
            WHERE r.epoch IS NOT NULL AND {where}"""  # noqa: S608 - the name is quoted, the rest is the caller's
        marks = Relation("edgewater_marks", _POSITION_COLUMNS, None, rows=positions)
        return stream_query_batches([relation, marks], sql)

    def mark_read(self, batch: pa.RecordBatch) -> None:
        """Advance the position to the highest `seq` that `batch` has for each `device` and `epoch`."""
        last = pa.Table.from_batches([batch]).group_by(["device", "epoch"]).aggregate([("seq", "max")])
        sessions = zip(last["device"].to_pylist(), last["epoch"].to_pylist(), strict=True)
        self._advance(zip(sessions, last["seq_max"].to_pylist(), strict=True))

    def _advance(self, positions: Iterable[tuple[_Session, int]]) -> None:
        for session, seq in positions:
            if seq > self._last_seqs.get(session, -1):
                self._last_seqs[session] = seq
            self._changed_sessions.add(session)

    def pop_changes(self) -> StateEntries:
        """Return the encoded positions that have changed since the last call."""
        sessions, self._changed_sessions = self._changed_sessions, set()
        return {_name_entry(session): msgspec.msgpack.encode(self._last_seqs[session]) for session in sessions}

    def list_entry_names(self) -> list[str]:
        """Return the names under which the current positions are stored."""
        return [_name_entry(session) for session in self._last_seqs]


def _name_entry(session: _Session) -> str:
    return f"seq {msgspec.json.encode(session).decode()}"


def stream_query_batches(
    relations: list[Relation], sql: str, parameters: Sequence[object] = ()
) -> Iterator[pa.RecordBatch]:
    """Yield the result of a query in batches that are small enough to convert to Python rows.

    `sql` must not contain SQL from users. One DuckDB instance then serves all queries, whichever files they read.
    """
    with stream_query(relations, sql, parameters, batch_rows=_BATCH_ROWS, is_checked=True) as result:
        yield from result

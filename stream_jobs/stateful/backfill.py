"""A job's steps with a memory over all rows that the lake had when this began, beside the job that runs.

**Delivery**: what is done is noted in a file, piece by piece; started again with the same job it goes on there. Results
and memory take the place of the old in one transaction, and the running job reads again what has come meanwhile.
**Bounds**: results are held in memory, as Arrow.
"""

from __future__ import annotations

import time
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RetryError
from edgewater.system.backoff import Backoff
from lake.commits import Commits
from lake.snapshot import Snapshot
from lake.tables.sql_quoting import identifier
from lake.tables.staging import Removal
from lake.uncommitted_rows import encoded_rows
from lake.user_transactions.predicates import condition
from lake.user_transactions.row_deletion import removed
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.keyed_state import OF_ROW, Found, KeyedStep, Memory

from .incremental_reader import IN_ORDER, NewRows, dicts_of
from .state_store import GONE, Entries, StoredMemory
from .step_results import fitting_results

__all__ = ["Past"]

_TRIES = 30
_HEAD_BYTES = 8


class _Piece(msgspec.Struct):
    """What some rows gave. A step's first piece has none, and the seqs up to which rows are read."""

    identity: str
    step: str
    entries: Entries
    rows: int = 0
    first: datetime | None = None
    results: dict[str, bytes] = {}
    failures: list[str] = []


class Past:
    """Of `job`, whose text is told by `version`; results of rows before `since` stay as they are."""

    def __init__(self, lake: Commits, job: Job, version: str, notes: Path, since: datetime | None) -> None:
        self._lake = lake
        self._job = job
        self._identity = f"{lake.lake_id} {version}"
        self._notes = notes
        self._since = since
        self._entries = defaultdict[str, Entries](dict)
        self._results = defaultdict[str, list[pa.Table]](list)
        self._first: dict[str, datetime] = {}
        """Step -> its oldest row. Results of rows that retention has deleted stay."""
        self.rows = 0
        self.failures: list[str] = []
        for piece in self._noted():
            self._take(piece)

    def compute(self, told: Callable[[int], None] = lambda _: None) -> None:
        """Go through the rows that are left; `told` is how many are done."""
        snapshot = self._lake.snapshot()
        for step in self._job.keyed:
            if not self._entries[step.name]:
                rows = NewRows(step.stream.lower(), {})
                for batch in rows.select(snapshot, "r.device, r.epoch, max(r.seq) AS seq", "GROUP BY ALL"):
                    rows.passed(batch)
                self._note(_Piece(self._identity, step.name, rows.changes()))
            rows, memory = NewRows(step.stream.lower(), self._of(step, "seq")), Memory(step, self._of(step, "key"))
            for batch in rows.select_passed(snapshot, f"AND r.unset_clock IS NULL {IN_ORDER}"):
                if left := [row for row in dicts_of(batch) if memory.is_new(row)]:
                    found = Found()
                    memory.feed(left, found)
                    results = {name: encoded_rows(table) for name, table in fitting_results(self._lake, found).items()}
                    why = [why for _, why in found.failures]
                    self._note(
                        _Piece(self._identity, step.name, memory.changes(), len(left), left[0]["ts"], results, why)
                    )
                    told(self.rows)

    def tables(self) -> Iterator[tuple[str, pa.Table, pa.Table]]:
        """Each table with the results that would go, and those that would come."""
        snapshot = self._lake.snapshot(held=False)
        for table, since in self._from().items():
            old = pa.table({})
            if table in snapshot.tables:
                old = snapshot.query(f"FROM {identifier(table)} WHERE {OF_ROW} >= ?", [since]).arrow()
            yield table, old, self._new(table, since)

    def replace(self) -> int:
        """Put results and memory in the place of the old; the transaction's number. RetryError."""
        appends = {table: rows for table, since in self._from().items() if (rows := self._new(table, since))}
        stored, pauses = StoredMemory(self._lake, self._job.name), Backoff(0.05, 1.0)
        for left in reversed(range(_TRIES)):
            try:
                live = stored.load()
                entries = {step.name: self._in_place_of(step, live) for step in self._job.keyed}
                stored.commit(appends, entries, self._removals)
                break
            except RetryError:  # the job that runs was first
                if not left:
                    raise
                time.sleep(pauses.next_s())
        return stored.transaction

    def _in_place_of(self, step: KeyedStep, live: dict[tuple[str, str], Entries]) -> Entries:
        entries = dict.fromkeys([*live[step.name, "key"], *live[step.name, "seq"]], GONE) | self._entries[step.name]
        since = self._from().get(step.tables[0])
        for name, value in live[step.name, "key"].items():
            ours = msgspec.msgpack.decode(entries[name])[0] if entries[name] else None
            # Rows that came meanwhile may have results that stay. For the running job's memory they are late rows,
            # whose results are replaced and not added.
            if ours is None or since is None or (ours[0] < since and ours < msgspec.msgpack.decode(value)[0]):
                entries[name] = value
        return entries

    def _removals(self, snapshot: Snapshot) -> dict[str, Removal]:
        found = {}
        for table, since in self._from().items():
            if table in snapshot.tables:
                newer = condition(table, f"{OF_ROW} >= ?", [since], snapshot.columns(table))
                if (gone := removed(snapshot, table, [newer])) is not None:
                    found[table] = gone.removal
        return found

    def _from(self) -> dict[str, datetime]:
        """Table -> the time of rows from which on its results are replaced."""
        found: dict[str, datetime] = {}
        for step in self._job.keyed:
            if (first := self._first.get(step.name)) is not None:
                found |= {table: min(first, found.get(table, first)) for table in step.tables}
        return {table: max(first, self._since or first) for table, first in found.items()}

    def _new(self, table: str, since: datetime) -> pa.Table:
        if not self._results[table]:
            return pa.table({})
        return pa.concat_tables(self._results[table], promote_options="permissive").filter(pc.field(OF_ROW) >= since)

    def _of(self, step: KeyedStep, kind: str) -> Entries:
        return {name: value for name, value in self._entries[step.name].items() if name.startswith(kind)}

    # The notes: size, CRC-32 and MessagePack of each piece

    def _note(self, piece: _Piece) -> None:
        content = msgspec.msgpack.encode(piece)
        with self._notes.open("ab") as file:
            file.write(len(content).to_bytes(4) + zlib.crc32(content).to_bytes(4) + content)
        self._take(piece)

    def _noted(self) -> Iterator[_Piece]:
        """Up to one that is torn, or of another job; there the file is cut."""
        with self._notes.open("a+b") as file:
            whole = file.seek(0)
            while head := file.read(_HEAD_BYTES):
                content = file.read(int.from_bytes(head[:4]))
                if not content or zlib.crc32(content).to_bytes(4) != head[4:]:
                    break
                piece = msgspec.msgpack.decode(content, type=_Piece)
                if piece.identity != self._identity:
                    break
                whole = file.tell()
                yield piece
            file.truncate(whole)

    def _take(self, piece: _Piece) -> None:
        self._entries[piece.step] |= piece.entries
        self.rows += piece.rows
        self.failures += piece.failures
        if piece.first is not None:
            self._first.setdefault(piece.step, piece.first)
        for table, content in piece.results.items():
            self._results[table].append(pa.ipc.open_stream(content).read_all())

"""Backfill: rerun a job's stateful steps over all rows that the lake had at the start, while the live job runs.

Guarantees: progress is appended to a journal file chunk by chunk, so an interrupted backfill of the same job resumes
where it stopped. The new results and state replace the old ones in one transaction. The live job then rereads the rows
that arrived in the meantime.

Limits: all results are held in memory, as Arrow tables.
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
    """The outcome of one chunk of rows. A step's first entry has no rows, only the seqs up to which rows are read."""

    identity: str
    step: str
    entries: Entries
    rows: int = 0
    first: datetime | None = None
    results: dict[str, bytes] = {}
    failures: list[str] = []


class Past:
    """A backfill of `job`.

    `version` identifies the job's source code, and `notes` is the path of the journal. The results of rows before
    `since` are left unchanged.
    """

    def __init__(self, lake: Commits, job: Job, version: str, notes: Path, since: datetime | None) -> None:
        self._lake = lake
        self._job = job
        self._identity = f"{lake.lake_id} {version}"
        self._notes = notes
        self._since = since
        self._entries = defaultdict[str, Entries](dict)
        self._results = defaultdict[str, list[pa.Table]](list)
        self._first: dict[str, datetime] = {}
        """The time of each step's oldest row. Results of older rows, which retention has deleted, are kept."""
        self.rows = 0
        self.failures: list[str] = []
        for entry in self._noted():
            self._take(entry)

    def compute(self, on_progress: Callable[[int], None] = lambda _: None) -> None:
        """Process the remaining rows. After each chunk, call `on_progress` with the total number of rows done."""
        snapshot = self._lake.snapshot()
        for step in self._job.keyed:
            if not self._entries[step.name]:
                reader = NewRows(step.stream.lower(), {})
                for batch in reader.select(snapshot, "r.device, r.epoch, max(r.seq) AS seq", "GROUP BY ALL"):
                    reader.passed(batch)
                self._note(_Piece(self._identity, step.name, reader.changes()))
            reader = NewRows(step.stream.lower(), self._of(step, "seq"))
            machine = Memory(step, self._of(step, "key"))
            for batch in reader.select_passed(snapshot, f"AND r.unset_clock IS NULL {IN_ORDER}"):
                if new_rows := [row for row in dicts_of(batch) if machine.is_new(row)]:
                    output = Found()
                    machine.feed(new_rows, output)
                    results = {name: encoded_rows(table) for name, table in fitting_results(self._lake, output).items()}
                    reasons = [reason for _, reason in output.failures]
                    self._note(
                        _Piece(
                            self._identity,
                            step.name,
                            machine.changes(),
                            len(new_rows),
                            new_rows[0]["ts"],
                            results,
                            reasons,
                        )
                    )
                    on_progress(self.rows)

    def tables(self) -> Iterator[tuple[str, pa.Table, pa.Table]]:
        """Yield the name of each table, the results that would be removed, and those that would replace them."""
        snapshot = self._lake.snapshot(held=False)
        for table, since in self._from().items():
            old = pa.table({})
            if table in snapshot.tables:
                old = snapshot.query(f"FROM {identifier(table)} WHERE {OF_ROW} >= ?", [since]).arrow()
            yield table, old, self._new(table, since)

    def replace(self) -> int:
        """Replace the old results and state, and return the transaction number.

        Raise RetryError if every attempt fails, for example because the live job keeps committing first.
        """
        appends = {table: rows for table, since in self._from().items() if (rows := self._new(table, since))}
        store = StoredMemory(self._lake, self._job.name)
        backoff = Backoff(0.05, 1.0)
        for attempts_left in reversed(range(_TRIES)):
            try:
                live = store.load()
                entries = {step.name: self._in_place_of(step, live) for step in self._job.keyed}
                store.commit(appends, entries, self._removals)
                break
            except RetryError:  # The live job committed first.
                if not attempts_left:
                    raise
                time.sleep(backoff.next_s())
        return store.transaction

    def _in_place_of(self, step: KeyedStep, live: dict[tuple[str, str], Entries]) -> Entries:
        entries = dict.fromkeys([*live[step.name, "key"], *live[step.name, "seq"]], GONE) | self._entries[step.name]
        since = self._from().get(step.tables[0])
        for name, value in live[step.name, "key"].items():
            position = msgspec.msgpack.decode(entries[name])[0] if entries[name] else None
            # Rows that arrived in the meantime may have results that are not replaced. With the live job's state they
            # count as late rows, so their results are replaced instead of added a second time.
            if (
                position is None
                or since is None
                or (position[0] < since and position < msgspec.msgpack.decode(value)[0])
            ):
                entries[name] = value
        return entries

    def _removals(self, snapshot: Snapshot) -> dict[str, Removal]:
        removals = {}
        for table, since in self._from().items():
            if table in snapshot.tables:
                newer = condition(table, f"{OF_ROW} >= ?", [since], snapshot.columns(table))
                if (deletion := removed(snapshot, table, [newer])) is not None:
                    removals[table] = deletion.removal
        return removals

    def _from(self) -> dict[str, datetime]:
        """Return for each table the row time from which its results are replaced."""
        start_times: dict[str, datetime] = {}
        for step in self._job.keyed:
            if (first := self._first.get(step.name)) is not None:
                start_times |= {table: min(first, start_times.get(table, first)) for table in step.tables}
        return {table: max(first, self._since or first) for table, first in start_times.items()}

    def _new(self, table: str, since: datetime) -> pa.Table:
        if not self._results[table]:
            return pa.table({})
        return pa.concat_tables(self._results[table], promote_options="permissive").filter(pc.field(OF_ROW) >= since)

    def _of(self, step: KeyedStep, kind: str) -> Entries:
        return {name: value for name, value in self._entries[step.name].items() if name.startswith(kind)}

    # The journal. Each entry is stored as its size, its CRC-32 and its MessagePack encoding.

    def _note(self, entry: _Piece) -> None:
        content = msgspec.msgpack.encode(entry)
        with self._notes.open("ab") as file:
            file.write(len(content).to_bytes(4) + zlib.crc32(content).to_bytes(4) + content)
        self._take(entry)

    def _noted(self) -> Iterator[_Piece]:
        """Yield the entries up to the first that is torn or belongs to another job, and truncate the file there."""
        with self._notes.open("a+b") as file:
            valid_bytes = file.seek(0)
            while header := file.read(_HEAD_BYTES):
                content = file.read(int.from_bytes(header[:4]))
                if not content or zlib.crc32(content).to_bytes(4) != header[4:]:
                    break
                entry = msgspec.msgpack.decode(content, type=_Piece)
                if entry.identity != self._identity:
                    break
                valid_bytes = file.tell()
                yield entry
            file.truncate(valid_bytes)

    def _take(self, entry: _Piece) -> None:
        self._entries[entry.step] |= entry.entries
        self.rows += entry.rows
        self.failures += entry.failures
        if entry.first is not None:
            self._first.setdefault(entry.step, entry.first)
        for table, content in entry.results.items():
            self._results[table].append(pa.ipc.open_stream(content).read_all())

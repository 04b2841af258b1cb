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
from lake.tables.sql_quoting import quote_identifier
from lake.tables.staging import Removal
from lake.uncommitted_rows import encode_arrow_stream
from lake.user_transactions.predicates import parse_predicate
from lake.user_transactions.row_deletion import plan_deletion
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN, KeyedStateMachine, StatefulOutput, StatefulStep

from .incremental_reader import ORDER_BY_TIME, IncrementalReader, iter_row_dicts
from .state_store import TOMBSTONE, StateEntries, StateStore
from .step_results import conform_results

__all__ = ["Backfill"]

_ATTEMPTS_MAX = 30
_FRAME_HEADER_BYTES = 8


class _JournalEntry(msgspec.Struct):
    """The outcome of one chunk of rows. A step's first entry has no rows, only the seqs up to which rows are read."""

    identity: str
    step: str
    entries: StateEntries
    rows: int = 0
    first: datetime | None = None
    results: dict[str, bytes] = {}
    failures: list[str] = []


class Backfill:
    """A backfill of `job`.

    `version` identifies the job's source code, and `notes` is the path of the journal. The results of rows before
    `since` are left unchanged.
    """

    def __init__(self, lake: Commits, job: Job, version: str, notes: Path, since: datetime | None) -> None:
        self._lake = lake
        self._job = job
        self._identity = f"{lake.lake_id} {version}"
        self._journal_path = notes
        self._since = since
        self._entries = defaultdict[str, StateEntries](dict)
        self._results = defaultdict[str, list[pa.Table]](list)
        self._oldest_row_times: dict[str, datetime] = {}
        """The time of each step's oldest row. Results of older rows, which retention has deleted, are kept."""
        self.rows = 0
        self.failures: list[str] = []
        for entry in self._read_journal():
            self._apply_entry(entry)

    def compute(self, on_progress: Callable[[int], None] = lambda _: None) -> None:
        """Process the remaining rows. After each chunk, call `on_progress` with the total number of rows done."""
        snapshot = self._lake.snapshot()
        for step in self._job.stateful_steps:
            if not self._entries[step.name]:
                reader = IncrementalReader(step.stream.lower(), {})
                for batch in reader.select_new(snapshot, "r.device, r.epoch, max(r.seq) AS seq", "GROUP BY ALL"):
                    reader.mark_read(batch)
                self._append_to_journal(_JournalEntry(self._identity, step.name, reader.pop_changes()))
            reader = IncrementalReader(step.stream.lower(), self._get_entries(step, "seq"))
            machine = KeyedStateMachine(step, self._get_entries(step, "key"))
            for batch in reader.select_read(snapshot, f"AND r.unset_clock IS NULL {ORDER_BY_TIME}"):
                if new_rows := [row for row in iter_row_dicts(batch) if machine.is_new(row)]:
                    output = StatefulOutput()
                    machine.feed(new_rows, output)
                    results = {
                        name: encode_arrow_stream(table) for name, table in conform_results(self._lake, output).items()
                    }
                    reasons = [reason for _, reason in output.failures]
                    self._append_to_journal(
                        _JournalEntry(
                            self._identity,
                            step.name,
                            machine.pop_changes(),
                            len(new_rows),
                            new_rows[0]["ts"],
                            results,
                            reasons,
                        )
                    )
                    on_progress(self.rows)

    def iter_changes(self) -> Iterator[tuple[str, pa.Table, pa.Table]]:
        """Yield the name of each table, the results that would be removed, and those that would replace them."""
        snapshot = self._lake.snapshot(held=False)
        for table, since in self._get_start_times().items():
            old = pa.table({})
            if table in snapshot.tables:
                old = snapshot.query(f"FROM {quote_identifier(table)} WHERE {ROW_TS_COLUMN} >= ?", [since]).arrow()
            yield table, old, self._get_new_results(table, since)

    def commit(self) -> int:
        """Replace the old results and state, and return the transaction number.

        Raise RetryError if every attempt fails, for example because the live job keeps committing first.
        """
        appends = {
            table: rows
            for table, since in self._get_start_times().items()
            if (rows := self._get_new_results(table, since))
        }
        store = StateStore(self._lake, self._job.name)
        backoff = Backoff(0.05, 1.0)
        for attempts_left in reversed(range(_ATTEMPTS_MAX)):
            try:
                live = store.load()
                entries = {step.name: self._build_replacement_state(step, live) for step in self._job.stateful_steps}
                store.commit(appends, entries, self._plan_removals)
                break
            except RetryError:  # The live job committed first.
                if not attempts_left:
                    raise
                time.sleep(backoff.next_s())
        return store.transaction

    def _build_replacement_state(self, step: StatefulStep, live: dict[tuple[str, str], StateEntries]) -> StateEntries:
        entries = (
            dict.fromkeys([*live[step.name, "key"], *live[step.name, "seq"]], TOMBSTONE) | self._entries[step.name]
        )
        since = self._get_start_times().get(step.tables[0])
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

    def _plan_removals(self, snapshot: Snapshot) -> dict[str, Removal]:
        removals = {}
        for table, since in self._get_start_times().items():
            if table in snapshot.tables:
                newer = parse_predicate(table, f"{ROW_TS_COLUMN} >= ?", [since], snapshot.columns(table))
                if (deletion := plan_deletion(snapshot, table, [newer])) is not None:
                    removals[table] = deletion.removal
        return removals

    def _get_start_times(self) -> dict[str, datetime]:
        """Return for each table the row time from which its results are replaced."""
        start_times: dict[str, datetime] = {}
        for step in self._job.stateful_steps:
            if (first := self._oldest_row_times.get(step.name)) is not None:
                start_times |= {table: min(first, start_times.get(table, first)) for table in step.tables}
        return {table: max(first, self._since or first) for table, first in start_times.items()}

    def _get_new_results(self, table: str, since: datetime) -> pa.Table:
        if not self._results[table]:
            return pa.table({})
        return pa.concat_tables(self._results[table], promote_options="permissive").filter(
            pc.field(ROW_TS_COLUMN) >= since
        )

    def _get_entries(self, step: StatefulStep, kind: str) -> StateEntries:
        return {name: value for name, value in self._entries[step.name].items() if name.startswith(kind)}

    # The journal. Each entry is stored as its size, its CRC-32 and its MessagePack encoding.

    def _append_to_journal(self, entry: _JournalEntry) -> None:
        content = msgspec.msgpack.encode(entry)
        with self._journal_path.open("ab") as file:
            file.write(len(content).to_bytes(4) + zlib.crc32(content).to_bytes(4) + content)
        self._apply_entry(entry)

    def _read_journal(self) -> Iterator[_JournalEntry]:
        """Yield the entries up to the first that is torn or belongs to another job, and truncate the file there."""
        with self._journal_path.open("a+b") as file:
            valid_bytes = file.seek(0)
            while header := file.read(_FRAME_HEADER_BYTES):
                content = file.read(int.from_bytes(header[:4]))
                if not content or zlib.crc32(content).to_bytes(4) != header[4:]:
                    break
                entry = msgspec.msgpack.decode(content, type=_JournalEntry)
                if entry.identity != self._identity:
                    break
                valid_bytes = file.tell()
                yield entry
            file.truncate(valid_bytes)

    def _apply_entry(self, entry: _JournalEntry) -> None:
        self._entries[entry.step] |= entry.entries
        self.rows += entry.rows
        self.failures += entry.failures
        if entry.first is not None:
            self._oldest_row_times.setdefault(entry.step, entry.first)
        for table, content in entry.results.items():
            self._results[table].append(pa.ipc.open_stream(content).read_all())

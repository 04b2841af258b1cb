"""Runs a job's steps with a memory and its final and stored queries: follows the lake, a second or two behind.

    new rows of a stream's table, in the order of their time -> the step -> results and memory, in one transaction

A key with a late row is taken back, its rows since are read again, and its results from there on are replaced.

**Bounds**: memory holds every key; it is stored with each result, else every KEPT_S; LATE_MAX keys are taken back at
once.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any

import msgspec
import pyarrow as pa

from edgewater.errors import EdgewaterError, RejectError, RetryError
from edgewater.system.clock import Clock
from lake.commits import Commits
from lake.names.references import is_missing_name_error
from lake.query.engine import open_in_memory_session
from lake.snapshot import Snapshot
from lake.tables.sql_quoting import quote_identifier
from lake.tables.staging import Removal
from lake.user_transactions.predicates import parse_predicate
from lake.user_transactions.row_deletion import plan_deletion
from stream_jobs.jobs.final_queries import FinalQuery
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN, Key, KeyedStateMachine, StatefulOutput, StatefulStep
from stream_jobs.jobs.queries import list_final_queries
from stream_jobs.jobs.windows import StoredQuery

from .incremental_reader import ORDER_BY_TIME, IncrementalReader, iter_row_dicts, stream_query_batches
from .materialized_windows import StoredWindows
from .state_store import StateEntries, StateStore
from .step_results import build_failure_dead_letters, conform_results

__all__ = ["Follower", "FollowerThread"]

_log = logging.getLogger("edgewater.worker")

KEPT_S = 300.0
LATE_MAX = 100
INTERVAL_S = 1.0
_TOLD_INTERVAL_S = 10.0
_CLOSE_S = 5.0
_FINALS = "final queries"
"""In place of a step's name, in the stored memory."""


class _Followed:
    """One step, what it remembers, and up to where it has read."""

    def __init__(self, step: StatefulStep, stored: Mapping[tuple[str, str], StateEntries]) -> None:
        self.step = step
        self.memory = KeyedStateMachine(step, stored[step.name, "key"])
        self.rows = IncrementalReader(step.stream.lower(), stored[step.name, "seq"])
        self.late: dict[Key, datetime] = {}
        """Keys that were taken back -> the time behind which their results are replaced."""


class Follower:
    """Of one job; for one thread. `landed` is `Landed.until`, which queries need; `retention_s` is by table."""

    def __init__(
        self,
        lake: Commits,
        job: Job,
        clock: Clock,
        landed: Callable[[Snapshot], datetime | None] = lambda _: None,
        retention_s: Mapping[str, int] | None = None,
    ) -> None:
        self._lake = lake
        self._job = job
        self._clock = clock
        self._landed = landed
        self._stored = StateStore(lake, job.name)
        self._is_loaded = False
        self._steps: list[_Followed] = []
        self._finals = list_final_queries(job)
        self._retention_s = retention_s or {}
        self._windows: list[StoredWindows] = []
        self._written: StateEntries = {}
        """Of each final query, the time before which its results are there."""
        self._kept_s = clock.monotonic_s()
        self._told_s = float("-inf")
        self.results = 0
        self.failing: dict[str, dict[str, Any]] = {}

    def run(self, stopping: threading.Event, report: Callable[[Mapping[str, Any]], None] = lambda _: None) -> None:
        """Follow until `stopping`; `report` is told `fields` after each look. StopError: a person has to act."""
        waits_for = ""
        while not stopping.is_set():
            try:
                self.look()
                waits_for = ""
            except RetryError as error:
                if str(error) != waits_for:
                    _log.warning("steps with a memory wait: %s", error)
                waits_for = str(error)
            report({"state": "waiting" if waits_for else "running", "waiting_for": waits_for, **self.fields()})
            stopping.wait(INTERVAL_S)
        self.close()

    def close(self) -> None:
        """Store what is remembered."""
        try:
            if self._is_loaded:
                self._commit({}, keep=True)
        except EdgewaterError as error:
            _log.warning("what steps remember was not kept; the next start reads some rows again: %s", error)

    def fields(self) -> dict[str, Any]:
        """For the status."""
        keys = sum(len(followed.memory) for followed in self._steps)
        return {"rows_landed": self.results, "keys": keys, "failing": list(self.failing.values())}

    def look(self) -> None:
        """Give every step what has come since, and store what came of it. RetryError."""
        # After any failure, what was given to the steps is given again, from what the lake has.
        is_loaded, self._is_loaded = self._is_loaded, False
        if not is_loaded:
            stored = self._stored.load()
            self._steps = [_Followed(step, stored) for step in self._job.stateful_steps]
            self._written = stored[_FINALS, "until"]
            queries = [StoredQuery(name, one.text) for name, one in self._job.queries.items() if one.stored]
            self._windows = [
                StoredWindows(one, stored, self._clock, self._retention_s.get(one.stream)) for one in queries
            ]
        self._lake.publish()  # who led when the last results were committed may be dead
        snapshot, found = self._lake.snapshot(), StatefulOutput()
        for followed in self._steps:
            self._read_new(snapshot, followed, found)
        raised = len(found.failures)
        appends = conform_results(self._lake, found)
        if found.results:
            self._tell("results", [why for _, why in found.failures[raised:]])
        appends |= self._query_results(snapshot)
        results = sum(rows.num_rows for rows in appends.values())
        if found.failures:
            appends["dead_letters"] = build_failure_dead_letters(self._job.name, found.failures)
        self._commit(appends, keep=self._clock.monotonic_s() >= self._kept_s + KEPT_S)
        self.results += results
        self._is_loaded = True

    # Steps

    def _read_new(self, snapshot: Snapshot, followed: _Followed, found: StatefulOutput) -> None:
        own, any_came = StatefulOutput(), False
        for batch in followed.rows.select_new(snapshot, "r.*", f"AND r.unset_clock IS NULL {ORDER_BY_TIME}"):
            followed.rows.mark_read(batch)
            followed.memory.feed(iter_row_dicts(batch), own)
            any_came = True
        for some in _batched(sorted(own.late.items(), key=lambda item: item[1])):
            self._again(snapshot, followed, dict(some), own)
        if any_came:
            self._tell(followed.step.name, [why for _, why in own.failures])
        found.merge(own)

    def _again(
        self, snapshot: Snapshot, followed: _Followed, late: Mapping[Key, datetime], found: StatefulOutput
    ) -> None:
        """Take these keys back to before their late rows, and give them all rows since."""
        table, step = followed.rows.table, followed.step
        where, parameters = _of_keys(step, [(key, followed.memory.rewind(key, at)) for key, at in late.items()], "ts")
        sql = (
            f"FROM {quote_identifier(table)} r WHERE epoch IS NOT NULL AND unset_clock IS NULL AND ({where}) "
            f"{ORDER_BY_TIME}"
        )
        again = StatefulOutput()
        for batch in stream_query_batches(
            [snapshot.relation_with_files(table, snapshot.files(table))], sql, parameters
        ):
            rows = [row for row in iter_row_dicts(batch) if row["ts"] is not None]
            for row in rows:
                # From its first row on: results of rows that retention has deleted stay.
                followed.late.setdefault(tuple(row[name] for name in step.key), row["ts"] - timedelta.resolution)
            followed.memory.feed(rows, again)
        new = {_place(row) for row in found.waiting}
        again.failures = [(row, why) for row, why in again.failures if _place(row) in new]
        found.merge(again)

    # Queries

    def _query_results(self, snapshot: Snapshot) -> dict[str, pa.Table]:
        """Of windows that have closed, or have new rows. A query that fails waits where it is, and says so."""
        try:
            landed = self._landed(snapshot) if self._finals or self._windows else None
        except RetryError as error:
            self._tell(_FINALS, [f"queries wait for the log: {error}"], put_aside=False)
            return {}
        self._tell(_FINALS, [])
        found = {}
        for final in self._finals:
            try:
                if landed is not None and (rows := self._closed(snapshot, final, landed)):
                    found[final.table] = rows
            except RejectError as error:
                is_warning = is_missing_name_error(snapshot, final.text, error)
                self._tell(final.table, [] if is_warning else [f"table {final.table} waits: {error}"], put_aside=False)
        # After a power cut, rows that were seen may be missing until the log is read again.
        for windows in self._windows if landed is not None else ():
            table = windows.query.table
            try:
                if rows := windows.results(self._lake, snapshot):
                    found[table] = rows
                self._tell(table, [*windows.failed.values()], put_aside=False)
            except RejectError as error:
                self._tell(table, [f"table {table} waits: {error}"], put_aside=False)
        return found

    def _closed(self, snapshot: Snapshot, final: FinalQuery, landed: datetime) -> pa.Table | None:
        entry = f"until {final.table}"
        start = msgspec.msgpack.decode(self._written[entry]) if entry in self._written else None
        if start is None and final.table in snapshot.tables:
            raise RejectError("it has rows of something else; give the table another name")
        with open_in_memory_session([]) as ask:
            end = ask(final.closed(landed), None)["until"][0].as_py()
        if start is not None and end <= start:
            return None
        rows = self._lake.check(final.table, snapshot.query(final.results(start, end)).arrow())
        self._written[entry] = msgspec.msgpack.encode(end)
        self._tell(final.table, [])
        return rows

    # Writing

    def _commit(self, appends: Mapping[str, pa.Table], *, keep: bool) -> None:
        """One transaction with results and memory, where there are any, or it is time."""
        late = any(followed.late for followed in self._steps) or any(one.replaces for one in self._windows)
        if not (appends or late or (keep and any(followed.memory.changed for followed in self._steps))):
            return
        changed = {one.step.name: one.memory.pop_changes() | one.rows.pop_changes() for one in self._steps}
        changed |= {one.name: one.changes() for one in self._windows}
        self._stored.commit(appends, {**changed, _FINALS: self._written}, self._replaced if late else None)
        self._kept_s = self._clock.monotonic_s()
        for followed in self._steps:
            followed.late.clear()
        for windows in self._windows:
            windows.replaces = None

    def _replaced(self, snapshot: Snapshot) -> dict[str, Removal]:
        """The results that keys with late rows had from there on, and those of windows with new rows."""
        found = {table: gone for windows in self._windows for table, gone in windows.removals(snapshot).items()}
        for followed in self._steps:
            parts = [_of_keys(followed.step, some, ROW_TS_COLUMN) for some in _batched([*followed.late.items()])]
            for table in followed.step.tables:
                if parts and table in snapshot.tables:
                    conditions = [parse_predicate(table, *part, snapshot.columns(table)) for part in parts]
                    if (gone := plan_deletion(snapshot, table, conditions)) is not None:
                        found[table] = gone.removal
        return found

    def _tell(self, step: str, reasons: list[str], *, put_aside: bool = True) -> None:
        """For the status and, now and then, the log."""
        if not reasons:
            self.failing.pop(step, None)
            return
        at = self._clock.time_us() / 1e6
        self.failing[step] = {"step": step, "batches": len(reasons) * put_aside, "last_error": reasons[-1], "at": at}
        if self._clock.monotonic_s() >= self._told_s + _TOLD_INTERVAL_S:
            self._told_s = self._clock.monotonic_s()
            _log.warning("%s (%d times)", reasons[-1], len(reasons))


class FollowerThread:
    """A follower beside a worker's other steps. `alarm` is told when it ends before it is closed."""

    def __init__(self, follower: Follower, alarm: Callable[[str], None]) -> None:
        self._follower = follower
        self._alarm = alarm
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="follower", daemon=True)
        self.fields = self._follower.fields

    def start(self) -> None:
        """Begin."""
        self._thread.start()

    def close(self) -> None:
        """End after the present look, and keep what is remembered."""
        self._stopping.set()
        if self._thread.ident is not None:
            self._thread.join(_CLOSE_S)

    def _run(self) -> None:
        try:
            self._follower.run(self._stopping)
        except Exception as error:
            self._alarm(f"steps with a memory have ended ({type(error).__name__}: {error}); the others go on")
            raise


def _place(row: Mapping[str, Any]) -> tuple[Any, ...]:
    return row["device"], row["epoch"], row["seq"], row["row"]


def _of_keys(step: StatefulStep, keys: list[tuple[Key, datetime | None]], time: str) -> tuple[str, list[object]]:
    """SQL for the rows of each key behind its time, and the values for it."""
    same = " AND ".join(f"{quote_identifier(name)} IS NOT DISTINCT FROM ?" for name in step.key)
    parts = [f"({same})" if since is None else f"({same} AND {quote_identifier(time)} > ?)" for _, since in keys]
    return " OR ".join(parts), [value for key, since in keys for value in (key if since is None else (*key, since))]


def _batched(items: list[Any]) -> Iterator[list[Any]]:
    for first in range(0, len(items), LATE_MAX):
        yield items[first : first + LATE_MAX]

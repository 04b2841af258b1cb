"""Refresh the stored and final tables of the lake's catalog. They need no job file: their SQL is in the catalog.

Guarantees: a query that fails or exceeds a limit stops only its own table, and the reason is in the table's progress.
"""

import logging
import os
from collections.abc import Callable, Collection, Mapping
from datetime import datetime
from typing import Protocol

from edgewater.errors import FencedError, RetryError
from edgewater.limits import MIB
from edgewater.system.clock import Clock
from edgewater.system.processes.machine_memory import read_memory_bytes
from lake.commits import Commits
from lake.query.engine import QueryLimits
from lake.refresh.stored_tables import EngineContext, StoredTable
from lake.snapshots.catalog import CatalogEntry, sort_by_dependency
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import REFRESH, SLOTS, find_slot

from .final_tables import FinalTable
from .self_check import SelfCheck
from .slow_tables import SlowTables
from .sources.reader import SourceReader

_log = logging.getLogger("edgewater.worker")

_MACHINE_BYTES_PER_THREAD = 768 * MIB
"""Each of DuckDB's threads holds its own row group and hash table, and a small board has four cores."""


def build_refresh_limits(timeout_s: float = 120.0, memory_bytes: int = 1024 * MIB) -> QueryLimits:
    """Return limits whose error messages name the worker's settings."""
    threads = max(1, read_memory_bytes() // _MACHINE_BYTES_PER_THREAD)
    return QueryLimits(
        timeout_s,
        memory_bytes,
        threads if threads < (os.cpu_count() or 1) else None,
        timeout_option="refresh_timeout_s in [worker]",
        memory_option="refresh_memory_bytes_max in [worker]",
    )


DEFAULT_LIMITS = build_refresh_limits()


class _Table(Protocol):
    def run(self, snapshot: InternalSnapshot) -> bool:
        """Do the work that is due, and return True if a transaction was committed."""


class SqlEngine:
    """Refreshes the SQL tables whose names fall into `slots`. It is not thread-safe, except for setting `slots`.

    `watermark` returns a time such that a snapshot has every row received before it, or None. `retention_s` has the
    ages from the settings, by table. `limits` applies to each query. `self_check=False` turns off the self-check.
    With `job`, only the tables of the job with that id are refreshed. Two engines that share `slow_tables` divide the
    work: the one with `takes_slow` refreshes those tables, and the other one the rest.
    """

    def __init__(
        self,
        lake: Commits,
        clock: Clock,
        watermark: Callable[[InternalSnapshot], datetime | None] = lambda _: None,
        retention_s: Mapping[str, int] | None = None,
        limits: QueryLimits = DEFAULT_LIMITS,
        *,
        self_check: bool = True,
        job: str | None = None,
        slow_tables: SlowTables | None = None,
        takes_slow: bool = False,
    ) -> None:
        self.slots: Collection[int] = range(SLOTS)
        self._context = EngineContext(lake, clock, retention_s or {}, limits)
        self._self_check = SelfCheck(self._context) if self_check else None
        self._job = job
        self._slow_tables = slow_tables
        self._takes_slow = takes_slow
        self._watermark = watermark
        self._sources = SourceReader(clock)
        self._step_watermark: list[datetime | RetryError | None] = []
        self._tables: dict[str, tuple[CatalogEntry, _Table]] = {}

    def step(self) -> bool:
        """Give each table one turn, after the tables that it reads. Return True if it is worth calling again at once.

        Raise RetryError if the lake is unavailable.
        """
        if self._takes_slow and not self._slow_tables:
            self._tables = {}
            return False  # No table is slow, so this engine need not even read the catalog.

        lake = self._context.lake
        clock = self._context.clock
        lake.publish()  # The process that committed last may have died.
        snapshot = lake.snapshot(merged=False)
        has_committed = False
        self._step_watermark.clear()
        for name in self._update_tables(snapshot):
            entry, table = self._tables[name]
            # Progress that is ahead of the snapshot would not match its rows, or its catalog.
            if (
                entry not in snapshot.catalog
                or snapshot.progress.get_transaction(name + REFRESH) > snapshot.transaction
            ):
                continue

            started_s = clock.monotonic_s()
            try:
                if not table.run(snapshot):
                    continue
            except FencedError as error:
                _log.debug("the refresh of table %s starts again: %s", name, error)
            finally:
                if self._slow_tables is not None:
                    self._slow_tables.record(entry, clock.monotonic_s() - started_s)
            has_committed = True
            snapshot = lake.snapshot(merged=False)
        return self._run_self_check(snapshot) or has_committed

    def _run_self_check(self, snapshot: InternalSnapshot) -> bool:
        stored = [entry for entry, _ in self._tables.values() if entry.kind == "stored"]
        try:
            return self._self_check is not None and self._self_check.run(snapshot, stored)
        except FencedError as error:
            _log.debug("a finding of the self-check is out of date: %s", error)
            return False

    def _update_tables(self, snapshot: InternalSnapshot) -> list[str]:
        """Follow the catalog and the slots, and return the names of this engine's tables."""
        entries = {entry.name: entry for entry in snapshot.catalog if entry.kind in ("stored", "final")}
        reads = {name: view.reads for name, view in snapshot.saved_queries.items()}
        order = sort_by_dependency(reads | {name: entry.reads for name, entry in entries.items()})

        previous, self._tables = self._tables, {}
        for name in order:
            entry = entries.get(name)
            if entry is None or not self._owns(entry):
                continue
            if name in previous and previous[name][0] == entry:
                self._tables[name] = previous[name]
            else:
                self._tables[name] = entry, self._create_table(entry)
        return [*self._tables]

    def _owns(self, entry: CatalogEntry) -> bool:
        if find_slot(entry.name) not in self.slots or self._job not in (None, entry.job):
            return False
        return self._slow_tables is None or (entry in self._slow_tables) == self._takes_slow

    def _create_table(self, entry: CatalogEntry) -> _Table:
        if entry.kind == "final":
            return FinalTable(self._context, entry, self._get_watermark, self._sources)
        return StoredTable(self._context, entry)

    def _get_watermark(self, snapshot: InternalSnapshot) -> datetime | None:
        """Ask once per step, since each answer costs a request to the log. It also holds for later snapshots."""
        if not self._step_watermark:
            try:
                self._step_watermark.append(self._watermark(snapshot))
            except RetryError as error:
                self._step_watermark.append(error)
        if isinstance(answer := self._step_watermark[0], RetryError):
            raise answer
        return answer

"""Changing a table's files: rows into one new file, and the decision that takes the old files out and the new one in.

**Bounds**: a table whose files cannot be read is put aside for a while that doubles up to `ASIDE_S_MAX`. Where a
merge had too little memory, those of the next `ASIDE_S_MAX` get half as many rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

from edgewater.errors import FencedError, RejectError, RetryError
from edgewater.limits import MIB
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from lake.maintenance.compaction_plan import FileFacts
from lake.maintenance.file_merging import Source, rewritten
from lake.maintenance.report import Report
from lake.maintenance.table_cache import TableView, TableViews
from lake.stores import paths
from lake.stores.storage import Storage
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.records import Change, Decision, File, RemovedFile

__all__ = ["ASIDE_S_MAX", "Changing", "Policy"]

ASIDE_S_MAX = 3600.0

_ASIDE_S = 60.0
_ROWS_MAX = 20_000_000
_ROWS_MIN = 10_000


@dataclass(frozen=True, slots=True)
class Policy:
    """How maintenance is done: bytes of a merged file at most, memory of DuckDB in bytes, age limit in seconds by table
    name."""

    file_bytes: int = 128 * MIB
    memory_bytes: int = 256 * MIB
    retention_s: Mapping[str, int] = field(default_factory=dict)


@dataclass(slots=True)
class _Trouble:
    """A table is left alone until `until_s`."""

    backoff: Backoff = field(default_factory=lambda: Backoff(_ASIDE_S, ASIDE_S_MAX))
    until_s: float = 0.0


class Changing:
    """What merging and retention have in common; for one thread."""

    def __init__(
        self, storage: Storage, coordinator: Coordinator, clock: Clock, policy: Policy, report: Report
    ) -> None:
        self.storage = storage
        self.coordinator = coordinator
        self.clock = clock
        self.policy = policy
        self.report = report
        self.tables = TableViews(storage, coordinator, clock)
        self._troubles: dict[str, _Trouble] = {}
        self._fewer: dict[str, tuple[int, float]] = {}
        """Rows that a merge of a table may have, and until when."""

    def is_aside(self, view: TableView) -> bool:
        """Whether the table is left alone for now."""
        trouble = self._troubles.get(view.name)
        return trouble is not None and self.clock.monotonic_s() < trouble.until_s

    def rows_max(self, view: TableView) -> int:
        """Rows that a merge of the table may have."""
        rows, until_s = self._fewer.get(view.name, (_ROWS_MAX, 0.0))
        return rows if self.clock.monotonic_s() < until_s else _ROWS_MAX

    def take_fewer(self, view: TableView, rows: int) -> int | None:
        """A merge of `rows` rows had too little memory: how many the next may have, None when they are few already."""
        fewer = max(_ROWS_MIN, rows // 2)
        if fewer >= rows:
            return None
        self._fewer[view.name] = fewer, self.clock.monotonic_s() + ASIDE_S_MAX
        return fewer

    @contextmanager
    def attempt(self, view: TableView) -> Iterator[None]:
        """Around reading and writing of the table's rows: what fails is put aside."""
        try:
            yield
        except (RejectError, RetryError):
            trouble = self._troubles.setdefault(view.name, _Trouble())
            trouble.until_s = self.clock.monotonic_s() + trouble.backoff.next_s()
            raise
        if view.name in self._troubles:
            self._troubles[view.name].backoff.reset()

    def new_staging(self) -> str:
        """A staging id for what comes next."""
        return self.coordinator.view(lambda log_state: paths.new_staging(log_state.number))

    def written(
        self, staging: str, source: Source, rest: Callable[[], None], cutoff_us: int | None = None, expired: int = 0
    ) -> File:
        """See `rewritten`; what it raises leaves no file."""
        memory_bytes = self.policy.memory_bytes
        self.report.bytes_read += sum(file.size for file in source.files)
        try:
            file = rewritten(self.storage, source, staging, memory_bytes, rest, cutoff_us=cutoff_us, expired=expired)
        except BaseException:
            # Nobody but this call knows the id, and it will never be decided.
            self.storage.delete(paths.data_path(source.table, staging, 0))
            raise
        self.report.bytes_written += file.size
        return file

    def decided(
        self,
        staging: str,
        table: str,
        removes: tuple[FileFacts, ...],
        add: File | None,
        *,
        data_change: bool,
        note: str,
    ) -> int | None:
        """Decide and apply; the transaction's number, None when it was refused and what was written is gone, or when
        the log has forgotten whether it counts. RetryError: not known, or decided and not applied yet."""
        change = Change(
            adds=(add,) if add else (),
            removes=tuple(RemovedFile(file.path, file.size) for file in removes),
            data_change=data_change,
        )
        self.tables.forget(table)
        try:
            number = self.coordinator.commit(Decision(staging, {table: change}, note=note))
        except FencedError:
            self.report.given_up += 1
            # What is too old for the log to say may have counted: only an abort says that the file is nobody's.
            if self.coordinator.give_up(staging) and add is not None:
                self.storage.delete(paths.data_path(table, staging, 0))
            return None
        crash_point("lake.compact.after_decide")
        self.coordinator.apply()
        crash_point("lake.compact.after_apply")
        return number

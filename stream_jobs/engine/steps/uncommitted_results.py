"""Let a step's new results wait for their transaction as uncommitted rows (see `lake/uncommitted/uncommitted_rows.py`).

The waiting batch is exactly the transaction that would commit the results without a checkpoint. So any process may
commit it. Losing it is like a crash before that commit: the rows after the last checkpoint are processed again.

Guarantees: every transaction of the results' owner includes them, so no checkpoint is ahead of the committed results.
"""

from collections.abc import Mapping, Sequence

import pyarrow as pa
from msgspec.structs import replace

from edgewater.errors import FencedError
from lake.commits import Commits
from lake.refresh.replacement import Replacement
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import REFRESH, Progress
from lake.stores import paths
from lake.transaction_log.records import Decision

from .failures import CONVERSION_ERRORS
from .results import Range, drop_results
from .step_input import StepInput


class UncommittedResults:
    """The waiting results of the step with the id `step` in some slots. It is false while there are none.

    Attributes:
        progress: The progress that is committed with them, by slot.
    """

    def __init__(self, lake: Commits, step: str, delay_max_s: float) -> None:
        self._lake = lake
        self._step = step
        # In an object store, services poll for uncommitted rows, and only a worker's status makes them look sooner.
        self._delay_max_s = delay_max_s if lake.storage.options() is None else 0.0
        self._writer = lake.open_uncommitted_writer()
        self._rows: dict[str, pa.Table] = {}
        self._origins: dict[int, int] = {}
        self._due_s = 0.0
        self.progress: dict[int, Progress] = {}

    def __bool__(self) -> bool:
        return bool(self.progress)

    @property
    def file_name(self) -> str | None:
        return self._writer.get_store().file_name

    def can_wait(self, snapshot: InternalSnapshot) -> bool:
        """Return False if the commit is due, or if readers no longer see the waiting results."""
        if not self:
            return self._delay_max_s > 0
        return self._lake.clock.monotonic_s() < self._due_s and self.file_name in snapshot.uncommitted_file_names

    def expose(
        self, snapshot: InternalSnapshot, changes: Mapping[str, Replacement], progress: Mapping[int, Progress]
    ) -> bool:
        """Add the rows that `changes` append, and show them to readers. Return False if they must be committed."""
        batch_id = paths.new_id()
        progress = {slot: replace(item, batch_id=batch_id) for slot, item in progress.items()}
        links = [snapshot.progress.update_progress(self._step, item, slot) for slot, item in progress.items()]
        rows = {table: change.appended for table, change in self.prepend_to(changes).items()}
        if not self._writer.expose(rows, links):
            return False

        if not self:
            self._due_s = self._lake.clock.monotonic_s() + self._delay_max_s
        self._rows = rows
        self._origins = {link.partition: link.origin_transaction for link in links}
        self.progress = progress
        return True

    def drop(self, source: StepInput, ranges: Sequence[Range]) -> None:
        """Drop the results that a replay replaces. That makes the commit due, because uncommitted rows only grow."""
        for table, rows in self._rows.items():
            self._rows[table] = drop_results(source, rows, ranges)
            if self._rows[table].num_rows < rows.num_rows:
                self._due_s = float("-inf")

    def prepend_to(self, changes: Mapping[str, Replacement]) -> dict[str, Replacement]:
        """Return `changes` with the waiting results. Raise FencedError if those need a transaction of their own."""
        combined = dict(changes)
        for table, rows in self._rows.items():
            change = changes.get(table, Replacement())
            appended = rows if change.appended is None else self._concatenate(table, [rows, change.appended])
            combined[table] = Replacement(appended, change.removal)
        return combined

    def _concatenate(self, table: str, parts: Sequence[pa.Table]) -> pa.Table:
        try:
            if parts[0].schema != parts[1].schema:
                parts = [self._lake.check(table, part) for part in parts]
            return pa.concat_tables(parts, promote_options="permissive").combine_chunks()
        except CONVERSION_ERRORS as error:
            raise FencedError(f"the new results for {table} have other types than the waiting ones: {error}") from None

    def find_commit(self, snapshot: InternalSnapshot) -> int | None:
        """Return the transaction in which another process has committed exactly these results, or None."""
        if not self:
            return None

        slot, origin = min(self._origins.items())
        number = snapshot.progress.get_transaction(self._step + REFRESH, slot)
        if number == origin:
            return None  # Nothing has been committed since.

        stored = snapshot.progress.read_progress(self._step, slot) or Progress()
        record = self._lake.read_record(number)
        if stored.batch_id != self.progress[slot].batch_id or record is None or not isinstance(record.body, Decision):
            return None

        # A later transaction, such as an erasure, repeats the progress in order to fence the engine.
        origins = {link.partition: link.origin for link in record.body.links if link.job == self._step + REFRESH}
        return number if origins == self._origins else None

    def clear(self) -> None:
        """Forget the results after their commit. Readers need the file until that is published."""
        self._rows = {}
        self.progress = {}

    def delete_unused_file(self, snapshot: InternalSnapshot) -> None:
        if self.file_name not in snapshot.uncommitted_file_names:
            self._writer.get_store().delete_own()

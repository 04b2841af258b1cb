"""Carry out the deletions that `row_changes.py` has queued, if this machine can reach the lake.

The rows to keep are read from the store when a deletion is carried out, and it first waits until the lake has all rows
that were sent. So it can be repeated after a crash, or postponed while more files are imported.

Limits: one transaction of the lake covers at most TRANSACTION_ROWS rows, unless a single range has more.
"""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from edgewater.errors import StopError
from edgewater.install_advice import advise_install
from edgewater.protocol.imported_rows import ImportedRows, RowKey, RowRange
from edgewater.system.crash_points import crash_point

from .import_store import ImportStore
from .row_store import RowStore
from .series import count_keys, cut_series

TRANSACTION_ROWS = 150_000
"""Rebuilding the minutes takes up to 2 kB of memory for each deleted reading."""


class _Deletion(NamedTuple):
    id: int
    holder: int
    rows: int
    range: RowRange


class LakeDeletions:
    """The queued deletions of a store. `open_lake` returns None if there is no lake here."""

    def __init__(self, store: ImportStore, open_lake: Callable[[], ImportedRows | None], timeout_s: float) -> None:
        self._store = store
        self._open_lake = open_lake
        self._timeout_s = timeout_s
        self._lagging_jobs: set[str] = set()
        self._has_deleted = False

    @functools.cached_property
    def _lake(self) -> ImportedRows | None:
        return self._open_lake()

    def close(self) -> None:
        if vars(self).get("_lake") is not None:
            self.require_lake().close()

    def get_lake(self) -> ImportedRows | None:
        return self._lake

    def require_lake(self) -> ImportedRows:
        """Return the lake, or raise StopError if there is none here."""
        if self._lake is None:
            raise StopError(
                "imported rows can be deleted only where the lake can be opened: "
                f"{advise_install('lake')}, and set "
                "EDGEWATER_WORKER__LAKE to the folder or bucket of the stack behind the broker"
            )
        return self._lake

    @property
    def has_lake(self) -> bool:
        return self._lake is not None

    def last_id(self) -> int:
        """Return the id of the newest queued deletion, or 0 if there is none."""
        return int(self._store.execute("SELECT coalesce(max(id), 0) FROM deletions").fetchone()[0])

    def _list(self, after: int = 0) -> list[_Deletion]:
        rows = self._store.execute(
            "SELECT deletions.id, holder, deletions.rows, tag, deletions.device, stream, first, last FROM deletions "
            "JOIN imports ON imports.id = holder WHERE deletions.id > ? ORDER BY deletions.device, first",
            (after,),
        )
        return [_Deletion(row[0], row[1], row[2], RowRange(*row[3:])) for row in rows]

    def check(self, after: int, *, wait: bool) -> None:
        """Raise StopError if the deletions with ids above `after` are impossible. `wait` includes `wait_for`."""
        if deletions := self._list(after):
            if wait:
                self._wait_for(deletions)
            self.require_lake().check_deletable([deletion.range for deletion in deletions])

    def _wait_for(self, deletions: list[_Deletion]) -> None:
        sessions = self._store.read_sessions({deletion.range.device for deletion in deletions})
        self._lagging_jobs.update(self.require_lake().wait_for(sessions, self._timeout_s))

    def run(self) -> None:
        """Carry out all deletions. The backlog must have been drained. Raise StopError or RetryError on failure."""
        deletions = self._list()
        if deletions:
            self._wait_for(deletions)
        group: list[_Deletion] = []
        rows = 0
        for deletion in deletions:
            if group and rows + deletion.rows > TRANSACTION_ROWS:
                self._delete(group)
                group = []
                rows = 0
            group.append(deletion)
            rows += deletion.rows
        if group:
            self._delete(group)

    def _delete(self, group: list[_Deletion]) -> None:
        crash_point("import.delete.before")
        self.require_lake().delete({deletion.range: self._read_kept_rows(deletion) for deletion in group})
        self._has_deleted = True
        crash_point("import.delete.after")
        with self._store.transaction() as database:
            database.executemany("DELETE FROM deletions WHERE id = ?", [(deletion.id,) for deletion in group])

    def _read_kept_rows(self, deletion: _Deletion) -> Counter[RowKey]:
        _, device, stream, first, last = deletion.range
        rows = RowStore(self._store)
        blocks = rows.find("sent", within=(first, last), holder=deletion.holder, device=device, stream=stream)
        return count_keys(
            series for block in blocks for series in cut_series(rows.read(block), (first, last + 1)).get(1, [])
        )

    def list_warnings(self) -> list[str]:
        """Return a sentence for each place that may still have rows that should be gone, or their results."""
        warnings = []
        if self.last_id() and not self.has_lake:
            warnings.append(
                "the tables still have the first version of a last line that has changed, because the lake cannot be "
                "opened here; the next import into this --dir with EDGEWATER_WORKER__LAKE set deletes it"
            )
        return warnings + (self.list_lasting_results() if self._has_deleted else [])

    def list_lasting_results(self) -> list[str]:
        """Return a sentence for each kind of result that does not follow the deletions. They must have been checked."""
        warnings = []
        if tables := self.require_lake().list_unreachable_tables():
            warnings.append(
                f"results in {', '.join(tables)} are unchanged, because they are final or come from a step that does "
                "not keep device, epoch, seq and row"
            )
        if self._lagging_jobs:
            warnings.append(
                f"these jobs have not read the deleted rows from the log yet, and their steps will still get them: "
                f"{', '.join(sorted(self._lagging_jobs))}"
            )
        return warnings

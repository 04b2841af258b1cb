"""Divide a lake's files among the workers that merge and summarize them.

Kafka's group gives each worker some of the slots. A file belongs to the slot of its name. All files of a small or
derived table belong to the slot of the table's name, and those of the stored hours to the leader, which refreshes them.

A slot may have no working owner, and each owner leaves a few small files behind. So the leader also takes any file that
is overdue. A file's wait starts when the leader first sees it. In a divided table, it starts again whenever another
process removes a file of the same slot, because a large file rightly waits long for others of its size.

Guarantees: ownership only avoids wasted work. If two processes merge the same file, the second commit is rejected.

Limits: the leader keeps one time for each file.
"""

from collections.abc import Collection, Iterable

from edgewater.limits import MIB
from edgewater.system.clock import Clock
from lake.compaction.compaction_plan import FILES_MIN, FileStats
from lake.maintenance.table_cache import CachedTable
from lake.snapshots.progress import SLOTS, find_slot
from lake.tables.schema import STORED_HOURS

DIVIDED_TABLE_BYTES_MIN = 8 * MIB
"""Several owners would leave a smaller table with more files than it is worth."""
WAIT_S_MIN = 60.0
WAIT_S_MAX = 600.0

_WAIT_S_PER_ROW = 0.0002
"""A large file waits longer, because its owner may be in the middle of a long merge."""


class FileOwnership:
    """Selects the files on which this process may work. It is not thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._slots: Collection[int] | None = None
        self._derived: Collection[str] = ()
        self._is_leader = False
        self._waiting_since_s: dict[str, dict[str, float]] = {}

    def assign(self, slots: Collection[int] | None, derived: Collection[str], *, is_leader: bool) -> None:
        """Set this process's slots, and the names of the derived tables. With None, the leader owns all files."""
        self._slots = slots
        self._derived = derived
        self._is_leader = is_leader

    @property
    def is_shared(self) -> bool:
        """True if maintenance is divided by slots, and this process does not have all of them."""
        return self._slots is not None and len(self._slots) < SLOTS

    def select_files(self, table: CachedTable) -> list[FileStats]:
        """Return the files of `table` that this process owns, and if it is the leader, those that are overdue."""
        slots = self._slots
        if slots is None or table.name == STORED_HOURS:
            return list(table.files) if self._is_leader else []

        is_divided = self._is_divided(table)
        if not self.is_shared or (not is_divided and find_slot(table.name) in slots):
            self._waiting_since_s.pop(table.name, None)
            return list(table.files)

        overdue = self._find_overdue_paths(table, is_divided=is_divided) if self._is_leader else set()
        return [file for file in table.files if file.path in overdue or (is_divided and find_slot(file.path) in slots)]

    def guess_own_paths(self, name: str, file_paths: Iterable[str], cached: CachedTable | None) -> set[str]:
        """Return those files of the table `name` that this process may own, or none if they are too few to merge.

        This needs no request to the storage. Only the table's Delta log has the sizes that settle the question.
        """
        slots = self._slots or ()
        own_paths: set[str] = set()
        if name == STORED_HOURS:
            return own_paths

        if find_slot(name) in slots and (cached is None or not self._is_divided(cached)):
            own_paths = set(file_paths)
        elif name not in self._derived:
            own_paths = {path for path in file_paths if find_slot(path) in slots}
        return own_paths if len(own_paths) >= FILES_MIN else set()

    def forget_files(self, name: str, files: Iterable[FileStats]) -> None:
        """Note that this process is removing `files`, so that their absence is not taken for their owner's work."""
        waiting_since_s = self._waiting_since_s.get(name, {})
        for file in files:
            waiting_since_s.pop(file.path, None)

    def _is_divided(self, table: CachedTable) -> bool:
        # Each merge in a derived table can make a refresh start again.
        return table.name not in self._derived and sum(file.size for file in table.files) >= DIVIDED_TABLE_BYTES_MIN

    def _find_overdue_paths(self, table: CachedTable, *, is_divided: bool) -> set[str]:
        now_s = self._clock.monotonic_s()
        previous_s = self._waiting_since_s.get(table.name, {})
        waiting_since_s = {file.path: previous_s.get(file.path, now_s) for file in table.files}
        self._waiting_since_s[table.name] = waiting_since_s

        removed_paths = previous_s.keys() - waiting_since_s.keys()
        if is_divided and removed_paths:
            active_slots = {find_slot(path) for path in removed_paths}
            for path in waiting_since_s:
                if find_slot(path) in active_slots:
                    waiting_since_s[path] = now_s

        return {file.path for file in table.files if now_s >= waiting_since_s[file.path] + _compute_wait_s(file)}


def _compute_wait_s(file: FileStats) -> float:
    return min(WAIT_S_MIN + file.rows * _WAIT_S_PER_ROW, WAIT_S_MAX)

"""Simulated lake storage: an object store, or a directory that may lose any unsynced change in `power_lost`.

Processes access it through the storage and Delta table fakes of `tests.simulation.lake_transaction`.
"""

import random
from collections.abc import Callable

from lake.stores import paths as layout
from tests.simulation.lake_transaction.delta_table import conflicts
from tests.simulation.lake_transaction.operations import FAILED, LOST, RETRIED, Answer, Operation


class Store:
    """All objects, by folder and name."""

    def __init__(
        self, directory: bool, recorded: Callable[[str, bytes], None], committed: Callable[[str, bytes], None]
    ) -> None:
        self.directory = directory
        self.folders: dict[str, dict[str, bytes]] = {}
        self.volatile: dict[str, bytes | None] = {}
        """Names that a power loss may take back to what they were before."""
        self.unsynced: set[str] = set()
        """Files that a power loss may cut short."""
        self.versions: dict[str, int] = {}
        self._locks: dict[str, str] = {}
        self._recorded, self._committed = recorded, committed

    def perform(self, name: str, operation: Operation, outcome: str = "done") -> Answer:
        """Carry out one operation of the process `name`; `outcome` says what becomes of a put or a commit."""
        kind, *arguments = operation
        if outcome == FAILED:
            return FAILED
        answer = getattr(self, f"_{kind}")(name, *arguments)
        return outcome if outcome in (LOST, RETRIED) and answer is not False else answer

    def content(self, path: str) -> bytes | None:
        """An object."""
        folder, _, name = path.rpartition("/")
        return self.folders.get(folder, {}).get(name)

    def _store(self, path: str, content: bytes | None) -> None:
        folder, _, name = path.rpartition("/")
        if content is None:
            self.folders.get(folder, {}).pop(name, None)
        else:
            self.folders.setdefault(folder, {})[name] = content

    def _read(self, name: str, path: str) -> bytes | None:
        return self.content(path)

    def _list(self, name: str, folder: str) -> tuple[str, ...]:
        return tuple(sorted(self.folders.get(folder, ())))

    def _write(self, name: str, path: str, content: bytes) -> None:
        self._store(path, content)
        if self.directory:
            self.volatile.setdefault(path, None)
            self.unsynced.add(path)

    def _put(self, name: str, path: str, content: bytes) -> bool:
        if self.content(path) is not None:
            return False
        table, _, is_version = path.partition("/_delta_log/")
        if is_version:
            self._committed(table, content)
        self._store(path, content)
        folder, _, _ = path.rpartition("/")
        if folder == layout.TRANSACTIONS:
            self._recorded(path, content)
        if is_version:
            self.count_versions(table)
        return True

    def _link(self, name: str, path: str, content: bytes) -> bool:
        if not self._put(name, path, content):
            return False
        self.volatile.setdefault(path, None)
        return True

    def _sync(self, name: str, folder: str) -> None:
        for path in [path for path in self.volatile if path.rpartition("/")[0] == folder]:
            del self.volatile[path]

    def _sync_files(self, name: str, paths: tuple[str, ...]) -> None:
        self.unsynced -= set(paths)
        for folder in {path.rpartition("/")[0] for path in paths}:
            self._sync(name, folder)

    def _delete(self, name: str, path: str) -> None:
        content = self.content(path)
        if content is None:
            return
        self._store(path, None)
        self.unsynced.discard(path)
        if self.directory:
            self.volatile.setdefault(path, content)
        table, _, _ = path.partition("/_delta_log/")
        if table in self.versions:
            self.count_versions(table)

    def _lock(self, name: str, folder: str) -> bool:
        return self._locks.setdefault(folder, name) == name

    def _unlock(self, name: str, folder: str) -> None:
        self._locks.pop(folder, None)

    def killed(self, name: str) -> None:
        """A process is gone, and its locks with it."""
        self._locks = {folder: owner for folder, owner in self._locks.items() if owner != name}

    # Delta tables

    def commits(self, table: str, count: int) -> tuple[bytes, ...]:
        """The first `count` versions of a table."""
        found = self.folders.get(f"{table}/_delta_log", {})
        return tuple(found[f"{number:020d}.json"] for number in range(count))

    def count_versions(self, table: str) -> None:
        """Count a table's versions anew, up to the first that is missing."""
        found = self.folders.get(f"{table}/_delta_log", {})
        count = 0
        while f"{count:020d}.json" in found:
            count += 1
        self.versions[table] = count

    def _load(self, name: str, table: str, version: int | None) -> tuple[bytes, ...] | None:
        count = self.versions.get(table, 0)
        wanted = count if version is None else version + 1
        found = self.folders.get(f"{table}/_delta_log", {})
        first = found.get(f"{0:020d}.json")
        if wanted > count or first == b"" or (version is None and len(found) > count):
            return None
        return self.commits(table, wanted)

    def _commit(self, name: str, table: str, base: int, content: bytes) -> bool:
        count = self.versions.get(table, 0)
        if base < 0 < count or conflicts(content, self.commits(table, count)[base + 1 :]):
            return False
        path = f"{table}/_delta_log/{count:020d}.json"
        self._committed(table, content)
        self._store(path, content)
        self.versions[table] = count + 1
        if self.directory:
            self.volatile.setdefault(path, None)
            self.unsynced.add(path)
        return True

    # Power

    def power_lost(self, lot: random.Random) -> list[str]:
        """Everything stops; what was lost."""
        lost = []
        for path in sorted({*self.volatile, *self.unsynced}):
            ways = ["kept", "kept"]
            if path in self.volatile:
                ways.append("taken back")
            if path in self.unsynced:
                ways.append("cut short")
            way = lot.choice(ways)
            if way == "cut short" and self.content(path) is not None:
                self._store(path, b"")
            elif way == "taken back":
                self._store(path, self.volatile[path])
            if way != "kept":
                lost.append(f"{path} {way}")
        self.volatile, self.unsynced, self._locks = {}, set(), {}
        for table in self.versions:
            self.count_versions(table)
        return lost

"""The storage and tables that the model's processes share, and the effect of power loss on them.

Visibility and durability are tracked separately. A link or unlink may be undone until its directory is synced, and a
Delta commit may be truncated until its file is synced. The full history of transaction records, including deleted ones,
is kept for `checks`.
"""

import itertools
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from lake.stores import paths as layout
from lake.transaction_log.log_state import LakeParameters

from . import checks
from .delta_table import conflicts
from .operations import FAILED, LOST, RETRIED, Answer, Operation

Outcome = str
_LOSSES_MAX = 32


@dataclass(frozen=True)
class WorldKind:
    """What is the same for all states of a model.

    `directory`: link and sync, else conditional puts; `power`: names may be lost; `cleans`: records, checkpoints and
    files may be deleted; `lost`: how many replies may get lost; `takeovers`: how often a lease may be taken from a
    holder that may well be alive.
    """

    directory: bool = True
    power: bool = False
    cleans: bool = False
    lost: int = 0
    takeovers: int = 1
    parameters: LakeParameters = field(default_factory=LakeParameters)


@dataclass
class World:
    """One state of the world."""

    kind: WorldKind
    objects: dict[str, bytes] = field(default_factory=dict)
    volatile: dict[str, bytes | None] = field(default_factory=dict)
    """Names that a power loss may take back to what they were before."""
    unsynced: frozenset[str] = frozenset()
    """Files of Delta logs that a power loss may cut short."""
    versions: dict[str, int] = field(default_factory=dict)
    """How many versions each table has."""
    history: tuple[bytes, ...] = ()
    """The records that are the log."""
    written: dict[str, bytes] = field(default_factory=dict)
    """Every data file that ever was."""
    acknowledged: frozenset[tuple[str, int]] = frozenset()
    fenced: frozenset[str] = frozenset()
    seen: frozenset[tuple[str, int]] = frozenset()
    """The newest snapshot that each reader saw."""
    lost: int = 0
    takeovers: int = 0
    locks: frozenset[tuple[str, str]] = frozenset()
    """Folders, each with the process that is alone in it."""
    stored: int = 0
    """The exclusive or of the hashes of all objects."""

    @property
    def parameters(self) -> LakeParameters:
        """What the lake was made with."""
        return self.kind.parameters

    def copy(self) -> World:
        """The same state, to go on in another way."""
        other = World.__new__(World)
        other.__dict__.update(self.__dict__)
        other.objects, other.volatile = self.objects.copy(), self.volatile.copy()
        other.versions, other.written = self.versions.copy(), self.written.copy()
        return other

    def storage_key(self) -> int:
        """Equal when a new process could not tell the two apart, and the checks could not either."""
        return hash(
            (
                self.stored,
                frozenset(self.volatile.items()),
                self.unsynced,
                self.history,
                self.acknowledged,
                self.fenced,
            )
        )

    def key(self) -> tuple[object, ...]:
        """Equal for equal states; the storage's key comes first."""
        return self.storage_key(), self.lost, self.takeovers, self.seen, self.locks

    def is_immediate(self, operation: Operation) -> bool:
        """Whether nobody else can notice or change when this operation takes place, so that it needs no step."""
        kind = operation[0]
        if kind == "emit":
            return True
        if kind in ("sync", "sync_files"):
            return not self.kind.power
        if kind == "write":
            return not self.kind.cleans
        if kind == "list":
            return not self.kind.cleans
        if kind == "read":
            path = operation[1]
            if "/_delta_log/" in path:
                return not self.kind.power or path.endswith("_last_checkpoint")
            return path in self.objects and not self.kind.cleans
        return False

    def outcomes(self, operation: Operation) -> tuple[Outcome, ...]:
        """What may become of an operation."""
        kind = operation[0]
        if kind == "free":
            return ("no", "yes") if self.takeovers < self.kind.takeovers else ("no",)
        if self.lost < self.kind.lost and not self.kind.directory:
            if kind == "put":
                return ("done", LOST, FAILED, RETRIED)
            if kind == "commit":
                return ("done", LOST, RETRIED)
        return ("done",)

    def perform(self, name: str, operation: Operation, outcome: Outcome = "done") -> Answer:
        """Carry out one operation of the process `name`; its answer. `ViolationError` when something is wrong now."""
        kind, *arguments = operation
        if outcome in (LOST, FAILED, RETRIED):
            self.lost += 1
        if outcome == FAILED:
            return FAILED
        if kind == "free":
            self.takeovers += outcome == "yes"
            return outcome == "yes"
        answer = getattr(self, f"_{kind}")(name, *arguments)
        return outcome if outcome in (LOST, RETRIED) and answer is not False else answer

    def _store(self, path: str, content: bytes | None) -> None:
        """Put an object in place of another, or (None) remove it."""
        before = self.objects.pop(path, None)
        if before is not None:
            self.stored ^= hash((path, before))
        if content is not None:
            self.objects[path] = content
            self.stored ^= hash((path, content))

    def _emit(self, name: str, *event: Any) -> None:
        checks.learned(self, name, event)

    def _read(self, name: str, path: str) -> bytes | None:
        return self.objects.get(path)

    def _list(self, name: str, folder: str) -> tuple[str, ...]:
        heads = (path.rpartition("/") for path in self.objects)
        return tuple(sorted(last for head, _, last in heads if head == folder))

    def _write(self, name: str, path: str, content: bytes) -> None:
        assert path not in self.objects
        self.written[path] = content
        self._store(path, content)

    def _put(self, name: str, path: str, content: bytes) -> bool:
        if path in self.objects:
            return False
        self._store(path, content)
        self._is_record(path, content)
        table, _, is_version = path.partition("/_delta_log/")
        if is_version:
            self.count_versions(table)
            checks.committed(self, table, content)
        return True

    def _link(self, name: str, path: str, content: bytes) -> bool:
        if not self._put(name, path, content):
            return False
        if self.kind.power:
            self.volatile.setdefault(path, None)
        return True

    def _is_record(self, path: str, content: bytes) -> None:
        folder, _, last = path.rpartition("/")
        if folder != layout.TRANSACTIONS:
            return
        (number,) = layout.parse_record_numbers([last])
        if number <= len(self.history):
            return  # a late writer's, put into the cleaned range: whoever takes it for the log is found out
        if number > len(self.history) + 1:
            checks.violation(f"record {number} is made, and there is no {number - 1}: the numbers have a gap")
        self.history = (*self.history, content)
        checks.recorded(self)

    def _sync(self, name: str, folder: str) -> None:
        for path in [path for path in self.volatile if path.rpartition("/")[0] == folder]:
            del self.volatile[path]

    def _sync_files(self, name: str, paths: tuple[str, ...]) -> None:
        self.unsynced -= set(paths)
        for folder in {path.rpartition("/")[0] for path in paths}:
            self._sync(name, folder)

    def _delete(self, name: str, path: str) -> None:
        content = self.objects.get(path)
        if content is None:
            return
        self._store(path, None)
        self.unsynced -= {path}
        if self.kind.power:
            self.volatile.setdefault(path, content)
        if path in self.written:
            checks.deleted(self, path)
        table, _, _ = path.partition("/_delta_log/")
        if table in self.versions:
            self.count_versions(table)

    def _lock(self, name: str, folder: str) -> bool:
        if any(locked == folder for locked, _ in self.locks):
            return False
        self.locks |= {(folder, name)}
        return True

    def _unlock(self, name: str, folder: str) -> None:
        self.locks -= {(folder, name)}

    def killed(self, name: str) -> None:
        """A process is gone, and its locks with it."""
        self.locks = frozenset(lock for lock in self.locks if lock[1] != name)

    def _load(self, name: str, table: str, version: int | None) -> tuple[bytes, ...] | None:
        count = self.versions.get(table, 0)
        wanted = count if version is None else version + 1
        if wanted > count or (self.kind.power and not self.is_readable(table, latest=version is None)):
            return None
        return self.commits(table, wanted)

    def commits(self, table: str, count: int) -> tuple[bytes, ...]:
        """The first `count` versions of a table."""
        return tuple(self.objects[f"{table}/_delta_log/{number:020d}.json"] for number in range(count))

    def count_versions(self, table: str) -> None:
        """Count a table's versions anew, up to the first that is missing."""
        count = 0
        while f"{table}/_delta_log/{count:020d}.json" in self.objects:
            count += 1
        self.versions[table] = count

    def is_readable(self, table: str, *, latest: bool) -> bool:
        """Whether a table has its first version whole and, for the latest, none missing in between."""
        numbers = layout.parse_record_numbers(list(self._list("", f"{table}/_delta_log")))
        first = self.objects.get(f"{table}/_delta_log/{0:020d}.json")
        return first != b"" and not (latest and len(numbers) > self.versions.get(table, 0))

    def _commit(self, name: str, table: str, base: int, content: bytes) -> bool:
        count = self.versions.get(table, 0)
        if base < 0 < count or conflicts(content, self.commits(table, count)[base + 1 :]):
            return False
        path = f"{table}/_delta_log/{count:020d}.json"
        self._store(path, content)
        self.versions[table] = count + 1
        if self.kind.power:
            self.volatile.setdefault(path, None)
            self.unsynced |= {path}
        checks.committed(self, table, content)
        return True

    def cut_short(self, path: str) -> None:
        """A power loss has left a name without content."""
        assert path in self.objects
        self._store(path, b"")

    def after_power_losses(self) -> Iterator[tuple[str, World]]:
        """What may be left when everything stops now: each way to lose what is volatile, with a name for it."""
        choices: list[list[tuple[str, str]]] = []
        for path in sorted({*self.volatile, *self.unsynced}):
            ways = ["kept"]
            if path in self.volatile:
                ways.append("taken back")
            if path in self.unsynced:
                ways.append("cut short")
            choices.append([(path, way) for way in ways])
        for combination in itertools.islice(itertools.product(*choices), 1, 1 + _LOSSES_MAX):
            yield ", ".join(f"{path} {way}" for path, way in combination if way != "kept"), self._after(combination)

    def _after(self, combination: tuple[tuple[str, str], ...]) -> World:
        after = self.copy()
        after.volatile, after.unsynced, after.locks = {}, frozenset(), frozenset()
        for path, way in combination:
            if way == "cut short":
                after.cut_short(path)
            elif way == "taken back":
                after._store(path, self.volatile[path])
        for table in self.versions:
            after.count_versions(table)
        checks.power_lost(after)
        return after

"""Helpers for transaction log tests: hand-built records, a directory-backed log and storage that fails on demand."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import BinaryIO

from edgewater.errors import RetryError
from edgewater.system.clock import ManualClock
from lake.stores.storage import DirectoryStorage
from lake.transaction_log.log import TransactionLog
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import (
    RECORD_FORMAT,
    VERSION,
    Abort,
    Column,
    Decision,
    File,
    JobState,
    Lease,
    Publication,
    Record,
    RecordBody,
    RemovedFile,
    StoredPositionUpdate,
    TableChange,
)

__all__ = [
    "AT_US",
    "COLUMNS",
    "FaultyStorage",
    "HandmadeLog",
    "MemoryStorage",
    "decision",
    "lease",
    "open_log",
    "staging",
]

AT_US = 1_790_000_000_000_000
COLUMNS = (Column("ts", "timestamp"), Column("value", "double"))


def staging(name: str, base: int = 0) -> str:
    """A staging id that is `name` in hexadecimal, of `base`."""
    return f"{base:016x}-{name.encode().hex():0>32}"


def decision(
    name: str,
    *,
    origin: int | None = None,
    base: int = 0,
    adds: tuple[str, ...] = (),
    removes: tuple[str, ...] = (),
    schema: tuple[Column, ...] | None = COLUMNS,
    partition: int = 0,
) -> Decision:
    """A decision of staging id `name` over table `t`; with `origin`, a link of job `j` too."""
    change = TableChange(
        schema=schema,
        adds=tuple(File(path, 10, {"numRecords": 1}) for path in adds),
        removes=tuple(RemovedFile(path, 10) for path in removes),
    )
    links = () if origin is None else (StoredPositionUpdate("j", partition, origin, 7, "topic", JobState()),)
    return Decision(staging(name, base), {"t": change} if adds or removes or schema else {}, links)


def lease(replaces: int, holder: str = "h", duration_ms: int = 10_000) -> Lease:
    """A lease of a holder at no place."""
    return Lease(replaces, holder, duration_ms, "", "")


class HandmadeLog:
    """The state of a log that numbers what it is given."""

    def __init__(self, parameters: LakeParameters | None = None) -> None:
        self.state = LogState(parameters or LakeParameters())
        self.at_us = AT_US

    def give(self, body: RecordBody) -> str | None:
        """LogState `body` as the next record; the reason if it is void."""
        number = self.state.number + 1
        return self.state.apply(Record(RECORD_FORMAT, VERSION, number, f"{number:032x}", self.at_us, "test", body))

    def publish(self, through: int, lease_number: int | None = None) -> str | None:
        """Publish up to `through`, under the present lease unless told otherwise."""
        present = self.state.lease.number if self.state.lease else 0
        return self.give(Publication(present if lease_number is None else lease_number, through, {"t": through}))

    def abort(self, name: str, base: int = 0) -> str | None:
        """Abort the staging id `name`."""
        return self.give(Abort(staging(name, base)))


class FaultyStorage(DirectoryStorage):
    """A directory whose `create` calls `before` and `after` around itself, which may raise, wait or write."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.before: Callable[[str], None] = lambda path: None
        self.after: Callable[[str], None] = lambda path: None

    def create(self, path: str, content: bytes, point: str) -> bool:
        self.before(path)
        created = super().create(path, content, point)
        self.after(path)
        return created

    def lose_the_next_answer(self) -> None:
        """The next `create` takes place, and its caller hears of a failure."""

        def lose(path: str) -> None:
            self.after = lambda path: None
            raise RetryError(f"no answer for {path}")

        self.after = lose


def open_log(root: Path, storage: DirectoryStorage | None = None) -> TransactionLog:
    """A transaction log in `root`."""
    storage = storage or DirectoryStorage(root)
    storage.make_folders()
    return TransactionLog(storage, LakeParameters(), ManualClock(AT_US), "test")


class MemoryStorage:
    """Storage in a dictionary, shared by all who hold it. `create` calls `around("before")` and `around("after")`."""

    def __init__(self, around: Callable[[str], None]) -> None:
        self.objects: dict[str, bytes] = {}
        self._around = around

    def create(self, path: str, content: bytes, point: str) -> bool:
        """As a directory's, between the two calls of `around`."""
        self._around("before")
        created = path not in self.objects
        self.objects.setdefault(path, content)
        self._around("after")
        return created

    def read(self, path: str) -> bytes | None:
        """The content."""
        return self.objects.get(path)

    def list(self, folder: str) -> list[str]:
        """Names right below `folder`."""
        heads = (path.rpartition("/") for path in self.objects)
        return [name for head, _, name in heads if head == folder]

    def delete(self, path: str) -> None:
        """Forget it."""
        self.objects.pop(path, None)

    def sync(self, folder: str) -> None:
        """Memory is as durable as it gets here."""

    def lock_exclusively(self, folder: str) -> AbstractContextManager[None]:
        """Nobody waits here."""
        return nullcontext()

    def queue_for_write(self, folder: str) -> AbstractContextManager[None]:
        """Nobody waits here."""
        return nullcontext()

    def open_output(self, path: str) -> BinaryIO:
        """Not used by the log."""
        raise NotImplementedError

    def sync_files(self, paths: Iterable[str]) -> None:
        """Not used by the log."""
        raise NotImplementedError

    def size(self, path: str) -> int | None:
        """Bytes of an object."""
        content = self.objects.get(path)
        return None if content is None else len(content)

    def clock_ahead_s(self) -> float:
        """Everybody has one clock."""
        return 0.0

    def location(self, path: str) -> str:
        """Not used by the log."""
        return f"memory:{path}"

    def make_folders(self) -> None:
        """A dictionary has none."""

    def options(self) -> None:
        """Not used by the log."""

    def filesystem(self) -> None:
        """Not used by the log."""

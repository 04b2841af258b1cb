"""Helpers for transaction log tests: hand-built records, a directory-backed log and storage that fails on demand."""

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

AT_US = 1_790_000_000_000_000
COLUMNS = (Column("ts", "timestamp"), Column("value", "double"))


def make_staging_id(name: str, base: int = 0) -> str:
    """Return a staging ID made of `base` and `name` in hexadecimal."""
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
    """Return a commit record for table `t` with staging ID `name`. With `origin`, it also advances job `j`."""
    change = TableChange(
        schema=schema,
        adds=tuple(File(path, 10, {"numRecords": 1}) for path in adds),
        removes=tuple(RemovedFile(path, 10) for path in removes),
    )
    links = () if origin is None else (StoredPositionUpdate("j", partition, origin, 7, "topic", JobState()),)
    return Decision(make_staging_id(name, base), {"t": change} if adds or removes or schema else {}, links)


def lease(replaces: int, holder: str = "h", duration_ms: int = 10_000) -> Lease:
    """Return a lease whose holder has no location."""
    return Lease(replaces, holder, duration_ms, "", "")


class HandmadeLog:
    """A transaction log state to which a test applies records by hand. It numbers them in order."""

    def __init__(self, parameters: LakeParameters | None = None) -> None:
        self.state = LogState(parameters or LakeParameters())
        self.at_us = AT_US

    def apply_record(self, body: RecordBody) -> str | None:
        """Apply `body` as the next record. Return the reason if the record is void, otherwise None."""
        number = self.state.number + 1
        return self.state.apply(Record(RECORD_FORMAT, VERSION, number, f"{number:032x}", self.at_us, "test", body))

    def publish(self, through: int, lease_number: int | None = None) -> str | None:
        """Publish up to transaction `through`, under the current lease unless `lease_number` is given."""
        present = self.state.lease.number if self.state.lease else 0
        return self.apply_record(
            Publication(present if lease_number is None else lease_number, through, {"t": through})
        )

    def abort(self, name: str, base: int = 0) -> str | None:
        """Abort the staging id `name`."""
        return self.apply_record(Abort(make_staging_id(name, base)))


class FaultyStorage(DirectoryStorage):
    """Local storage that calls the hooks `before` and `after` around `create`. They may raise, wait or write."""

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
        """Make the next `create` succeed but report a failure to its caller."""

        def lose(path: str) -> None:
            self.after = lambda path: None
            raise RetryError(f"no answer for {path}")

        self.after = lose


def open_log(root: Path, storage: DirectoryStorage | None = None) -> TransactionLog:
    """Open a transaction log in `root`."""
    storage = storage or DirectoryStorage(root)
    storage.make_folders()
    return TransactionLog(storage, LakeParameters(), ManualClock(AT_US), "test")


class MemoryStorage:
    """Storage in a dictionary. `create` calls `around("before")` and `around("after")`."""

    def __init__(self, around: Callable[[str], None]) -> None:
        self.objects: dict[str, bytes] = {}
        self._around = around

    def create(self, path: str, content: bytes, point: str) -> bool:
        self._around("before")
        created = path not in self.objects
        self.objects.setdefault(path, content)
        self._around("after")
        return created

    def read(self, path: str) -> bytes | None:
        return self.objects.get(path)

    def list(self, folder: str) -> list[str]:
        """Return the names directly below `folder`."""
        heads = (path.rpartition("/") for path in self.objects)
        return [name for head, _, name in heads if head == folder]

    def delete(self, path: str) -> None:
        self.objects.pop(path, None)

    def sync(self, folder: str) -> None:
        """Do nothing, because there is no disk."""

    def lock_exclusively(self, folder: str) -> AbstractContextManager[None]:
        """Return a lock that never blocks."""
        return nullcontext()

    def queue_for_write(self, folder: str) -> AbstractContextManager[None]:
        """Return a queue that never blocks."""
        return nullcontext()

    def open_output(self, path: str) -> BinaryIO:
        """The transaction log does not use this method."""
        raise NotImplementedError

    def sync_files(self, paths: Iterable[str]) -> None:
        """The transaction log does not use this method."""
        raise NotImplementedError

    def size(self, path: str) -> int | None:
        content = self.objects.get(path)
        return None if content is None else len(content)

    def clock_ahead_s(self) -> float:
        return 0.0

    def location(self, path: str) -> str:
        """The transaction log does not use this method."""
        return f"memory:{path}"

    def make_folders(self) -> None:
        """Do nothing, because a dictionary has no folders."""

    def options(self) -> None:
        """The transaction log does not use this method."""

    def filesystem(self) -> None:
        """The transaction log does not use this method."""

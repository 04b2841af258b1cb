"""A fake `lake.stores.storage.Storage` whose methods each take one or two model steps.

In a directory, `create` links the file and then syncs the directory, like `DirectoryStorage.create`. In an object store
it is a conditional put. The temporary file is not modelled, because nothing reads it.
"""

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import BinaryIO

from edgewater.errors import RetryError
from lake.stores.paths import GUARD
from lake.tables.guard_file import GUARD_TEXT

from .operations import FAILED, LOST, RETRIED, Channel


class Location(str):
    """What `location` returns, with the way to the world for the simulated Delta table."""

    __slots__ = ("channel",)

    channel: Channel

    @classmethod
    def of(cls, path: str, channel: Channel) -> Location:
        """The location of `path` for the process of `channel`."""
        location = cls(path)
        location.channel = channel
        return location


class SimulatedStorage:
    """Storage over a channel."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel

    def create(self, path: str, content: bytes, point: str) -> bool:
        """As `Storage.create`, with replies that get lost."""
        answer = self.channel.ask(("link" if self.channel.directory else "put", path, content))
        if answer in (LOST, FAILED):
            raise RetryError(f"no answer for {path}")
        if answer is False or answer == RETRIED:
            return False
        if self.channel.directory:
            self.channel.ask(("sync", path.rpartition("/")[0]))
        return True

    def read(self, path: str) -> bytes | None:
        """As `Storage.read`."""
        content: bytes | None = self.channel.ask(("read", path))
        return content

    def list(self, folder: str) -> list[str]:
        """As `Storage.list`."""
        return list(self.channel.ask(("list", folder)))

    def delete(self, path: str) -> None:
        """As `Storage.delete`."""
        self.channel.ask(("delete", path))

    def sync(self, folder: str) -> None:
        """As `Storage.sync`; an object store has nothing to do."""
        if self.channel.directory:
            self.channel.ask(("sync", folder))

    @contextmanager
    def lock_exclusively(self, folder: str) -> Iterator[None]:
        """As `Storage.alone`."""
        if not self.channel.ask(("lock", folder)):
            raise RetryError(f"another process is in {folder}")
        yield
        self.channel.ask(("unlock", folder))

    def queue_for_write(self, folder: str) -> AbstractContextManager[None]:
        """Nobody waits for anybody: nothing may depend on it."""
        return nullcontext()

    def write(self, path: str, content: bytes) -> None:
        """A data file, written and made durable (`open_output`, then `sync_files`)."""
        self.channel.ask(("write", path, content))

    def open_output(self, path: str) -> BinaryIO:
        """Data files are written by `write` here."""
        raise NotImplementedError

    def sync_files(self, paths: Iterable[str]) -> None:
        """As `Storage.sync_files`; an object store has nothing to do."""
        if self.channel.directory:
            self.channel.ask(("sync_files", tuple(paths)))

    def size(self, path: str) -> int | None:
        """Only a table's guard is asked for. No transaction depends on it, so here it always exists."""
        if path.rpartition("/")[2] != GUARD:
            raise NotImplementedError
        return len(GUARD_TEXT)

    def clock_ahead_s(self) -> float:
        """Clocks that are wrong are simulated as such, and nobody notices."""
        return 0.0

    def location(self, path: str) -> str:
        """What the simulated Delta table is called by."""
        return Location.of(path, self.channel)

    def options(self) -> None:
        """As those of a directory: none."""

    def filesystem(self) -> None:
        """As of a directory: none."""

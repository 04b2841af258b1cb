"""The lake's one seam to storage: a handful of verbs with stated durability. Here they are for a local directory, in
`lake.stores.object_store` for an object store.

The verb that everything rests on is `create`: a name appears with all its content or not at all, and among any number
of concurrent creators exactly one succeeds. In a directory that is link(2) of a fully written, synced file; in an
object store it is a conditional put.

**Delivery**: when `create` returns True, content and name survive power loss. When it returns False, somebody's file
of that name exists, whose name may not be durable yet: `sync` its folder before acting on it. After `kill -9` inside
`create`, the name is there whole or not at all; the temporary file may stay. Data files become durable with
`sync_files`. **Bounds**: `read` refuses objects over `OBJECT_BYTES_MAX`; `list` holds one folder's names in memory.
"""

from __future__ import annotations

import errno
import fcntl
import os
import random
import re
import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Protocol

from edgewater.errors import LimitError, RetryError, StopError, quoted
from edgewater.limits import MIB
from edgewater.system.crash_points import crash_point
from lake.stores import paths as layout

if TYPE_CHECKING:
    from pyarrow.fs import FileSystem

__all__ = ["LEFTOVER_S", "OBJECT_BYTES_MAX", "DirectoryStorage", "Storage", "retry_of"]

OBJECT_BYTES_MAX = 1024 * MIB
LEFTOVER_S = 3600.0
"""A temporary file is written in one go, within seconds."""

_DELTA_TEMPORARY = re.compile(r".*#\d+|.*\.tmp")
"""deltalake writes `NAME#1` (`#2` if that is there), then links or renames it; older ones `_commit_<id>.json.tmp`."""

_TURN_S = 0.25
_TURN_PAUSE_S = (0.0005, 0.002)
_NO_TURNS_S = 5.0


class Storage(Protocol):
    """What the lake asks of storage; paths are relative to the lake."""

    def make_folders(self) -> None:
        """Prepare a place for a new lake. StopError: it cannot hold one."""
        ...

    def create(self, path: str, content: bytes, point: str) -> bool:
        """Publish `content` durably as `path`; False if `path` exists. `point` names the crash points passed.

        RetryError: not known whether it was created.
        """
        ...

    def read(self, path: str) -> bytes | None:
        """The content, or None if there is no such object."""
        ...

    def list(self, folder: str) -> list[str]:
        """Names (not paths) in `folder`; none if it does not exist."""
        ...

    def delete(self, path: str) -> None:
        """Delete it, if it is there; not synced."""
        ...

    def sync(self, folder: str) -> None:
        """Make the names in `folder` durable."""
        ...

    def alone(self, folder: str) -> AbstractContextManager[None]:
        """A context that one process at a time is in, for a folder that exists; who is killed in it is out of it.

        RetryError: another one is in it.
        """
        ...

    def turn(self, folder: str) -> AbstractContextManager[None]:
        """A context to create a file in `folder` in: those who come at once queue instead of colliding.

        Nothing may depend on being alone in it: who waits too long goes on.
        """
        ...

    def open_output(self, path: str) -> BinaryIO:
        """A new data file for writing; durable only after `sync_files`."""
        ...

    def sync_files(self, paths: Iterable[str]) -> None:
        """Make closed data files and their names durable."""
        ...

    def size(self, path: str) -> int | None:
        """Bytes of an object, or None if there is none."""
        ...

    def leftovers(self) -> tuple[str, ...]:
        """Temporary files that a killed process has left half done, here or within deltalake, `LEFTOVER_S` ago or
        longer. They may be deleted."""
        ...

    def clock_ahead_s(self) -> float:
        """How many seconds the clock of this machine is ahead of the one that gives files here their time: that of the
        store, or of the file server; a local disk has no other clock. RetryError."""
        ...

    def location(self, path: str) -> str:
        """What other libraries (deltalake, DuckDB) call `path`."""
        ...

    def options(self) -> dict[str, str] | None:
        """What deltalake needs to reach a `location`; None for files. With keys in it: not for messages."""
        ...

    def filesystem(self) -> FileSystem | None:
        """How pyarrow reads a `location` (without its scheme); None when that is a file, which anybody can open."""
        ...


def _locked(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _sync_path(path: str | Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


_READ_AS_OTHERS = re.compile(r"\\|%[0-9A-Fa-f]{2}")


class DirectoryStorage:
    """A lake in a local directory; several processes of one machine may use it at once."""

    def __init__(self, root: str | Path) -> None:
        self._root = Path(os.path.abspath(root))
        self._prefix = f"{self._root}/"
        self._no_turns_until_s = 0.0

    def make_folders(self) -> None:
        """Create the root and the fixed folders, durably."""
        if _READ_AS_OTHERS.search(self._prefix):
            raise StopError(
                f"cannot make a lake in {self._root}: deltalake takes a backslash, or % before two digits, for others; "
                "choose a folder without them"
            )
        try:
            for folder in ("", layout.TRANSACTIONS, layout.CHECKPOINTS, layout.STAGING, layout.STATES, layout.TABLES):
                self._make_folder(self._root / folder)
        except OSError as error:
            raise StopError(f"cannot make a lake in {self._root}: {error}") from error

    def _at(self, path: str) -> str:
        """Where `path` is. Paths come out of records that others wrote, and what they name is read and deleted.

        StopError when that is outside of the lake."""
        if "/../" in f"/{path}/":
            raise StopError(f"the lake in {self._root} names {quoted(path)}, outside of itself; see who writes to it")
        return self._prefix + path

    def _make_folder(self, folder: Path) -> None:
        if folder.is_dir():
            return
        if folder != folder.parent:
            self._make_folder(folder.parent)
        with suppress(FileExistsError):
            folder.mkdir()
        _sync_path(folder.parent)

    def create(self, path: str, content: bytes, point: str) -> bool:
        # Each transaction comes here several times, so this, too, does without pathlib.
        target = self._at(path)
        staged = f"{self._prefix}{layout.STAGING}/{layout.new_id()}"
        try:
            self._write_synced(staged, content)
            crash_point(f"{point}.before_link")
            try:
                os.link(staged, target)
            except FileExistsError:
                # A network file system may report this for a link it has just made: the two then are one file.
                return os.path.samefile(staged, target)
            crash_point(f"{point}.after_link")
            _sync_path(os.path.dirname(target))
            crash_point(f"{point}.after_sync")
            return True
        except OSError as error:
            raise retry_of(error, f"writing {path}") from error
        finally:
            # What cannot be deleted now is a leftover, and no reason to doubt what was created.
            with suppress(OSError):
                os.unlink(staged)

    @staticmethod
    def _write_synced(path: str, content: bytes) -> None:
        with open(path, "xb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())

    def read(self, path: str) -> bytes | None:
        try:
            # Each process reads each record of the log, so this does without pathlib, a buffer and `_disk`.
            with open(self._at(path), "rb", buffering=0) as file:
                size = os.fstat(file.fileno()).st_size
                if size > OBJECT_BYTES_MAX:
                    raise LimitError(f"size of {path} in bytes", size, OBJECT_BYTES_MAX, "this is no file of a lake")
                return file.read()
        except (FileNotFoundError, NotADirectoryError):
            return None
        except PermissionError:
            raise
        except OSError as error:
            raise retry_of(error, f"reading {path}") from error

    def list(self, folder: str) -> list[str]:
        try:
            with _disk(f"listing {folder}"):
                return os.listdir(self._prefix + folder)
        except (FileNotFoundError, NotADirectoryError):
            return []

    def delete(self, path: str) -> None:
        with suppress(FileNotFoundError), _disk(f"deleting {path}"):
            os.unlink(self._at(path))

    def sync(self, folder: str) -> None:
        with _disk(f"syncing {folder}"):
            _sync_path(self._prefix + folder)

    @contextmanager
    def alone(self, folder: str) -> Iterator[None]:
        descriptor = -1
        try:
            descriptor = os.open(self._root / folder, os.O_RDONLY)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield
        except BlockingIOError as error:
            raise RetryError(f"another process mends {folder}; try again when it has ended") from error
        except OSError as error:
            raise retry_of(error, f"locking {folder}") from error
        finally:
            if descriptor >= 0:
                os.close(descriptor)

    @contextmanager
    def turn(self, folder: str) -> Iterator[None]:
        try:
            descriptor = os.open(self._prefix + folder, os.O_RDONLY)
        except OSError as error:
            raise retry_of(error, f"opening {folder}") from error
        try:
            now_s = time.monotonic()
            until_s = now_s + _TURN_S
            # Whoever has been stopped in its turn is waited for once, and not by each of many that come.
            while now_s >= self._no_turns_until_s and not _locked(descriptor):
                time.sleep(random.uniform(*_TURN_PAUSE_S))
                if time.monotonic() > until_s:
                    self._no_turns_until_s = time.monotonic() + _NO_TURNS_S
                    break
            yield
        finally:
            # Not by closing alone: a process that was forked meanwhile has it open too.
            fcntl.flock(descriptor, fcntl.LOCK_UN)
            os.close(descriptor)

    def open_output(self, path: str) -> BinaryIO:
        target = self._at(path)
        try:
            try:
                return open(target, "xb")
            except FileNotFoundError:
                self._make_folder(Path(target).parent)
                return open(target, "xb")
        except OSError as error:
            raise retry_of(error, f"writing {path}") from error

    def sync_files(self, paths: Iterable[str]) -> None:
        folders: set[str] = set()
        try:
            for path in paths:
                _sync_path(self._at(path))
                folders.add(os.path.dirname(self._at(path)))
            for folder in sorted(folders):
                _sync_path(folder)
        except OSError as error:
            raise retry_of(error, "syncing data files") from error

    def size(self, path: str) -> int | None:
        try:
            return Path(self._at(path)).stat().st_size
        except (FileNotFoundError, NotADirectoryError):
            return None

    def leftovers(self) -> tuple[str, ...]:
        paths = [f"{layout.STAGING}/{name}" for name in self.list(layout.STAGING)]
        for table in self.list(layout.TABLES):
            log = f"{layout.table_folder(table)}/_delta_log"
            paths += [f"{log}/{name}" for name in self.list(log) if _DELTA_TEMPORARY.fullmatch(name)]
        return tuple(path for path in paths if self._age_s(path) > LEFTOVER_S)

    def _age_s(self, path: str) -> float:
        try:
            return time.time() - Path(self._at(path)).stat().st_mtime
        except FileNotFoundError:
            return 0.0

    def clock_ahead_s(self) -> float:
        path = f"{layout.STAGING}/{layout.new_id()}"
        try:
            with open(self._at(path), "xb") as file:
                file.write(b"what time is it?")
            return self._age_s(path)
        except OSError as error:
            raise retry_of(error, f"writing {path}") from error
        finally:
            with suppress(OSError):
                os.unlink(self._at(path))

    def location(self, path: str) -> str:
        return str(Path(self._at(path)))

    def options(self) -> None:
        """Nothing."""

    def filesystem(self) -> None:
        """Files are files."""


@contextmanager
def _disk(doing: str) -> Iterator[None]:
    """RetryError for a disk that fails; what is not there, or not ours, is the caller's or a person's to judge."""
    try:
        yield
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        raise
    except OSError as error:
        raise retry_of(error, doing) from error


def retry_of(error: OSError, what: str) -> RetryError:
    """The error to raise for a disk that refuses `what`."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        # Without the file's name, which is new at each try: who waits tells a problem again when its text changes.
        doing = what.rpartition("/")[0] or what
        where = f" in {os.path.dirname(error.filename)}" if error.filename else ""
        return RetryError(f"{doing}: no space left{where}; free some space on the lake's disk")
    return RetryError(f"{what} failed: {error}")

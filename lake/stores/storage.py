"""The lake's only interface to storage, and its implementation for a local directory.

`lake.stores.object_store` implements it for object stores. Everything rests on `create()`: a name appears with its full
content or not at all, and exactly one of several concurrent writers succeeds. In a directory this is link(2) of a fully
written and synced file. In an object store it is a conditional put.

Guarantees: when `create()` returns True, the content and the name survive a power loss. When it returns False, another
writer's file exists, but its name may not be durable yet: `sync()` the folder before acting on it. After `kill -9`
inside `create()`, the file exists completely or not at all, and a temporary file may remain. Data files become durable
with `sync_files()`.

Limits: `read()` rejects objects over `OBJECT_BYTES_MAX`. `list()` holds one folder's names in memory.
"""

import errno
import os
import random
import re
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Protocol

from edgewater.errors import LimitError, RetryError, StopError, quote_value
from edgewater.limits import MIB
from edgewater.system.crash_points import crash_point
from edgewater.system.files.file_locks import HAS_LOCKS, try_lock, unlock
from lake.stores import paths

if TYPE_CHECKING:
    from pyarrow.fs import FileSystem

OBJECT_BYTES_MAX = 1024 * MIB
LEFTOVER_S = 3600.0
"""The age at which a temporary file counts as abandoned. Writing one takes only seconds."""

_DELTA_TEMPORARY = re.compile(r".*#\d+|.*\.tmp")
"""deltalake writes `NAME#1` (or `#2` if that exists) and then links or renames it. Older versions write
`_commit_<id>.json.tmp`.
"""

_QUEUE_TIMEOUT_S = 0.25
_QUEUE_POLL_RANGE_S = (0.0005, 0.002)
_QUEUE_BYPASS_S = 5.0


class Storage(Protocol):
    """The operations that a lake needs from its storage. Paths are relative to the lake."""

    def make_folders(self) -> None:
        """Prepare the location for a new lake. Raise StopError if it cannot hold one."""
        ...

    def create(self, path: str, content: bytes, point: str) -> bool:
        """Atomically and durably create `path` with `content`. Return False if it exists already.

        `point` is the prefix of the crash points. Raise RetryError if the outcome is unknown.
        """
        ...

    def read(self, path: str) -> bytes | None:
        """Return the content of `path`, or None if it does not exist."""
        ...

    def list(self, folder: str) -> list[str]:
        """Return the names (not paths) in `folder`. A missing folder is empty."""
        ...

    def delete(self, path: str) -> None:
        """Delete `path` if it exists. The deletion is not synced."""
        ...

    def sync(self, folder: str) -> None:
        """Make the names in `folder` durable."""
        ...

    def lock_exclusively(self, folder: str) -> AbstractContextManager[None]:
        """Lock the existing `folder` against other processes. The lock is released if its holder is killed.

        Raise RetryError if another process holds it.
        """
        ...

    def queue_for_write(self, folder: str) -> AbstractContextManager[None]:
        """Return a context in which to create a file in `folder`, so that concurrent writers queue instead of
        colliding.

        This is only an optimization and gives no mutual exclusion: a writer that waits too long proceeds anyway.
        """
        ...

    def open_output(self, path: str) -> BinaryIO:
        """Open a new data file for writing. It is durable only after `sync_files()`."""
        ...

    def sync_files(self, file_paths: Iterable[str]) -> None:
        """Make closed data files and their names durable."""
        ...

    def size(self, path: str) -> int | None:
        """Return the size of `path` in bytes, or None if it does not exist."""
        ...

    def age_s(self, path: str) -> float:
        """Return the seconds since `path` was last written, or 0 if it does not exist."""
        ...

    def probe(self) -> bool:
        """Return True if this machine can use the lake. If it cannot, this may also block or raise an error."""
        ...

    def list_leftovers(self) -> tuple[str, ...]:
        """Return the temporary files, ours or deltalake's, that killed processes left at least `LEFTOVER_S` ago.

        They can be deleted.
        """
        ...

    def clock_ahead_s(self) -> float:
        """Return how many seconds this machine's clock is ahead of the object store's or file server's.

        A local disk has no clock of its own. Raise RetryError if the storage fails.
        """
        ...

    def location(self, path: str) -> str:
        """Return the absolute path or URL by which deltalake and DuckDB open `path`."""
        ...

    def options(self) -> dict[str, str] | None:
        """Return deltalake's storage options, or None for local files. They contain credentials, so never log them."""
        ...

    def filesystem(self) -> FileSystem | None:
        """Return the pyarrow file system that reads a `location()` without its scheme, or None for local files."""
        ...


def _sync_path(path: str | Path) -> None:
    flags = os.O_RDONLY
    if sys.platform == "win32":
        # Windows cannot open a folder, and syncs only a file that is open for writing.
        if os.path.isdir(path):
            return
        flags = os.O_RDWR
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


_MISREAD_BY_DELTALAKE = re.compile(r"\\|%[0-9A-Fa-f]{2}")


class DirectoryStorage:
    """The storage of a lake in a local directory. Several processes on one machine may use it at once."""

    def __init__(self, root: str | Path) -> None:
        self._root = Path(os.path.abspath(root))
        self._prefix = f"{self._root.as_posix()}/"
        self._bypass_queue_until_s = 0.0

    def make_folders(self) -> None:
        """Create the root and the fixed folders, durably."""
        if _MISREAD_BY_DELTALAKE.search(self._prefix):
            raise StopError(
                f"cannot make a lake in {self._root}: deltalake misreads a backslash, or % before two hex digits; "
                "choose a folder without them"
            )
        try:
            for folder in ("", paths.TRANSACTIONS, paths.CHECKPOINTS, paths.STAGING, paths.STATES, paths.TABLES):
                self._make_folder(self._root / folder)
        except OSError as error:
            raise StopError(f"cannot make a lake in {self._root}: {error}") from error

    def _resolve(self, path: str) -> str:
        """Return the absolute form of `path`. Raise StopError if it points outside the lake.

        Paths come from records that other processes wrote, and the files that they name are read and deleted.
        """
        if "/../" in f"/{path}/":
            raise StopError(
                f"the lake in {self._root} names {quote_value(path)}, outside of itself; see who writes to it"
            )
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
        # Avoid pathlib for speed, because each transaction calls this several times.
        target = self._resolve(path)
        staged = f"{self._prefix}{paths.STAGING}/{paths.new_id()}"
        try:
            self._write_synced(staged, content)
            crash_point(f"{point}.before_link")
            try:
                self._link(staged, target)
            except FileExistsError:
                # A network file system may report this for a link that it has just created. Both names are then the
                # same file.
                return os.path.samefile(staged, target)
            crash_point(f"{point}.after_link")
            _sync_path(os.path.dirname(target))
            crash_point(f"{point}.after_sync")
            return True
        except OSError as error:
            raise to_retry_error(error, f"writing {path}") from error
        finally:
            # A file that cannot be deleted now is only a leftover, and does not affect the outcome.
            with suppress(OSError):
                os.unlink(staged)

    def _link(self, source: str, target: str) -> None:
        try:
            os.link(source, target)
        except FileNotFoundError:
            if not target.startswith(f"{self._prefix}{paths.SUMMARIES}/"):
                raise
            # A lake gets these folders with its first summary.
            self._make_folder(Path(target).parent)
            os.link(source, target)

    @staticmethod
    def _write_synced(path: str, content: bytes) -> None:
        with open(path, "xb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())

    def read(self, path: str) -> bytes | None:
        try:
            # Every process reads every log record, so avoid pathlib, buffering and a context manager for speed.
            with open(self._resolve(path), "rb", buffering=0) as file:
                size = os.fstat(file.fileno()).st_size
                if size > OBJECT_BYTES_MAX:
                    raise LimitError(f"size of {path} in bytes", size, OBJECT_BYTES_MAX, "this is not a lake's file")
                return file.read()
        except FileNotFoundError, NotADirectoryError:
            return None
        except PermissionError:
            raise
        except OSError as error:
            raise to_retry_error(error, f"reading {path}") from error

    def list(self, folder: str) -> list[str]:
        try:
            with _translate_disk_errors(f"listing {folder}"):
                return os.listdir(self._prefix + folder)
        except FileNotFoundError, NotADirectoryError:
            return []

    def delete(self, path: str) -> None:
        with suppress(FileNotFoundError), _translate_disk_errors(f"deleting {path}"):
            os.unlink(self._resolve(path))

    def sync(self, folder: str) -> None:
        with _translate_disk_errors(f"syncing {folder}"):
            _sync_path(self._prefix + folder)

    @contextmanager
    def lock_exclusively(self, folder: str) -> Iterator[None]:
        descriptor = -1
        try:
            descriptor = os.open(self._root / folder, os.O_RDONLY)
            if not try_lock(descriptor):
                raise RetryError(f"another process is repairing {folder}; try again when it has finished")
            yield
        except OSError as error:
            raise to_retry_error(error, f"locking {folder}") from error
        finally:
            if descriptor >= 0:
                os.close(descriptor)

    @contextmanager
    def queue_for_write(self, folder: str) -> Iterator[None]:
        if not HAS_LOCKS:
            yield  # The queue only saves retries; `create()` decides between writers.
            return
        try:
            descriptor = os.open(self._prefix + folder, os.O_RDONLY)
        except OSError as error:
            raise to_retry_error(error, f"opening {folder}") from error
        try:
            now_s = time.monotonic()
            until_s = now_s + _QUEUE_TIMEOUT_S
            # If the lock's holder is paused, wait for it once and then bypass the queue for a while.
            while now_s >= self._bypass_queue_until_s and not try_lock(descriptor):
                time.sleep(random.uniform(*_QUEUE_POLL_RANGE_S))
                if time.monotonic() > until_s:
                    self._bypass_queue_until_s = time.monotonic() + _QUEUE_BYPASS_S
                    break
            yield
        finally:
            unlock(descriptor)
            os.close(descriptor)

    def open_output(self, path: str) -> BinaryIO:
        target = self._resolve(path)
        try:
            try:
                return open(target, "xb")
            except FileNotFoundError:
                self._make_folder(Path(target).parent)
                return open(target, "xb")
        except OSError as error:
            raise to_retry_error(error, f"writing {path}") from error

    def sync_files(self, file_paths: Iterable[str]) -> None:
        folders: set[str] = set()
        try:
            for path in file_paths:
                _sync_path(self._resolve(path))
                folders.add(os.path.dirname(self._resolve(path)))
            for folder in sorted(folders):
                _sync_path(folder)
        except OSError as error:
            raise to_retry_error(error, "syncing data files") from error

    def size(self, path: str) -> int | None:
        try:
            return Path(self._resolve(path)).stat().st_size
        except FileNotFoundError, NotADirectoryError:
            return None

    def probe(self) -> bool:
        return self.size(paths.IDENTITY) is not None

    def list_leftovers(self) -> tuple[str, ...]:
        file_paths = [f"{paths.STAGING}/{name}" for name in self.list(paths.STAGING)]
        for table in self.list(paths.TABLES):
            log = f"{paths.table_folder(table)}/_delta_log"
            file_paths += [f"{log}/{name}" for name in self.list(log) if _DELTA_TEMPORARY.fullmatch(name)]
        return tuple(path for path in file_paths if self.age_s(path) > LEFTOVER_S)

    def age_s(self, path: str) -> float:
        try:
            with _translate_disk_errors(f"looking for {path}"):
                return time.time() - Path(self._resolve(path)).stat().st_mtime
        except FileNotFoundError:
            return 0.0

    def clock_ahead_s(self) -> float:
        path = f"{paths.STAGING}/{paths.new_id()}"
        try:
            with open(self._resolve(path), "xb") as file:
                file.write(b"what time is it?")
            return self.age_s(path)
        except OSError as error:
            raise to_retry_error(error, f"writing {path}") from error
        finally:
            with suppress(OSError):
                os.unlink(self._resolve(path))

    def location(self, path: str) -> str:
        return Path(self._resolve(path)).as_posix()

    def options(self) -> None:
        """Return None, because local files need no options."""

    def filesystem(self) -> None:
        """Return None, because local files are opened directly."""


@contextmanager
def _translate_disk_errors(action: str) -> Iterator[None]:
    """Turn disk failures into RetryError. Missing files and denied permissions are left to the caller."""
    try:
        yield
    except FileNotFoundError, NotADirectoryError, PermissionError:
        raise
    except OSError as error:
        raise to_retry_error(error, action) from error


def to_retry_error(error: OSError, action: str) -> RetryError:
    """Return the RetryError for a disk error during `action`."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        # Omit the file's name, which differs at each attempt: callers log a problem again whenever its text changes.
        stable_action = action.rpartition("/")[0] or action
        where = f" in {os.path.dirname(error.filename)}" if error.filename else ""
        return RetryError(f"{stable_action}: no space left{where}; free some space on the lake's disk")
    return RetryError(f"{action} failed: {error}")

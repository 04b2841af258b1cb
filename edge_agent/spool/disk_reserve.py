"""Keep room on the disk for deleting batches, because SQLite needs room for that too.

Free space is no reserve, since any program can take it. So the spool allocates the file RESERVE_NAME, and deletes it
when the disk is full. It uses that room at once: it checkpoints the write-ahead log (WAL), and extends the database and
the WAL to WORKING_BYTES each. Until the reserve fits again, it is *confined* to these two files. Batches are sent and
deleted, and new ones take the pages of deleted ones.

Guarantees: nothing is dropped. The reserve is allocated without writing data, and is not touched while the disk has
room. Closing the spool deletes its WAL, so as much of the reserve as fits is allocated for the next start.

Limits: on a file system that compresses or copies on write, allocated room is no promise that a write succeeds.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path

from edge_agent.spool_file import FILE_NAME, LOCK_NAME, SpoolFile
from edgewater.errors import RetryError
from edgewater.limits import KIB, MIB
from edgewater.system.clock import Clock
from edgewater.system.files.file_locks import try_lock

from .errors import DiskFault, SpoolWriteError

RESERVE_NAME = f"{FILE_NAME}.reserve"
RESERVE_BYTES = 5 * MIB
"""Enough to checkpoint a WAL of the usual 4 MB."""
WORKING_BYTES = 768 * KIB
"""Enough for the largest batch, and for CONFINED_COMMIT_BYTES of earlier commits in the WAL."""
_MARGIN_BYTES = MIB
"""Must be free beside a new reserve, or the room from deleting the reserve would suffice to allocate it again."""
CONFINED_COMMIT_BYTES = 128 * KIB
"""A confined spool commits and checkpoints about this much at a time, unless a single batch is larger."""
_LARGE_COMMIT_BYTES = 512 * KIB
_SPARE_PAGES = 16
"""For the index and the inner pages that a batch may split."""
_CHECK_INTERVAL_S = 1.0
_RETRY_INTERVAL_S = 10.0

log = logging.getLogger("edgewater.agent")


def reserve_fits(folder: Path) -> bool:
    """Return True if the disk of `folder` is writable, and a spool there would have its reserve. Write nothing."""
    return _count_missing_bytes(folder) <= 0


def _count_missing_bytes(folder: Path) -> int:
    return RESERVE_BYTES + _MARGIN_BYTES - _measure_free_bytes(folder) - _measure_file(folder / RESERVE_NAME)


def _measure_free_bytes(folder: Path) -> int:
    """Return the room on the disk of `folder`, which is 0 if it is read-only or missing."""
    try:
        disk = os.statvfs(folder)
    except OSError:
        return 0
    if disk.f_flag & os.ST_RDONLY:
        return 0
    if not disk.f_blocks:
        return 2 * RESERVE_BYTES  # The file system does not report its room, so only an attempt can tell.
    return disk.f_bavail * disk.f_frsize


def _measure_file(path: Path) -> int:
    """Return the allocated size of a file, or 0 if it is missing. A copy of the reserve may be sparse."""
    try:
        status = path.stat()
    except OSError:
        return 0
    return min(status.st_size, status.st_blocks * 512)


def _extend(path: Path, size: int) -> None:
    """Allocate zeros at the end of a file until it has `size` bytes. Raise OSError if they do not fit."""
    with path.open("ab") as file:
        start = file.tell()
        if start >= size:
            return
        if not _try_fallocate(file.fileno(), start, size - start):
            file.writelines(bytes(min(64 * KIB, size - offset)) for offset in range(start, size, 64 * KIB))


def _try_fallocate(descriptor: int, start: int, length: int) -> bool:
    """Return False if the system cannot allocate without writing, as on macOS, or with musl on some file systems."""
    if not hasattr(os, "posix_fallocate"):
        return False
    try:
        os.posix_fallocate(descriptor, start, length)
    except OSError as error:
        if error.errno in (errno.EOPNOTSUPP, errno.EINVAL):
            return False
        raise
    return True


def _delete(reserve: Path) -> None:
    # On a read-only or failing disk, the next commit reports the fault.
    with contextlib.suppress(OSError):
        reserve.unlink()


def _release_before_opening(folder: Path) -> None:
    """Delete the reserve if the disk lacks the room for opening the spool, which checkpoints its WAL."""
    if _measure_free_bytes(folder) >= _measure_file(folder / f"{FILE_NAME}-wal") + _MARGIN_BYTES:
        return
    # The opening reports a lock that is held or cannot be opened.
    with contextlib.suppress(OSError), (folder / LOCK_NAME).open("rb") as lock:
        if try_lock(lock.fileno()):
            _delete(folder / RESERVE_NAME)


class ReservingSpoolFile(SpoolFile):
    """A spool's database with a reserve beside it."""

    def __init__(self, directory: Path, device: str, clock: Clock, *, exclusive: bool = False) -> None:
        self._folder = directory
        self._reserve = directory / RESERVE_NAME
        self._clock = clock
        self._check_at_s = 0.0
        self._is_open = False
        self._usual_pragmas: dict[str, int] = {}
        """The values to restore when the confinement ends."""

        _release_before_opening(directory)
        super().__init__(directory, device, exclusive=exclusive)
        self._is_open = True
        try:
            with self._tolerate_disk_faults():
                # If checkpoints fail, commits fill the WAL's whole file, and the reserve must cover that.
                self._write_pragmas({"journal_size_limit": RESERVE_BYTES - _LARGE_COMMIT_BYTES})
            if _measure_file(self._reserve) < RESERVE_BYTES and not self._allocate_reserve():
                self._confine()
        except BaseException:
            self.close()
            raise

    @property
    def is_confined(self) -> bool:
        return bool(self._usual_pragmas)

    @contextlib.contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Like `SpoolFile.transaction`. If the disk is full, also make room for the caller's next attempt."""
        try:
            with super().transaction() as database:
                yield database
        except SpoolWriteError as error:
            if error.fault is DiskFault.FULL and self._is_open:
                self._confine()
            raise

    def measure_free_bytes(self) -> int | None:
        """Return the room that batches may take."""
        if self.is_confined:
            return self._read_pragma("freelist_count") * self.page_bytes
        return super().measure_free_bytes()

    def has_room(self, needed_bytes: int, uncommitted_bytes: int) -> bool:
        """Return True if a transaction that has added `uncommitted_bytes` may add `needed_bytes` more."""
        commit_bytes = uncommitted_bytes + needed_bytes
        if self.is_confined:
            if uncommitted_bytes and commit_bytes > CONFINED_COMMIT_BYTES:
                return False
            needed_pages = needed_bytes * 1.05 / self.page_bytes + _SPARE_PAGES
            return needed_pages <= self._read_pragma("freelist_count")

        if commit_bytes <= _LARGE_COMMIT_BYTES:
            return True
        # The reserve is too small to checkpoint a large commit, so that must fit into the WAL and the database.
        free_bytes = self.measure_free_bytes()
        return free_bytes is None or free_bytes >= 2 * commit_bytes

    def restore_reserve(self) -> None:
        """End the confinement if the reserve fits again. Call this often. Raise the errors of `transaction`."""
        now_s = self._clock.monotonic_s()
        if not self.is_confined or now_s < self._check_at_s:
            return
        self._check_at_s = now_s + _CHECK_INTERVAL_S

        with self._tolerate_disk_faults():
            self._give_back_pages(_count_missing_bytes(self._folder))
            if not reserve_fits(self._folder):
                self._claim_working_room()
            elif self._allocate_reserve():
                self._write_pragmas(self._usual_pragmas)
                self._usual_pragmas = {}
                log.info("the spool's disk has room again")
            else:
                self._check_at_s = now_s + _RETRY_INTERVAL_S

    def _allocate_reserve(self) -> bool:
        """Return whether the spool may grow: it has its reserve now, or a limit on the size of files forbids one."""
        _delete(self._reserve)
        try:
            _extend(self._reserve, RESERVE_BYTES + _MARGIN_BYTES)
            os.truncate(self._reserve, RESERVE_BYTES)
        except OSError as error:
            log.debug("%s cannot be allocated: %s", self._reserve, error)
            _delete(self._reserve)
            return error.errno == errno.EFBIG
        return True

    def _confine(self) -> None:
        """Delete the reserve, and use its room before another program does."""
        with self._tolerate_disk_faults():
            if not self.is_confined:
                # With secure_delete, which is Debian's default, all pages of a deleted batch pass through the WAL.
                pragmas = {
                    "max_page_count": self._read_pragma("page_count"),
                    "wal_autocheckpoint": CONFINED_COMMIT_BYTES // self.page_bytes,
                    "secure_delete": 0,
                }
                self._usual_pragmas = {name: self._read_pragma(name) for name in pragmas}
                self._write_pragmas(pragmas)
                _delete(self._reserve)

            self._checkpoint()
            self._claim_working_room()

    def _claim_working_room(self) -> None:
        """Extend the database to WORKING_BYTES if both files fit, and then the WAL as far as it does."""
        wal = Path(f"{self.path}-wal")
        database_growth = max(0, WORKING_BYTES - self._read_pragma("page_count") * self.page_bytes)
        wal_growth = max(0, WORKING_BYTES - _measure_file(wal))
        free_bytes = _measure_free_bytes(self._folder)
        if database_growth:
            if free_bytes < database_growth + wal_growth + CONFINED_COMMIT_BYTES:
                return
        elif not wal_growth or not free_bytes:
            return

        # A deleted value leaves free pages. The commit also gives the WAL its header, without which zeros are damage.
        padding_bytes = 0
        if database_growth:
            padding_bytes = database_growth + self._read_pragma("freelist_count") * self.page_bytes
        self._write_pragmas({"max_page_count": self._usual_pragmas["max_page_count"]})
        try:
            with super().transaction() as database:
                database.execute("INSERT INTO properties VALUES ('padding', zeroblob(?))", (padding_bytes,))
                database.execute("DELETE FROM properties WHERE name = 'padding'")
        finally:
            self._write_pragmas({"max_page_count": self._read_pragma("page_count")})
        self._checkpoint()

        # SQLite ignores what follows the last valid frame, and holds no lock on this file that closing it could drop.
        _extend(wal, min(WORKING_BYTES, _measure_file(wal) + _measure_free_bytes(self._folder)))

    def _give_back_pages(self, missing_bytes: int) -> None:
        """Shrink the database if that makes the reserve fit. Otherwise another program would just take the room."""
        surplus_bytes = self._read_pragma("freelist_count") * self.page_bytes - WORKING_BYTES
        if not 0 < missing_bytes <= surplus_bytes:
            return

        try:
            for _ in range(0, missing_bytes, CONFINED_COMMIT_BYTES):
                self.database.executescript(f"PRAGMA incremental_vacuum({CONFINED_COMMIT_BYTES // self.page_bytes})")
                self._checkpoint()
        finally:
            self._write_pragmas({"max_page_count": self._read_pragma("page_count")})

    def _checkpoint(self) -> None:
        """Copy the WAL into the database, so that the next commit reuses the WAL from its start."""
        self.database.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()

    def _read_pragma(self, name: str) -> int:
        return int(self.database.execute(f"PRAGMA {name}").fetchone()[0])

    def _write_pragmas(self, values: dict[str, int]) -> None:
        for name, value in values.items():
            self.database.execute(f"PRAGMA {name} = {value}").fetchall()

    @contextlib.contextmanager
    def _tolerate_disk_faults(self) -> Iterator[None]:
        """Postpone the work if the disk refuses it. Commits report such faults, so only corruption is raised."""
        try:
            try:
                yield
            except sqlite3.Error as error:
                raise self.classify_error(error) from None
        except (RetryError, OSError) as error:
            log.debug("no room could be made for the spool: %s", error)
            self._check_at_s = self._clock.monotonic_s() + _RETRY_INTERVAL_S

    def close(self) -> None:
        """Close the database, and allocate as much of the reserve as fits. A second call does nothing."""
        if self._is_open and self.is_confined:
            self.database.close()
            with contextlib.suppress(OSError):  # The part that was allocated is kept.
                _extend(self._reserve, min(RESERVE_BYTES, _measure_free_bytes(self._folder)))
        self._is_open = False
        super().close()

"""Open an agent's spool even if it is corrupt or was emptied, and report what is lost.

The spools of `import` and `replay` hold their progress, so they are not opened this way. These files are involved:

    spool.sqlite.suspect   A sign of corruption was met, so the next opening lets SQLite check the whole database.
    spool.sqlite.loss      The text to report. Its modification time is the last use of the spool before the loss.
    spool.sqlite.damaged   The database that was set aside, with its write-ahead log if it had one. It is checked
                           once more, and made read-only if it is corrupt.
    spool.sqlite.recovered A folder for that database if it is sound, until the spool has adopted it (`stand_in.py`).

Guarantees: a spool is set aside only if it has stopped the agent, the disk can read all of it, and SQLite agrees that
it is corrupt. So neither a bug nor a read error empties a spool. Nothing is sent from a corrupt file, so no row is
doubled. New epochs are dated after the lost ones, so deduplication does not reject them. After a crash at any step, the
next opening continues.

Limits: one damaged database is kept for KEPT_S, or, if it is known to be corrupt, until the disk is short. A loss is
reported at each opening, until REPORTED_S have passed and a bridge has acknowledged a newer batch.
"""

from __future__ import annotations

import contextlib
import logging
import os
import sqlite3
import stat
import time
from collections.abc import Callable
from pathlib import Path

from edge_agent.spool_file import (
    CACHE_KIB,
    FILE_NAME,
    describe_wal_damage,
    find_last_use_s,
    has_rollback_journal,
    lock_used_folder,
    remove_wal_index,
)
from edgewater.limits import KIB, MIB
from edgewater.protocol.names import epoch_created_s
from edgewater.system.files.durable_folders import make_folder, sync_folder

from .errors import (
    SpoolDamagedError,
    SpoolDiskError,
    SpoolWriteError,
    classify_open_error,
    is_sign_of_damage,
)
from .spool import Spool
from .wal_recovery import inspect_wal

DAMAGED_NAME = f"{FILE_NAME}.damaged"
LOSS_NAME = f"{FILE_NAME}.loss"
RECOVERED_NAME = f"{FILE_NAME}.recovered"
KEPT_S = 30 * 24 * 3600
REPORTED_S = 24 * 3600
_SUSPECT_NAME = f"{FILE_NAME}.suspect"
_SHORT_BYTES = 40 * MIB
"""A disk with less free space, and less than a tenth, is short. A new release and the reserve need about this much."""
_PAGE_BYTES_MIN = 512
_READ_BYTES = 64 * KIB
_LOSS_CHARACTERS_MAX = 1000
_LOSS_BY_DAMAGE = "the spool was damaged, and its unsent rows are lost"
_LOSS_WITHOUT_TEXT = "the spool was damaged, so rows may be lost; check the disk"

log = logging.getLogger("edgewater.agent")


def open_with_recovery(folder: Path, create: Callable[[], Spool]) -> Spool:
    """Return the spool that `create` opens in `folder`, after setting a corrupt one aside. `damage` names any loss.

    Raise SpoolDiskError for every fault of the disk, and otherwise what `create` raises.
    """
    # This comes first, because opening the database changes the files' times.
    last_use_s = find_last_use_s(folder)
    try:
        _prepare_folder(folder, last_use_s)
        try:
            spool = create()
        except SpoolDamagedError:
            (folder / _SUSPECT_NAME).touch()
            _prepare_folder(folder, last_use_s)
            spool = create()
    except SpoolWriteError as error:
        raise SpoolDiskError(str(error), error.fault) from None
    except (sqlite3.Error, OSError) as error:
        raise classify_open_error(error, folder / FILE_NAME) from None

    spool.watch_for_corruption(lambda: _mark_suspect(folder))
    if spool.damage:
        spool.date_epochs_after(last_use_s)
    try:
        _update_loss(folder, spool, last_use_s)
    except OSError as error:
        # The spool is open and may have a backlog to send, so this is no reason to stop.
        log.warning("the record of lost rows in %s cannot be updated: %s", folder, error)
    return spool


def _mark_suspect(folder: Path) -> None:
    try:
        (folder / _SUSPECT_NAME).touch()
    except OSError as error:
        log.warning("the spool in %s cannot be marked for a check: %s", folder, error)


# -- before opening ----------------------------------------------------------------------------------------------------


def _prepare_folder(folder: Path, last_use_s: int) -> None:
    """Set a suspect database aside if it is corrupt, and record the loss of an emptied one."""
    lock = lock_used_folder(folder)
    if lock is None:
        return

    try:
        database = folder / FILE_NAME
        is_suspect = (folder / _SUSPECT_NAME).exists()
        if not _is_empty(database):
            if is_suspect and _is_corrupt(database, last_use_s):
                _check_damaged_copy(folder, last_use_s)  # It is about to be replaced.
                _set_aside(folder, last_use_s)
        elif is_suspect and (folder / LOSS_NAME).exists():
            _move_wal_aside(folder)  # A crash has interrupted `_set_aside`.
        elif not has_rollback_journal(database):
            text = f"the spool was empty or missing, so any unsent rows are lost; check the disk of {database}"
            _record_loss(folder, text, last_use_s)
        _check_damaged_copy(folder, last_use_s)
        expire_damaged_copy(folder)
    finally:
        os.close(lock)


def _is_empty(database: Path) -> bool:
    return not database.exists() or database.stat().st_size == 0


def _read_through(database: Path) -> None:
    """Raise OSError unless the disk can read the database and its log. SQLite reports a read error as corruption."""
    for path in (database, Path(f"{database}-wal")):
        with contextlib.suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
            while file.read(_READ_BYTES):
                pass


def _is_corrupt(database: Path, last_use_s: int) -> bool:
    """Ask SQLite. Raise OSError or sqlite3.Error if the disk or another process prevents an answer.

    The check merges the write-ahead log into the database, so it records the loss of any frames itself.
    """
    if database.stat().st_size < _PAGE_BYTES_MIN:
        return True  # SQLite takes a file of one byte for a new database.

    _read_through(database)
    wal = inspect_wal(database)
    try:
        with contextlib.closing(sqlite3.connect(database, timeout=0.0)) as connection:
            # This mode needs no shared-memory file, for which a full disk has no room.
            connection.execute("PRAGMA locking_mode = EXCLUSIVE")
            connection.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
            (verdict,) = connection.execute("PRAGMA integrity_check(1)").fetchone()
            if verdict == "ok" and (loss := describe_wal_damage(connection, database, wal)):
                _record_loss(database.parent, loss, last_use_s)
            remove_wal_index(database)
    except (sqlite3.Error, UnicodeDecodeError) as error:
        if is_sign_of_damage(error):
            return True
        raise
    return bool(verdict != "ok")


def _set_aside(folder: Path, last_use_s: int) -> None:
    _delete_damaged_copy(folder)
    text = f"{_LOSS_BY_DAMAGE}; check the disk; the file is kept as {folder / DAMAGED_NAME} while there is room"
    _record_loss(folder, text, last_use_s)

    # The database goes first, because without its log it could pass for an intact spool.
    (folder / FILE_NAME).rename(folder / DAMAGED_NAME)
    sync_folder(folder)
    _move_wal_aside(folder)


def _move_wal_aside(folder: Path) -> None:
    with contextlib.suppress(FileNotFoundError):
        (folder / f"{FILE_NAME}-wal").rename(folder / f"{DAMAGED_NAME}-wal")
    for suffix in ("-shm", "-journal"):
        (folder / f"{FILE_NAME}{suffix}").unlink(missing_ok=True)
    sync_folder(folder)


# -- the record of a loss ----------------------------------------------------------------------------------------------


def _record_loss(folder: Path, text: str, last_use_s: int) -> None:
    path = folder / LOSS_NAME
    with path.open("wb", buffering=0) as file:
        # A full disk still takes an empty file, which is reported in general words.
        with contextlib.suppress(OSError):
            file.write(os.fsencode(text))
        os.utime(path, (last_use_s, last_use_s))
        os.fsync(file.fileno())
    sync_folder(folder)


def _update_loss(folder: Path, spool: Spool, last_use_s: int) -> None:
    """Record a loss that opening has found, or apply a recorded one to the spool, or forget one that was reported."""
    path = folder / LOSS_NAME
    if spool.damage:
        _record_loss(folder, spool.damage, last_use_s)
    elif path.exists():
        if _was_reported(path, spool):
            path.unlink()
        else:
            spool.date_epochs_after(last_use_s)
            text = path.read_text("utf-8", "replace")[:_LOSS_CHARACTERS_MAX]
            spool.damage = text if text and text.isprintable() else _LOSS_WITHOUT_TEXT

    if (folder / _SUSPECT_NAME).exists():
        (folder / _SUSPECT_NAME).unlink()


def withdraw_loss(folder: Path, spool: Spool) -> None:
    """Stop reporting the loss of a database that was set aside, now that it has proved to be sound."""
    if spool.damage.startswith(_LOSS_BY_DAMAGE) and not (folder / DAMAGED_NAME).exists():
        (folder / LOSS_NAME).unlink(missing_ok=True)
        spool.damage = ""


def _was_reported(loss: Path, spool: Spool) -> bool:
    """An acknowledged newer batch shows that the agent was connected, and so has sent a health report."""
    lost_until_s = loss.stat().st_mtime
    was_connected = any(
        session.acknowledged and epoch_created_s(session.epoch) > lost_until_s for session in spool.list_sessions()
    )
    return was_connected and _measure_age_s(loss) >= REPORTED_S


def _measure_age_s(path: Path) -> float:
    """Return the time since a file was renamed or written. The clock may not have been set at the later of the two."""
    status = path.stat()
    return time.time() - max(status.st_ctime, status.st_mtime)


# -- the damaged copy --------------------------------------------------------------------------------------------------


def _check_damaged_copy(folder: Path, last_use_s: int) -> None:
    """Move the database that was set aside to RECOVERED_NAME if it is sound, and otherwise mark it as corrupt."""
    copy = folder / DAMAGED_NAME
    recovered = folder / RECOVERED_NAME / FILE_NAME
    try:
        if not copy.exists() or _is_marked_corrupt(copy) or recovered.exists():
            return
        if _is_corrupt(copy, last_use_s):
            copy.chmod(stat.S_IRUSR)  # This mark needs no room, and cannot outlast its file.
        elif not Path(f"{copy}-wal").exists():  # The log stays if the disk has no room to merge it.
            make_folder(recovered.parent)
            for leftover in recovered.parent.iterdir():  # SQLite would apply an earlier database's log.
                leftover.unlink()
            copy.rename(recovered)
            sync_folder(recovered.parent)
            sync_folder(folder)
    except (sqlite3.Error, OSError) as error:
        # The current spool may well work.
        log.warning("%s cannot be checked for rows to deliver (%s); the next start tries again", copy, error)


def _is_marked_corrupt(copy: Path) -> bool:
    return not copy.stat().st_mode & stat.S_IWUSR


def expire_damaged_copy(folder: Path) -> None:
    """Delete the database that was set aside if it is KEPT_S old, or corrupt on a short disk. Hold the lock."""
    # On a read-only disk the copy stays, and is deleted by a later call.
    with contextlib.suppress(OSError):
        age_s = _measure_age_s(folder / DAMAGED_NAME)
        disk = os.statvfs(folder)
        is_short = disk.f_bavail * disk.f_frsize < min(_SHORT_BYTES, disk.f_blocks * disk.f_frsize // 10)
        if age_s >= KEPT_S or (is_short and _is_marked_corrupt(folder / DAMAGED_NAME)):
            _delete_damaged_copy(folder)
            log.info("deleted %s, because %s", folder / DAMAGED_NAME, "the disk is short" if is_short else "it is old")


def _delete_damaged_copy(folder: Path) -> None:
    # The log goes first, because nothing would delete it without the database.
    for name in (f"{DAMAGED_NAME}-wal", f"{DAMAGED_NAME}-shm", DAMAGED_NAME):
        (folder / name).unlink(missing_ok=True)

"""Back up a stack's directory while it runs, and delete its older backups.

A backup is a folder like the stack's own, plus the project's files (`project.py`) and a manifest.

The parts are copied in the order in which rows flow, so that a row which has left one part is in the next: the devices'
spools, then the message log, then the tables. The tables are those of the moment before the log was copied, so the
worker finds its position in the log, and rows that are in neither come from the spools. `journals.py` deals with the
messages of sensors, which have no spool.

Guarantees: a backup gets its name only when it is complete, checked and synced. The tables' data files are hard links
to those of the previous backup where these still match their checksums.
"""

import os
import shutil
import sqlite3
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path

from edgewater.errors import RetryError, StopError
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_copies import copy_database, copy_file, is_database
from edgewater.system.files.durable_folders import make_folder, sync_folder
from edgewater.system.files.git_ignore import IGNORE_FILE
from edgewater_server.brokers.log_server.backup import copy_log
from edgewater_server.stack_files.data_directory import find_lock_holder
from edgewater_server.stack_files.data_folder import BEFORE_MIGRATION
from edgewater_server.stack_files.manifest import (
    FORMAT,
    MANIFEST,
    VERSION,
    Manifest,
    format_problems,
    list_contents,
    read_manifest,
    write_manifest,
)
from lake.backup import CopiedFiles, EarlierCopy, FileGoneError, find_damage
from lake.commits import open_commits
from lake.repair.newest_backup import BackupRecord, record_backup
from lake.user_transactions.commit import commit_pending_rows
from stream_jobs.ingest.mappings.owner_file import OWNERS_SUFFIX, VERDICTS_SUFFIX
from stream_jobs.worker.positions.removed_steps import list_jobs_without_steps

from .folder import (
    IGNORE_EVERYTHING,
    StackIdentity,
    delete_backup,
    is_backup,
    publish_backup,
    read_backups,
    working_folder,
)
from .journals import copy_journals, is_journal_or_outbox
from .project import OUTSIDE_FOLDER, PROJECT_FOLDER, copy_project

COPY_ATTEMPTS = 5
_EXCLUDED_NAMES = frozenset(
    {
        "damaged",
        "lake",
        "log",
        "run",
        "uploads",
        "console-first-password",
        "console-sessions",
        "up.lock",
        "alarms.lock",
        "lost+found",
        BEFORE_MIGRATION,
        OUTSIDE_FOLDER,
        PROJECT_FOLDER,
        MANIFEST,
        IGNORE_FILE,
    }
)
_SPOOL_RESERVE = "spool.sqlite.reserve"
"""Holds only zeros, and an agent allocates it again."""
_SQLITE_SUFFIXES = frozenset({"wal", "shm", "journal"})


@dataclass(frozen=True, slots=True)
class NewBackup:
    """A finished backup. `new_bytes` is the part of `table_bytes` that was written instead of linked."""

    path: Path
    stack: StackIdentity
    sequence: int
    transaction: int
    table_bytes: int
    new_bytes: int


def back_up(directory: Path, lake: str, folder: Path, warn: Callable[[str], None]) -> NewBackup:
    """Copy the stack in `directory`, whose tables are at `lake`, into a new folder in `folder`.

    Raises:
        StopError: a file of the stack is damaged, or the backup cannot be written. No backup is left behind.
    """
    for managed in (directory / "log", directory / "run", Path(lake)):
        if folder.resolve().is_relative_to(managed.resolve()):
            raise StopError(f"backups cannot be stored inside {managed}; choose another folder, best on another disk")
    stack = StackIdentity.load(directory, lake)
    if (directory / "run" / "log.log").exists() and not (directory / "log").is_dir():
        warn(f"the message log is not in {directory}, so the backup lacks rows that have not reached the tables yet")
    try:
        make_folder(folder)
        with working_folder(folder, stack) as partial:
            backup = _write_backup(stack, directory, partial, folder, warn)
    except (OSError, sqlite3.Error) as error:
        raise StopError(f"no backup was made in {folder}: {error}; fix that and run the backup again") from error

    try:
        record = BackupRecord(os.path.abspath(backup.path), stack.lake_id, stack.stack_id, backup.sequence)
        record_backup(directory, record)
    except OSError as error:
        warn(f"the backup cannot be recorded in {directory}: {error.strerror}; name it with --backup in a repair")
    return backup


def _write_backup(
    stack: StackIdentity, directory: Path, partial: Path, folder: Path, warn: Callable[[str], None]
) -> NewBackup:
    """`directory` is the stack's as it was named. If it is a link, the project is beside that link."""
    started_at = time.time()
    sequence, earlier = _find_previous(folder, stack)
    with open_replacement(partial / IGNORE_FILE, Sync.FILE) as file:
        file.write(IGNORE_EVERYTHING)
    _copy_own_files(stack.directory, partial)
    settings = copy_project(directory, partial, warn, None if earlier is None else earlier.folder.parent)
    transaction, copied = _copy_tables_and_log(stack, partial, earlier, warn)
    folders, files = list_contents(partial, {f"lake/{path}": checksum for path, checksum in copied.checksums.items()})
    for path in folders:
        sync_folder(partial / path)
        if (stack.directory / path).is_dir():
            folders[path] = (stack.directory / path).stat().st_mode & 0o777
    manifest = Manifest(
        format=FORMAT,
        version=VERSION,
        edgewater=version("edgewater"),
        at=started_at,
        transaction=transaction,
        lake=stack.lake,
        lake_id=stack.lake_id,
        stack_id=stack.stack_id,
        host=stack.host,
        directory=str(stack.directory),
        sequence=sequence,
        settings=settings,
        folders=folders,
        files=files,
    )
    write_manifest(partial, manifest)
    sync_folder(partial)
    table_bytes = sum(checksum.size for checksum in copied.checksums.values())
    new_bytes = sum(copied.checksums[path].size for path in copied.written)
    return NewBackup(publish_backup(partial, folder, started_at), stack, sequence, transaction, table_bytes, new_bytes)


def _find_previous(folder: Path, stack: StackIdentity) -> tuple[int, EarlierCopy | None]:
    """Return the new backup's sequence number, and the backup to link files from."""
    sequence = 1
    candidates = []
    for backup in read_backups(folder):
        if backup.manifest and backup.manifest.lake_id == stack.lake_id:
            sequence = backup.manifest.sequence + 1
            candidates.append((stack.owns(backup.manifest), sequence, backup.path))
    if not candidates:
        return sequence, None
    *_, previous = max(candidates)
    files = read_manifest(previous).files
    checksums = {path.removeprefix("lake/"): files[path].checksum for path in files if path.startswith("lake/")}
    return sequence, EarlierCopy(previous / "lake", checksums)


def _copy_own_files(directory: Path, target: Path) -> None:
    """Copy everything but the tables, the log, the journals, backups, and files that only the running stack needs."""
    tops = [
        *directory.glob("run/*.kept"),
        *directory.glob(f"run/*{OWNERS_SUFFIX}"),
        *directory.glob(f"run/*{VERDICTS_SUFFIX}"),
        *directory.glob("run/all-devices/*.kept"),
        *(path for path in sorted(directory.iterdir()) if path.name not in _EXCLUDED_NAMES),
    ]
    for source in (file for top in tops for file in _list_files(top, (directory,))):
        if is_journal_or_outbox(source, directory) or source.name == _SPOOL_RESERVE:
            continue
        copy = target / source.relative_to(directory)
        copy.parent.mkdir(parents=True, exist_ok=True)
        try:
            _copy_own_file(source, copy)
        except FileNotFoundError:
            if source.exists():  # otherwise it was a temporary file of the running stack
                raise


def _list_files(path: Path, parents: tuple[Path, ...]) -> Iterator[Path]:
    """Yield the files at or below `path`. Symbolic links are followed, unless they lead back to one of `parents`."""
    if path.is_file():
        yield path
    elif path.is_dir() and path.name != "lost+found" and not is_backup(path):
        real = path.resolve()
        if not any(parent.is_relative_to(real) for parent in parents):
            for child in sorted(path.iterdir()):
                yield from _list_files(child, (*parents, real))


def _copy_own_file(source: Path, target: Path) -> None:
    database, _, suffix = source.name.rpartition("-")
    if suffix in _SQLITE_SUFFIXES and source.with_name(database or source.name).is_file():
        return  # its content is in the copy of its database
    if source.suffix == ".sqlite":
        copy_database(source, target)
    elif not is_database(source):
        copy_file(source, target)
    else:
        try:
            copy_database(source, target)
        except sqlite3.DatabaseError:
            # Not a database that the stack uses: for instance, a damaged spool that a user has renamed.
            target.unlink()
            copy_file(source, target)


def _copy_tables_and_log(
    stack: StackIdentity, target: Path, earlier: EarlierCopy | None, warn: Callable[[str], None]
) -> tuple[int, CopiedFiles]:
    """Copy the journals, the log and the tables. Return the lake's last transaction number, and its data files."""
    log = stack.directory / "log"
    last_missing = ""
    for _ in range(COPY_ATTEMPTS):
        for name in ("lake", "log"):
            shutil.rmtree(target / name, ignore_errors=True)
        was_stopped = copy_journals(stack.directory, target, warn)
        with open_commits(stack.lake) as commits:
            commit_pending_rows(commits)
            without_steps = list_jobs_without_steps(commits)
            pinned = commits.pin_for_backup()
        needed = [(number, offset) for (job, number), offset in pinned.offsets.items() if job not in without_steps]

        try:
            pinned.copy_states(target / "lake")
            starts = copy_log(log, target / "log") if log.is_dir() else {}
            if was_stopped and find_lock_holder(stack.directory) is not None:
                warn("the stack was started while it was copied; copying again")
                continue
            if any(offset < starts.get(number, 0) for number, offset in needed):
                warn("the message log was trimmed while it was copied; copying again")
                continue
            copied = pinned.copy_to(target / "lake", earlier, warn)
        except FileGoneError as error:
            # Maintenance deletes only files that the lake no longer lists, so the same one cannot go twice.
            if str(error) == last_missing:
                raise _damaged_lake_error(stack, [last_missing]) from None
            last_missing = str(error)
            warn(f"{error}; copying again")
            continue
        if problems := list(find_damage(target / "lake", copied.written)):
            raise _damaged_lake_error(stack, problems)
        return pinned.number, copied
    raise RetryError(f"{stack.directory} changes faster than it can be copied; try again when less data is arriving")


def _damaged_lake_error(stack: StackIdentity, problems: list[str]) -> StopError:
    return StopError(
        f"no backup was made, because the lake {stack.lake} is damaged; `edgewater lake doctor --deep` says how to "
        f"repair it\n{format_problems(problems)}"
    )


def delete_older_backups(new: NewBackup, keep: int, warn: Callable[[str], None]) -> Iterator[Path]:
    """Delete all but the newest `keep` backups of the stack, counting `new`, and yield each deleted path."""
    older: list[Path] = []
    relatives: list[Path] = []
    candidates = []
    for backup in read_backups(new.path.parent):
        if backup.manifest is None:
            warn(f"kept {backup.path}: its manifest cannot be read, so it may belong to another stack")
        elif backup.manifest.lake_id == new.stack.lake_id and backup.manifest.sequence < new.sequence:
            candidates.append((backup.path, backup.manifest))
    # A stack that has made a backup since this one's first was not replaced by it, even if host name and path agree.
    ids = [manifest.stack_id for _, manifest in candidates]
    own_id = new.stack.stack_id
    in_use = set(ids[ids.index(own_id) :]) - {own_id, ""} if own_id and own_id in ids else set()
    for path, manifest in candidates:
        (older if new.stack.owns(manifest) and manifest.stack_id not in in_use else relatives).append(path)
    if relatives:
        warn(
            f"kept {len(relatives)} more, up to {relatives[-1]}: they hold the same lake, but were made from another "
            "directory or machine; delete them by hand if that stack is no longer in use"
        )
    for path in older[: max(0, len(older) - keep + 1)]:
        try:
            delete_backup(path, new.stack)
        except FileNotFoundError:
            continue  # another backup has deleted it meanwhile
        except OSError as error:
            raise StopError(f"{new.path} was made, but {path} could not be deleted: {error}") from error
        yield path

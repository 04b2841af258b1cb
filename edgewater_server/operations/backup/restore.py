"""Restore a backup into an empty directory, and optionally its tables into a bucket.

The directory itself is never replaced, because it may be a mount point, a symbolic link or the working directory. The
files are written to a folder inside it (`RESTORING`) and then moved up. While that folder exists, `up` and `backup`
refuse the directory, and another restore removes what the interrupted one has left.

The tables of a cluster's backup are left out if its bucket still has the lake, unless the settings no longer name
that bucket (`surviving_lake.py`). So the project's files are restored first (`project.py`).
"""

import contextlib
import hashlib
import json
import os
import shutil
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import EdgewaterError, StopError
from edgewater.system.files.durable_copies import PIECE_BYTES, compute_checksum, copy_file, set_mode
from edgewater.system.files.durable_folders import make_data_folder, sync_folder
from edgewater.system.files.git_ignore import IGNORE_FILE
from edgewater_server.alarms.saved_state import mark_restored as mark_lake_restored
from edgewater_server.fleet.controller.store import mark_restored
from edgewater_server.stack.last_run import LastRun
from edgewater_server.stack_files.data_directory import RESTORING, DirectoryLock
from edgewater_server.stack_files.data_folder import ignore_data_in_git
from edgewater_server.stack_files.manifest import FileEntry, Manifest, verify_backup
from lake.commits import open_commits
from lake.devices.unknown_gaps import DRAINED, FOLLOWED_LOG, GapCause, build_unknown_gap
from lake.repair.newest_backup import BackupRecord, record_backup
from lake.stores.object_store_url import is_url
from lake.stores.paths import CHECKPOINTS, IDENTITY, TABLES
from lake.stores.storage import Storage
from lake.transaction_log.identity import open_storage
from lake.user_transactions.commit import publish_all
from stream_jobs.cluster.generation import REPLACED_FILE, claim_generation

from .folder import IGNORE_EVERYTHING, is_backup
from .project import OUTSIDE_FOLDER, PROJECT_FOLDER, restore_project
from .surviving_lake import drop_stored_messages, find_surviving_lake, has_left_bucket

CONTROLLER_FOLDER = "controller"
_LOCK = "up.lock"
_FINISHED = "run/restore.finished"
_MOVES = "moves"
"""A folder in `RESTORING` with an empty file for each name that is moved up into the directory."""


@dataclass(frozen=True, slots=True)
class Restored:
    """A finished restore. `surviving_lake` is the URL of the cluster's lake if the backup's tables were left out."""

    manifest: Manifest
    surviving_lake: str
    has_left_bucket: bool
    """Whether the tables are in the directory because its settings no longer name the backup's bucket."""


def restore(
    backup: Path, directory: Path, lake: str, report: Callable[[str], None], warn: Callable[[str], None]
) -> Restored:
    """Verify `backup`, then restore it into `directory`. If `lake` is not empty, the tables go to that URL.

    `report` is told what becomes of the project's files.

    Raises:
        StopError: the backup is damaged, a target is not empty, or writing fails. The directory and the bucket are
            left as they were, but the project keeps the files that it has got.
    """
    _check_directory(backup, directory)
    verified = verify_backup(backup)
    for note in verified.notes:
        warn(note)
    manifest = verified.manifest
    restore_project(backup, manifest, directory, report)

    has_left = not lake and has_left_bucket(manifest, directory)
    surviving_lake = "" if has_left else find_surviving_lake(backup, manifest, lake)
    storage = open_storage(lake) if lake and not surviving_lake else None
    if storage is not None:
        _check_storage(storage, lake)

    try:
        with _restoring(backup, directory) as staging:
            _copy_files(backup, manifest, staging, with_lake=not (lake or surviving_lake))
            _drop_ignore_file(staging, directory)
            # This precedes the move, so that no controller can start from the copy without knowing that it is one.
            if (staging / CONTROLLER_FOLDER).is_dir():
                mark_restored(staging / CONTROLLER_FOLDER)
            (staging / REPLACED_FILE).unlink(missing_ok=True)
            if is_url(manifest.lake) or surviving_lake:
                claim_generation(staging)
            if storage is not None:
                upload_lake(backup, manifest.files, storage)
            LastRun(staging).mark_restored(moved_lake=lake or surviving_lake)
            if surviving_lake:
                drop_stored_messages(staging, surviving_lake, manifest.at, warn)
            else:
                _record_gap(lake or str(staging / "lake"), manifest)
            record_backup(staging, BackupRecord(os.path.abspath(backup), manifest.lake_id))
            _move_up(staging, directory)
    except OSError as error:
        raise StopError(f"{directory} was not restored: {error}; fix that and run the restore again") from error
    ignore_data_in_git(directory)
    return Restored(manifest, surviving_lake, has_left)


def _record_gap(lake: str, manifest: Manifest) -> None:
    """Record the restore, and that later rows may be missing, unless a worker can tell that from the log."""
    with open_commits(lake) as commits:
        mark_lake_restored(commits)  # This pauses the controls, whose people's values may have changed since.
        # A log from the same backup matches the lake perfectly, and after a drain any log does.
        if "log" in manifest.folders or commits.read_position(*FOLLOWED_LOG).state == DRAINED.encode():
            commits.write(build_unknown_gap(GapCause.RESTORED, commits.clock.time_us()))
            publish_all(commits)  # A fresh backup has the lease of the original worker, which must expire first.


def _drop_ignore_file(staging: Path, directory: Path) -> None:
    """Leave out the backup's `.gitignore`, unless it is the user's, which earlier releases copied, and has room."""
    path = staging / IGNORE_FILE
    if path.exists() and (path.read_bytes() == IGNORE_EVERYTHING or os.path.lexists(directory / IGNORE_FILE)):
        path.unlink()


def _check_directory(backup: Path, directory: Path) -> None:
    """Raise StopError unless `directory` is missing, or empty but for backups and an interrupted restore."""
    if backup.resolve().is_relative_to(directory.resolve() / "run"):
        raise StopError(f"{backup} is in {directory / 'run'}, which a restore replaces; move it away first")
    if directory.resolve().is_relative_to(backup.resolve()):
        raise StopError(f"{directory} is inside the backup; name another directory with --dir")
    if not directory.is_dir():
        if os.path.lexists(directory):
            problem = "is not a directory" if directory.exists() else "is a link to a directory that does not exist"
            raise StopError(f"{directory} {problem}; name another directory with --dir")
        return
    ignored = {RESTORING, _LOCK, IGNORE_FILE, "lost+found", *_leftover_names(directory)}
    for path in sorted(directory.iterdir()):
        if path.name not in ignored and (path.name == "run" or not _holds_only_backups(path)):
            raise StopError(
                f"{directory} is not empty (it has {path.name}); move its content away first, or name another "
                "directory with --dir"
            )


def _holds_only_backups(path: Path) -> bool:
    if is_backup(path):
        return True
    children = list(path.iterdir()) if path.is_dir() and not path.is_symlink() else []
    return bool(children) and all(map(_holds_only_backups, children))


@contextlib.contextmanager
def _restoring(backup: Path, directory: Path) -> Iterator[Path]:
    """Lock `directory` and provide the folder to write to. After an error, remove everything that was written."""
    is_new = not directory.exists()
    make_data_folder(directory)
    partial = directory / RESTORING
    with contextlib.closing(DirectoryLock(directory, for_restore=True)):
        _check_directory(backup, directory)  # a stack may have run there while the backup was verified
        try:
            partial.mkdir(mode=0o700, exist_ok=True)
            _undo_restore(directory)
            sync_folder(directory)
            yield partial / "files"
        except BaseException:
            # If this fails too, the directory stays marked as an unfinished restore.
            with contextlib.suppress(OSError):
                _undo_restore(directory)
                partial.rmdir()
            raise
        else:
            # One rename ends the restore: with only a part of the list of moves, the next one could not start over.
            shutil.rmtree(partial.rename(directory / _FINISHED))
            sync_folder(directory)
        finally:
            (directory / _LOCK).unlink()
            if is_new and not any(directory.iterdir()):
                directory.rmdir()


def _leftover_names(directory: Path) -> list[str]:
    """Return the names in `directory` that belong to an unfinished restore."""
    if not (directory / RESTORING).is_dir():
        return []
    moves = directory / RESTORING / _MOVES
    # An `up` that is started meanwhile, for instance by systemd, creates run/ before it is refused.
    return ["run", *(os.listdir(moves) if moves.is_dir() else [])]


def _undo_restore(directory: Path) -> None:
    for path in [*(directory / name for name in _leftover_names(directory)), *(directory / RESTORING).iterdir()]:
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)


def _copy_files(backup: Path, manifest: Manifest, target: Path, *, with_lake: bool) -> None:
    left_out = {".", PROJECT_FOLDER, OUTSIDE_FOLDER}
    if not with_lake:
        left_out.add("lake")

    def is_restored(path: str) -> bool:
        return path.partition("/")[0] not in left_out

    folders = sorted(filter(is_restored, manifest.folders))
    (target / "run").mkdir(parents=True)  # other commands recognize a stack by it
    for path in folders:
        (target / path).mkdir(exist_ok=True)
        set_mode(target / path, manifest.folders[path] | 0o700)
    for path in filter(is_restored, manifest.files):
        copy_file(backup / path, target / path, manifest.files[path].mode)
        if compute_checksum(target / path) != manifest.files[path].checksum:
            raise _changed_error(backup / path)
    for path in folders:
        sync_folder(target / path)


def _changed_error(path: Path) -> StopError:
    return StopError(f"{path} changed while it was restored; check the disks, and run the restore again")


def _move_up(staging: Path, directory: Path) -> None:
    shutil.rmtree(directory / "run", ignore_errors=True)  # see `_leftover_names`
    # Commands that only read find the stack by these two, so they come last.
    names = sorted(os.listdir(staging), key=lambda name: (name == "lake", name == "run"))
    if taken := [name for name in names if os.path.lexists(directory / name)]:
        raise StopError(f"{directory / taken[0]} is in the way; move it away first")
    moves = directory / RESTORING / _MOVES
    moves.mkdir()
    for name in names:
        (moves / name).touch()
    sync_folder(moves)
    sync_folder(moves.parent)
    for name in names:
        (staging / name).rename(directory / name)
    sync_folder(directory)


def _check_storage(storage: Storage, lake: str) -> None:
    """Raise StopError if there is a lake, or a part of one that no interrupted restore has left."""
    has_files = storage.list(TABLES) or storage.list(CHECKPOINTS)
    if storage.size(IDENTITY) is not None or (has_files and storage.size(RESTORING) is None):
        raise StopError(f"there is already a lake at {lake}; name an empty location with --lake")


def upload_lake(backup: Path, files: Mapping[str, FileEntry], storage: Storage) -> None:
    """Upload the lake's files, `lake.json` last. Until then, the object `RESTORING` lists them for the next attempt."""
    paths = [path.removeprefix("lake/") for path in files if path.startswith("lake/")]
    paths.remove(IDENTITY)
    storage.make_folders()
    _check_storage(storage, storage.location(""))
    _undo_upload(storage)
    storage.create(RESTORING, json.dumps(paths).encode(), "lake.create")
    try:
        for path in paths:
            digest = hashlib.sha256()
            with (backup / "lake" / path).open("rb") as source, storage.open_output(path) as output:
                while piece := source.read(PIECE_BYTES):
                    digest.update(piece)
                    output.write(piece)
            if digest.hexdigest() != files[f"lake/{path}"].sha256:
                raise _changed_error(backup / "lake" / path)
        storage.sync_files(paths)
    except Exception:
        # If this fails too, the list stays for the next attempt.
        with contextlib.suppress(EdgewaterError, OSError):
            _undo_upload(storage)
        raise
    storage.create(IDENTITY, (backup / "lake" / IDENTITY).read_bytes(), "lake.create")
    storage.delete(RESTORING)


def _undo_upload(storage: Storage) -> None:
    for path in json.loads(storage.read(RESTORING) or b"[]"):
        storage.delete(path)
    storage.delete(RESTORING)

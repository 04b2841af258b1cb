"""The folder that holds backups: their names and order, which stack each belongs to, and their deletion.

Several stacks may share a folder. The lake's id tells unrelated stacks apart, but a restored or copied stack has the
same lake id as its original, and both may be in use. `StackIdentity.owns` tells those apart.
"""

import contextlib
import errno
import fcntl
import hashlib
import os
import re
import secrets
import shutil
import socket
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec

from edgewater.errors import EdgewaterError
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import sync_folder
from edgewater_server.stack_files.manifest import MANIFEST, Manifest, read_manifest
from lake.commits import open_commits
from lake.stores.object_store_url import is_url

IGNORE_EVERYTHING = b"# A backup has private keys, and does not belong in git.\n*\n"
"""The `.gitignore` of a backup. A restore leaves it out, because its target may be the user's own folder."""
_NAME = re.compile(r"edgewater-\d{8}T\d{6}Z(?:-\d+)?")
_PARTIAL = re.compile(r"edgewater-.*\.partial")
_STACK_ID = "run/backup.id"
_ABANDONED_S = 86_400.0


@dataclass(frozen=True, slots=True)
class StoredBackup:
    """A backup, and its manifest without the listing. The manifest is None if it cannot be read."""

    path: Path
    manifest: Manifest | None


@dataclass(frozen=True, slots=True)
class StackIdentity:
    """Identifies a stack in the manifests of its backups.

    `stack_id` is a random id in the stack's directory. It moves with the directory, but is not part of a backup.
    """

    lake: str
    lake_id: str
    stack_id: str
    host: str
    directory: Path

    @classmethod
    def load(cls, directory: Path, lake: str) -> StackIdentity:
        """Return the identity of the stack in `directory`, and give the stack an id if it has none."""
        lake_id = open_commits(lake).lake_id
        if not _read_stack_id(directory):
            # A stack whose disk is full or read-only must still be backed up; its host and path identify it then.
            with contextlib.suppress(OSError), open_replacement(directory / _STACK_ID, Sync.FILE_AND_FOLDER) as file:
                file.write(secrets.token_hex(16).encode())
        location = lake if is_url(lake) else os.path.realpath(lake)
        return cls(location, lake_id, _read_stack_id(directory), socket.gethostname(), directory.resolve())

    def owns(self, manifest: Manifest) -> bool:
        """Return True if the backup was made of this stack, or of the one that this stack has replaced."""
        if manifest.lake_id != self.lake_id:
            return False
        if manifest.version == 1:
            # These manifests say only where the lake was.
            if is_url(manifest.lake):
                return manifest.lake == self.lake
            return _is_here_or_gone(Path(manifest.lake), Path(self.lake))
        origin = Path(manifest.directory)
        if self.stack_id and manifest.stack_id == self.stack_id:
            # The directory may have moved, or a container have a new host name. After `cp -r`, both have the id.
            return _is_here_or_gone(origin, self.directory) or _read_stack_id(origin) != self.stack_id
        return manifest.host == self.host and _is_here_or_gone(origin, self.directory)


def _read_stack_id(directory: Path) -> str:
    try:
        return (directory / _STACK_ID).read_text("ascii", "ignore").strip()
    except OSError:
        return ""


def _is_here_or_gone(origin: Path, here: Path) -> bool:
    try:
        return origin.samefile(here)
    except FileNotFoundError:
        return True
    except OSError, ValueError:
        return False


def is_backup(path: Path) -> bool:
    """Return True if `path` is a backup of any stack, including a renamed or unfinished one."""
    if _NAME.fullmatch(path.name) or _PARTIAL.fullmatch(path.name):
        return True
    return os.path.isfile(path / MANIFEST) and os.path.isdir(path / "lake")


def read_backups(folder: Path) -> list[StoredBackup]:
    """Return the backups in `folder` that still have the name they were given, the oldest of each lake first."""
    paths = (path for path in folder.iterdir() if _NAME.fullmatch(path.name) and not path.is_symlink())
    backups = [StoredBackup(path, _read_summary(path)) for path in paths]
    return sorted(backups, key=lambda backup: (backup.manifest.sequence if backup.manifest else 0, backup.path))


def _read_summary(backup: Path) -> Manifest | None:
    try:
        manifest = read_manifest(backup)
        lake_id = manifest.lake_id or open_commits(backup / "lake").lake_id
    except EdgewaterError, OSError:
        return None
    return msgspec.structs.replace(manifest, lake_id=lake_id, folders={}, files={})


def backups_in(folder: Path) -> list[Path]:
    """Return the backups in `folder` whose manifest can be read, ordered by the time in their names."""
    return sorted(backup.path for backup in read_backups(folder) if backup.manifest)


@contextlib.contextmanager
def working_folder(folder: Path, stack: StackIdentity) -> Iterator[Path]:
    """Provide a private, temporary folder inside `folder`, after deleting those that killed processes have left."""
    owner = hashlib.sha256(os.fsencode(f"{stack.stack_id or stack.host} {stack.directory}")).hexdigest()[:16]
    prefix = f"edgewater-{owner}-"
    # Every backup of a stack holds a shared lock, so an exclusive one proves that none of them is running.
    lock = os.open(stack.directory / "run", os.O_RDONLY | os.O_DIRECTORY)
    try:
        is_alone = _try_lock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        leftovers = [path for path in folder.iterdir() if _PARTIAL.fullmatch(path.name)]
        _try_lock(lock, fcntl.LOCK_SH)
        for path in leftovers:
            with contextlib.suppress(FileNotFoundError):
                if (is_alone and path.name.startswith(prefix)) or path.stat().st_mtime < time.time() - _ABANDONED_S:
                    shutil.rmtree(path, ignore_errors=True)
        path = Path(tempfile.mkdtemp(".partial", prefix, folder))
        try:
            yield path
        finally:
            shutil.rmtree(path, ignore_errors=True)
    finally:
        os.close(lock)


def _try_lock(descriptor: int, operation: int) -> bool:
    try:
        fcntl.flock(descriptor, operation)
    except OSError:
        return False  # held by another backup, or not supported by this file system
    return True


def publish_backup(partial: Path, folder: Path, started_at: float) -> Path:
    """Give a finished backup its name, and return its path. Further backups of the same second get a number."""
    name = time.strftime("edgewater-%Y%m%dT%H%M%SZ", time.gmtime(started_at))
    numbers = [int(path.name[len(name) + 1 :] or 1) for path in folder.glob(f"{name}*") if _NAME.fullmatch(path.name)]
    number = max(numbers, default=0) + 1
    while True:
        try:
            path = partial.rename(folder / (name if number == 1 else f"{name}-{number}"))
        except OSError as error:
            if error.errno not in (errno.EEXIST, errno.ENOTEMPTY):
                raise
            number += 1
        else:
            sync_folder(folder)
            return path


def delete_backup(backup: Path, stack: StackIdentity) -> None:
    """Delete a backup. It loses its name first, so that an interrupted deletion leaves nothing that looks like one."""
    with working_folder(backup.parent, stack) as trash:
        shutil.rmtree(backup.rename(trash / backup.name))

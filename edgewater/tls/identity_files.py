"""Write the files of an identity so that a power loss leaves either the old set or the new one.

A single file is written under a temporary name, synced and renamed. A new key and its certificate must change together,
so they are staged in the subfolder `next`. That folder is complete once `next/certificate.pem` exists.
`install_staged_identity` then moves the files into place, the certificate last. It can be interrupted and repeated, and
every reader of an identity calls it first.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder, sync_folder
from edgewater.system.files.git_ignore import ignore_in_git
from edgewater.system.processes.own_user import is_root

KEY = "key.pem"
CERTIFICATE = "certificate.pem"
AUTHORITIES = "authorities.pem"
REVOKED = "revoked.pem"
RENEWAL = "renewal.url"
PROXY = "proxy.url"
ALLOWED_SERVERS = "allowed-servers.txt"
JOINED = "joined.url"
STANDBY_BROKERS = "standby-brokers.txt"
NEXT = "next"

_INSTALL_ORDER = (REVOKED, AUTHORITIES, RENEWAL, KEY, CERTIFICATE)
_OWN_ENTRIES = (*_INSTALL_ORDER, PROXY, JOINED, STANDBY_BROKERS, f"{NEXT}/")
"""The trusted CAs are installed before anything that needs a new CA. The certificate is last and marks completion."""


def replace_file(
    path: Path, text: str, *, private: bool = False, check: Callable[[Path], object] | None = None
) -> bool:
    """Atomically and durably write `text` to `path`. Return False if the file already has that content.

    `check` is called with the temporary file before the rename, and raises if the file is invalid. The key and any
    `private` file are readable only by their owner. If root writes a file, the folder's owner becomes its owner. Raise
    OSError on failure.
    """
    with suppress(FileNotFoundError, UnicodeDecodeError):
        if path.read_text("utf-8") == text:
            return False
    mode = 0o600 if private or path.name == KEY else 0o644
    with open_replacement(path, Sync.FILE_AND_FOLDER, mode=mode, before_rename=check) as file:
        if is_root():
            owner = path.parent.stat()
            os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
        file.write(text.encode())
    return True


def remove_file(path: Path) -> None:
    """Delete `path` if it exists. A read-only file system refuses even to delete a file that is missing."""
    if path.exists():
        path.unlink(missing_ok=True)


def make_identity_folder(directory: Path) -> None:
    """Create the folder of an identity, with a `.gitignore` that keeps its key out of git."""
    make_folder(directory)
    ignore_in_git(directory, _OWN_ENTRIES)


def make_staging_folder(directory: Path) -> Path:
    """Create and return the folder in which a new identity is staged."""
    make_identity_folder(directory)
    staging = directory / NEXT
    if not staging.is_dir():
        make_folder(staging)
        staging.chmod(0o700)
        if is_root():
            owner = directory.stat()
            os.chown(staging, owner.st_uid, owner.st_gid)
    return staging


def install_staged_identity(directory: Path) -> bool:
    """Move a completely staged identity into place, and return True if there was one. Raise OSError on failure."""
    staging = directory / NEXT
    if not (staging / CERTIFICATE).exists():
        return False
    for name in _INSTALL_ORDER:
        # Another process may be doing the same.
        with suppress(FileNotFoundError):
            os.replace(staging / name, directory / name)
            sync_folder(directory)
    with suppress(OSError):
        staging.rmdir()
    return True

"""Writes a client certificate and the files that belong to it so that a loss of power leaves the old ones or the new.

A file that is replaced alone is written beside, synced and renamed. A new key with its certificate is two files; they
wait in the folder `next`, complete as soon as `next/certificate.pem` is there, and `adopt` moves them into place, the
certificate last. Whoever reads a client certificate adopts first what waits there.

**Delivery**: as above; `adopt` may be broken off and repeated. **Bounds**: the five files of a client certificate.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from edgewater.system.durable_folders import make_folder, sync_folder

__all__ = ["AUTHORITIES", "CERTIFICATE", "KEY", "NEXT", "RENEWAL", "REVOKED", "adopt", "replace_file"]

KEY = "key.pem"
CERTIFICATE = "certificate.pem"
AUTHORITIES = "authorities.pem"
REVOKED = "revoked.pem"
RENEWAL = "renewal.url"
NEXT = "next"

_ORDER = (REVOKED, AUTHORITIES, RENEWAL, KEY, CERTIFICATE)
"""Whom to trust comes before what only the new CA vouches for, and the certificate says that all is there."""


def replace_file(
    path: Path, text: str, *, private: bool = False, check: Callable[[Path], object] | None = None
) -> bool:
    """Make `path` hold `text`, durably and as one; False when it does already. `check` sees the file before it counts,
    and raises when it is wrong. A key, and what is `private`, is for its owner only; that is the folder's, also when
    root writes. OSError."""
    with suppress(FileNotFoundError, UnicodeDecodeError):
        if path.read_text("utf-8") == text:
            return False
    beside = path.with_name(f".{path.name}.{os.getpid()}")
    beside.unlink(missing_ok=True)
    mode = 0o600 if private or path.name == KEY else 0o644
    try:
        with open(
            os.open(beside, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, mode), "w", encoding="utf-8"
        ) as file:
            if os.geteuid() == 0:
                owner = path.parent.stat()
                os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        if check is not None:
            check(beside)
        os.replace(beside, path)
    except BaseException:
        beside.unlink(missing_ok=True)
        raise
    sync_folder(path.parent)
    return True


def make_next(directory: Path) -> Path:
    """The folder for a new client certificate beside the present one."""
    make_folder(directory)
    found = directory / NEXT
    if not found.is_dir():
        make_folder(found)
        found.chmod(0o700)
        if os.geteuid() == 0:
            owner = directory.stat()
            os.chown(found, owner.st_uid, owner.st_gid)
    return found


def adopt(directory: Path) -> bool:
    """Bring into place what waits in `next`, when it is complete; whether there was something. OSError."""
    waiting = directory / NEXT
    if not (waiting / CERTIFICATE).exists():
        return False
    for name in _ORDER:
        # Another process may be doing the same.
        with suppress(FileNotFoundError):
            os.replace(waiting / name, directory / name)
            sync_folder(directory)
    with suppress(OSError):
        waiting.rmdir()
    return True

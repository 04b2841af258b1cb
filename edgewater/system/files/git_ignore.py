"""Keep the keys and data in a folder out of git, with a `.gitignore` in that folder.

The folder may be the user's own, as after `--dir .`. So the file lists only what Edgewater writes there, and an
existing file keeps its lines.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Sequence
from pathlib import Path

from .durable_files import sync_entry

log = logging.getLogger(__name__)

IGNORE_FILE = ".gitignore"
_HEADING = b"# Edgewater's keys and data, which do not belong in git."


def ignore_in_git(folder: Path, patterns: Sequence[str]) -> None:
    """Add the `patterns` that the `.gitignore` in `folder` lacks. A failure is logged, because no service needs it."""
    path = folder / IGNORE_FILE
    try:
        content = path.read_bytes() if path.exists() else b""
        if not content and not _is_users_folder(folder):
            patterns = (IGNORE_FILE, *patterns)  # Then git does not show the folder at all.

        lines = content.splitlines()
        wanted = [f"/{pattern}".encode() for pattern in patterns]
        missing = [line for line in wanted if line not in lines]
        if not missing:
            return

        if _HEADING not in lines:
            missing.insert(0, _HEADING)
        separator = b"\n" if content and not content.endswith(b"\n") else b""
        with path.open("ab") as file:
            file.write(separator + b"\n".join(missing) + b"\n")
            file.flush()
            os.fsync(file.fileno())
        sync_entry(path)
    except OSError as error:
        log.warning("cannot write %s (%s); keep the keys and data in that folder out of git", path, error.strerror)


def _is_users_folder(folder: Path) -> bool:
    """Return True if the user may want to add lines to the folder's `.gitignore`, and commit it."""
    return os.path.lexists(folder / ".git") or folder.samefile(".")

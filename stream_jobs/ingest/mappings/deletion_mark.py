"""Tell the mapping services of a run directory that readings were deleted, so that a sender can write them again.

The file has a random text that changes with each deletion. HTTP mappings then forget their points of line protocol.
"""

import contextlib
import secrets
from collections.abc import Iterator
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.files.atomic_files import Sync, open_replacement

DELETION_MARK_FILE = "readings-deleted"


@contextlib.contextmanager
def marking_deletion(run_dir: Path) -> Iterator[None]:
    """Change the mark after the block, also if that fails, because it may have deleted some rows."""
    try:
        yield
    finally:
        if run_dir.is_dir():
            _replace_mark(run_dir / DELETION_MARK_FILE)


def _replace_mark(path: Path) -> None:
    try:
        with open_replacement(path, Sync.FILE_AND_FOLDER) as file:
            file.write(secrets.token_hex(8).encode())
    except OSError as error:
        raise StopError(
            f"cannot write {path}: {error.strerror}; until you edit an HTTP mapping of line protocol, it skips deleted "
            "points that are sent again"
        ) from None


def read_deletion_mark(run_dir: Path) -> bytes:
    """Return the mark, which is empty before the first deletion. Raise OSError if it cannot be read."""
    try:
        return (run_dir / DELETION_MARK_FILE).read_bytes()
    except FileNotFoundError:
        return b""

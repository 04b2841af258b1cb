"""The note that `edgewater restore` leaves beside a spool, and that its agent reads.

A backup copies a spool before the message log, so the log of a restored stack may be ahead of its spools. The note
lists the sessions for which that is expected. For any other session it means that a copy of the spool has sent too.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from edgewater.system.files.atomic_files import Sync, open_replacement

__all__ = ["RESTORED_FILE", "read_restored_epochs", "write_restored_epochs"]

RESTORED_FILE = "restored-sessions"


def write_restored_epochs(folder: Path, epochs: Iterable[int]) -> None:
    """Note these sessions of the spool in `folder` as restored."""
    with open_replacement(folder / RESTORED_FILE, Sync.FILE_AND_FOLDER) as file:
        file.write("".join(f"{epoch}\n" for epoch in epochs).encode())


def read_restored_epochs(folder: Path) -> frozenset[int]:
    """Return the epochs of the sessions that are noted as restored."""
    try:
        return frozenset(map(int, (folder / RESTORED_FILE).read_bytes().split()))
    except (OSError, ValueError):
        return frozenset()  # The note only prevents a warning.

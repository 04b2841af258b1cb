"""The files beside an agent's spool: a `.gitignore`, and the note that `edgewater restore` leaves.

A backup copies a spool before the message log, so the log of a restored stack may be ahead of its spools. The note
lists the sessions for which that is expected. For any other session it means that a copy of the spool has sent too.
"""

from __future__ import annotations

from pathlib import Path

from edgewater.system.atomic_files import Sync, open_replacement
from edgewater.system.git_ignore import ignore_in_git

__all__ = ["ignore_agent_folder_in_git", "mark_spool_restored", "read_restored_epochs"]

_RESTORED_FILE = "restored-sessions"
_OWN_ENTRIES = (
    "deployments/",
    "function-state/",
    "hostname",
    "identity/",
    _RESTORED_FILE,
    "spool.lock",
    "spool.sqlite*",
)


def ignore_agent_folder_in_git(folder: Path) -> None:
    """List everything that an agent writes into `folder` in that folder's `.gitignore`."""
    ignore_in_git(folder, _OWN_ENTRIES)


def mark_spool_restored(folder: Path) -> None:
    """Note the sessions of the spool in `folder` as restored. Raise StopError if the spool cannot be read."""
    from edge_agent.spool.inspection import read_spool

    lines = [f"{session.epoch}\n" for session in read_spool(folder).epochs]
    with open_replacement(folder / _RESTORED_FILE, Sync.FILE_AND_FOLDER) as file:
        file.write("".join(lines).encode())


def read_restored_epochs(folder: Path) -> frozenset[int]:
    """Return the epochs of the sessions that `mark_spool_restored` has noted."""
    try:
        return frozenset(map(int, (folder / _RESTORED_FILE).read_bytes().split()))
    except (OSError, ValueError):
        return frozenset()  # The note only prevents a warning.

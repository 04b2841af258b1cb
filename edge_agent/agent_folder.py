"""Keep an agent's folder, with its key and its spool, out of git."""

from __future__ import annotations

from pathlib import Path

from edgewater.system.files.git_ignore import ignore_in_git

KEEPALIVE_FILE = "keepalive.json"
_OWN_ENTRIES = (
    "deployments/",
    "function-state/",
    "hostname",
    "identity/",
    KEEPALIVE_FILE,
    "recent-*",
    "spool.lock",
    "spool.sqlite*",
)


def ignore_agent_folder_in_git(folder: Path) -> None:
    """List everything that an agent writes into `folder` in that folder's `.gitignore`."""
    ignore_in_git(folder, _OWN_ENTRIES)

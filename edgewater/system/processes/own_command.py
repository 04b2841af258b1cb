"""Build the command line with which Edgewater starts one of its own commands."""

from __future__ import annotations

import sys
from pathlib import Path


def edgewater_command(*arguments: str | Path) -> tuple[str, ...]:
    """Return the command line for `edgewater ...` in this interpreter, ignoring modules in the current directory."""
    return (sys.executable, "-P", "-m", "edgewater.cli.main", *map(str, arguments))

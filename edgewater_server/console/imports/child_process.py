"""Start the processes that preview, import, list and undo for the import page."""

import subprocess
from collections.abc import Sequence
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.processes.priority import child_priority


def start_process(command: Sequence[str], folder: Path | None = None) -> subprocess.Popen[str]:
    """Start `command` at a low priority, with pipes for its output and errors. Raise StopError if that fails."""
    try:
        process = subprocess.Popen(
            command,
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
        )
    except OSError as error:
        raise StopError(f"cannot start a process: {error.strerror}") from None
    child_priority.apply(process.pid)
    return process

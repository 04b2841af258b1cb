"""List and undo imports for the import page. It runs `edgewater imports`, so the result is that of the command line.

Limits: the newest IMPORTS_SHOWN imports are listed. One list and one undo run at a time.
"""

import json
import threading
from pathlib import Path
from typing import Annotated, Any

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.import_folders import find_import_folders
from edgewater.system.processes.own_command import edgewater_command

from .child_process import start_process
from .import_api import decode_request

IMPORTS_SHOWN = 200


class _UndoRequest(msgspec.Struct, frozen=True):
    id: Annotated[int, msgspec.Meta(ge=1)]


class PastImports:
    """The imports of the stack in `directory`. The methods block, and raise StopError with the command's error."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._listing = threading.Lock()
        self._undoing = threading.Lock()

    def describe(self) -> dict[str, Any]:
        """Return the newest imports, newest first, and the number of all."""
        with self._listing:
            lines = self._run("list", "--json") if find_import_folders(self._directory) else []
        return {"imports": [json.loads(line) for line in reversed(lines[-IMPORTS_SHOWN:])], "count": len(lines)}

    def undo(self, body: bytes, *, is_preview: bool) -> list[str]:
        """Undo the import `{"id": ...}`, or only find out what that would delete. Return the command's lines."""
        import_id = decode_request(body, _UndoRequest).id
        # A repeated request waits for the first, and then learns that the import is already undone.
        with self._undoing:
            return self._run("undo", str(import_id), "--preview" if is_preview else "--yes")

    def _run(self, *arguments: str) -> list[str]:
        process = start_process(edgewater_command("imports", *arguments, "--dir", self._directory.absolute()))
        output, errors = process.communicate()
        if process.returncode:
            reason = errors.strip().removeprefix("edgewater: ")
            raise StopError(reason or f"`edgewater imports` exited with status {process.returncode}")
        return output.splitlines()

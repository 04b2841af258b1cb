"""An uploaded file, its import options, and the subprocess that previews or imports it.

`edge_agent/cli/console_preview.py` produces the preview. The import runs `edgewater import` itself, so the result is
the same as on the command line.

Guarantees: as for that command, an interrupted import resumes when the same file is uploaded again.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, TypeAlias

import msgspec

from edgewater.errors import StopError
from edgewater.file_formats import FileOptions
from edgewater.system.processes.own_command import edgewater_command
from edgewater.system.processes.priority import child_priority

__all__ = ["ImportOptions", "UploadOptions", "UploadedFile"]

ERROR_LINES_MAX = 30
_DEFAULT_DIRECTORY = "edgewater-data"
_PROGRESS_PATTERN = re.compile(r": +(\d+)%, ")
_OVERLAP_ANSWER_PATTERN = re.compile(r"^  --(replace|again)    (.+)$", re.MULTILINE)


class ImportOptions(msgspec.Struct, frozen=True):
    """The answer to the question about earlier imports, if it has been asked."""

    overlap: Literal["", "replace", "again"] = ""


class UploadOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The user's choices for reading a file. Empty values are detected automatically."""

    device: str = ""
    options: FileOptions = FileOptions()

    def to_arguments(self) -> list[str]:
        """Return the equivalent options of `edgewater import`."""
        arguments = [f"--device={self.device}"] if self.device else []
        for name, value in msgspec.structs.asdict(self.options).items():
            values = value if isinstance(value, tuple) else (value,)
            arguments += [f"--{name.replace('_', '-')}={item}" for item in values if item]
        return arguments


@dataclass(slots=True)
class UploadedFile:
    """An uploaded file and its progress. The import page receives most of these fields under the same names.

    Attributes:
        state: "coming" (uploading), "reading" (previewing), "read", "importing", "imported" or "failed".
        came: the number of bytes received.
        found: the result of the preview.
        share: the fraction that has been imported, if known.
        said: the latest progress, result or error message of the subprocess.
        overlap: the subject and the answers of the question, if the file contradicts earlier imports.
    """

    folder: Path
    name: str
    size: int
    state: str = "coming"
    came: int = 0
    wanted: UploadOptions = field(default_factory=UploadOptions)
    found: dict[str, Any] = field(default_factory=dict)
    share: float | None = None
    said: str = ""
    overlap: dict[str, Any] | None = None
    used_s: float = field(default_factory=time.monotonic)
    _process: subprocess.Popen[str] | None = None

    def start_preview(self, directory: Path) -> None:
        """Start the preview process. Raise StopError if it cannot be started."""
        options = msgspec.json.encode(self.wanted.options).decode()
        arguments = (self.name, options, str(directory.absolute()), self.wanted.device)
        command = (sys.executable, "-P", "-m", "edge_agent.cli.console_preview", *arguments)
        self._start("reading", command, self._collect_preview)

    def start_import(self, directory: Path, options: ImportOptions) -> None:
        """Start importing into the stack in `directory`. Raise StopError if the process cannot be started."""
        answer = [f"--{options.overlap}"] if options.overlap else []
        command = edgewater_command("import", *self._build_arguments(), *answer, "--dir", directory.absolute())
        self._start("importing", command, self._collect_import_output)

    def format_command(self, directory: Path) -> str:
        """Return the equivalent shell command."""
        dir_option = [] if str(directory) == _DEFAULT_DIRECTORY else ["--dir", str(directory)]
        return shlex.join(["edgewater", "import", *self._build_arguments(), *dir_option])

    def stop(self) -> None:
        """Kill the running subprocess, if there is one."""
        if self._process is not None:
            self._process.kill()

    def _build_arguments(self) -> list[str]:
        return [f"./{self.name}" if self.name.startswith("-") else self.name, *self.wanted.to_arguments()]

    def _start(self, state: str, command: Sequence[str], work: ProcessReader) -> None:
        self.stop()
        try:
            process = subprocess.Popen(
                command,
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                encoding="utf-8",
                errors="replace",
            )
        except OSError as error:
            raise StopError(f"cannot start a process: {error.strerror}") from None
        child_priority.apply(process.pid)
        self._process = process
        self.state = state
        self.share = None
        self.said = ""
        self.overlap = None
        threading.Thread(target=self._watch_process, args=(process, work), daemon=True).start()

    def _watch_process(self, process: subprocess.Popen[str], work: ProcessReader) -> None:
        with process:
            updates = work(process)
        if self._process is process:
            for name, value in updates.items():
                setattr(self, name, value)

    def _collect_preview(self, process: subprocess.Popen[str]) -> dict[str, Any]:
        output, errors = process.communicate()
        try:
            preview = json.loads(output)
        except ValueError:
            last_line = errors.strip().rpartition("\n")[2]
            preview = {"error": f"the preview exited with status {process.returncode}: {last_line or 'it was killed'}"}
        error = preview.get("error", "")
        return {"found": preview, "said": error, "state": "failed" if error else "read"}

    def _collect_import_output(self, process: subprocess.Popen[str]) -> dict[str, Any]:
        assert process.stdout is not None
        assert process.stderr is not None
        lines: deque[str] = deque(maxlen=ERROR_LINES_MAX)
        for line in process.stderr:
            if (share := _PROGRESS_PATTERN.search(line)) is not None:
                self.share = int(share[1]) / 100
                self.said = line[share.start() + 1 :].strip()
            else:
                lines.append(line.removeprefix("edgewater: "))
        output = process.stdout.read()  # a few lines at the end
        if process.wait():
            said = ("".join(lines) + output).strip()
            return {"said": said, "overlap": _parse_overlap_question(said), "state": "failed"}
        shutil.rmtree(self.folder, ignore_errors=True)
        return {"said": output.strip(), "state": "imported"}


def _parse_overlap_question(said: str) -> dict[str, Any] | None:
    """Return the question about earlier imports in the output of `edgewater import`, if it has one."""
    answers = [*_OVERLAP_ANSWER_PATTERN.finditer(said)]
    if not answers:
        return None
    subject = said[: answers[0].start()].rstrip().rpartition("\n")[2]
    return {"subject": subject, "answers": [{"value": answer[1], "meaning": answer[2]} for answer in answers]}


ProcessReader: TypeAlias = Callable[[subprocess.Popen[str]], dict[str, Any]]
"""A function that reads a subprocess until it exits, and returns new values for the file's fields."""

"""An uploaded file, its import options, and the subprocess that previews or imports it.

`edge_agent/cli/console_preview.py` produces the preview. The import runs `edgewater import` itself, so the result is
the same as on the command line.

Guarantees: as for that command, an interrupted import resumes when the same file is uploaded again.
"""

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
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

import msgspec

from edgewater.file_formats import FileOptions
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.processes.own_command import edgewater_command

from .child_process import start_process

ERROR_LINES_MAX = 30
_DEFAULT_DIRECTORY = "edgewater-data"
_PROGRESS_PATTERN = re.compile(r": +(\d+)%, ")


class ImportOptions(msgspec.Struct, frozen=True):
    """The device that the page shows, and the answer to the question about earlier imports, if it has been asked."""

    device: str = ""
    overlap: Literal["", "only-new", "replace", "again"] = ""


class UploadOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The user's choices for reading a file. Empty values are detected automatically."""

    options: FileOptions = FileOptions()


@dataclass(slots=True)
class UploadedFile:
    """An uploaded file and its progress. The import page receives most of these fields under the same names.

    Attributes:
        state: "coming" (uploading), "reading" (previewing), "read", "importing", "imported" or "failed".
        came: the number of bytes received.
        found: the result of the preview.
        share: the fraction that has been imported, if known.
        said: the latest progress or error message of the subprocess.
        request: what the last import was started with.
        overlap: the subject and the answers of the question, if the file contradicts earlier imports.
        result: the counts of the import, as `edgewater import --json` prints them.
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
    request: ImportOptions = field(default_factory=ImportOptions)
    result: dict[str, Any] | None = None
    used_s: float = field(default_factory=time.monotonic)
    _process: subprocess.Popen[str] | None = None

    def start_preview(self, directory: Path) -> None:
        """Start the preview process. Raise StopError if it cannot be started."""
        options = msgspec.json.encode(self.wanted.options).decode()
        arguments = (self.name, options, str(directory.absolute()))
        command = (sys.executable, "-P", "-m", "edge_agent.cli.console_preview", *arguments)
        self._start("reading", command, self._collect_preview)

    def start_import(self, directory: Path, request: ImportOptions) -> None:
        """Start importing into the stack in `directory`. Raise StopError if the process cannot be started."""
        if request.device in ("", self.found["device"]):
            arguments = self._build_arguments(self.wanted.options)
        else:
            # The preview may have options of the file's earlier import, which another device would not inherit.
            previewed = msgspec.convert(self.found["options"], prepare_type(FileOptions))
            arguments = [*self._build_arguments(previewed), f"--device={request.device}"]
        if request.overlap:
            arguments.append(f"--{request.overlap}")

        command = edgewater_command("import", *arguments, "--json", "--dir", directory.absolute())
        self._start("importing", command, self._collect_import_output)
        self.request = request

    def format_command(self, directory: Path) -> str:
        """Return the equivalent shell command."""
        dir_option = [] if str(directory) == _DEFAULT_DIRECTORY else ["--dir", str(directory)]
        return shlex.join(["edgewater", "import", *self._build_arguments(self.wanted.options), *dir_option])

    def stop(self) -> None:
        """Kill the running subprocess, if there is one."""
        if self._process is not None:
            self._process.kill()

    def _build_arguments(self, options: FileOptions) -> list[str]:
        arguments = [f"./{self.name}" if self.name.startswith("-") else self.name]
        for name, value in msgspec.structs.asdict(options).items():
            values = value if isinstance(value, tuple) else (value,)
            arguments += [f"--{name.replace('_', '-')}={item}" for item in values if item]
        return arguments

    def _start(self, state: str, command: Sequence[str], work: ProcessReader) -> None:
        self.stop()
        process = start_process(command, self.folder)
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
        # The names of many devices can fill the pipe of the output before the progress ends.
        with ThreadPoolExecutor(1) as reader:
            printed = reader.submit(process.stdout.read)
            for line in process.stderr:
                if (share := _PROGRESS_PATTERN.search(line)) is not None:
                    self.share = int(share[1]) / 100
                    self.said = line[share.start() + 1 :].strip()
                else:
                    lines.append(line.removeprefix("edgewater: "))

        output = printed.result()
        report = json.loads(output) if output.endswith("\n") else {}  # A killed process may leave half a line.
        if process.wait():
            said = "".join(lines).strip() or f"the import exited with status {process.returncode}"
            return {"said": said, "overlap": report.get("question"), "state": "failed"}
        shutil.rmtree(self.folder, ignore_errors=True)
        return {"said": "", "result": report, "state": "imported"}


type ProcessReader = Callable[[subprocess.Popen[str]], dict[str, Any]]
"""A function that reads a subprocess until it exits, and returns new values for the file's fields."""

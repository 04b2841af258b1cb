"""One file that came with the browser: how it is to be read, and the process that reads or imports it.

`file_plan` reads it, and `edgewater import` itself brings it in, so what lands is what the command line lands.
**Delivery**: as that command's, which goes on where it was interrupted when the same file comes again.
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
from typing import Any, TypeAlias

import msgspec

from edgewater.errors import StopError
from edgewater.file_formats import Options
from edgewater.system.own_command import edgewater_command

__all__ = ["BroughtFile", "Wanted"]

LINES_KEPT = 30
_USUAL_DIRECTORY = "edgewater-data"
_SHARE = re.compile(r": +(\d+)%, ")


class Wanted(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How a file is to be read; empty: found out."""

    device: str = ""
    options: Options = Options()

    def arguments(self) -> list[str]:
        """The same for a command line."""
        found = [f"--device={self.device}"] if self.device else []
        for name, value in msgspec.structs.asdict(self.options).items():
            values = value if isinstance(value, tuple) else (value,)
            found += [f"--{name.replace('_', '-')}={one}" for one in values if one]
        return found


@dataclass(slots=True)
class BroughtFile:
    """`state` is coming, reading, read, importing, imported or failed; `said` are words of the command."""

    folder: Path
    name: str
    size: int
    state: str = "coming"
    came: int = 0
    wanted: Wanted = field(default_factory=Wanted)
    found: dict[str, Any] = field(default_factory=dict)
    share: float | None = None
    said: str = ""
    used_s: float = field(default_factory=time.monotonic)
    _process: subprocess.Popen[str] | None = None

    def read(self) -> None:
        """Find out what is in it. StopError: no process can be started."""
        options = msgspec.json.encode(self.wanted.options).decode()
        command = (sys.executable, "-P", "-m", "edgewater_server.console.import_preview", self.name, options)
        self._start("reading", command, self._reading)

    def bring(self, directory: Path) -> None:
        """Import it into the stack in `directory`. StopError: no process can be started."""
        command = edgewater_command("import", *self._words(), "--dir", directory.absolute())
        self._start("importing", command, self._importing)

    def command(self, directory: Path) -> str:
        """What does the same in a terminal."""
        elsewhere = [] if str(directory) == _USUAL_DIRECTORY else ["--dir", str(directory)]
        return shlex.join(["edgewater", "import", *self._words(), *elsewhere])

    def stop(self) -> None:
        """End what is at work."""
        if self._process is not None:
            self._process.kill()

    def _words(self) -> list[str]:
        return [f"./{self.name}" if self.name.startswith("-") else self.name, *self.wanted.arguments()]

    def _start(self, state: str, command: Sequence[str], work: Work) -> None:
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
            raise StopError(f"no process can be started: {error.strerror}") from None
        self._process, self.state, self.share, self.said = process, state, None, ""
        threading.Thread(target=self._follow, args=(process, work), daemon=True).start()

    def _follow(self, process: subprocess.Popen[str], work: Work) -> None:
        with process:
            new = work(process)
        if self._process is process:
            for name, value in new.items():
                setattr(self, name, value)

    def _reading(self, process: subprocess.Popen[str]) -> dict[str, Any]:
        output, errors = process.communicate()
        try:
            found = json.loads(output)
        except ValueError:
            last = errors.strip().rpartition("\n")[2]
            found = {"error": f"reading it ended with status {process.returncode}: {last or 'it was killed'}"}
        said = found.get("error", "")
        return {"found": found, "said": said, "state": "failed" if said else "read"}

    def _importing(self, process: subprocess.Popen[str]) -> dict[str, Any]:
        assert process.stdout is not None
        assert process.stderr is not None
        lines: deque[str] = deque(maxlen=LINES_KEPT)
        for line in process.stderr:
            if (share := _SHARE.search(line)) is not None:
                self.share, self.said = int(share[1]) / 100, line[share.start() + 1 :].strip()
            else:
                lines.append(line.removeprefix("edgewater: "))
        output = process.stdout.read()  # a few lines at the end
        if process.wait():
            return {"said": ("".join(lines) + output).strip(), "state": "failed"}
        shutil.rmtree(self.folder, ignore_errors=True)
        return {"said": output.strip(), "state": "imported"}


Work: TypeAlias = Callable[[subprocess.Popen[str]], dict[str, Any]]
"""Follows a process until it ends; what is new of the file then."""

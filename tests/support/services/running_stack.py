"""Run `edgewater up` on a directory, as a user would. It has 60 s to start, and the caller must kill `product`."""

import json
import os
import signal
from pathlib import Path
from typing import Any

from tests.support.data.lake_rows import landed_rows
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.wait import until


class RunningStack:
    """An `edgewater up` process on one directory. It can be started repeatedly."""

    def __init__(self, directory: Path, *options: str) -> None:
        self.directory = directory
        self.product = Product(directory / "run", "up", edgewater("up", "--dir", directory, *options))
        self._output_start = 0

    def start(self) -> RunningStack:
        """Start, and wait until everything is ready."""
        self._output_start = len(self.all_output)
        self.product.start()
        until(lambda: "Ctrl-C ends" in self.output or not self.product.alive, what="the last line of the start")
        assert self.product.alive, self.output
        return self

    @property
    def all_output(self) -> str:
        """Return the output of all starts."""
        path = self.product.stderr_path
        return path.read_text("utf-8") if path.exists() else ""

    @property
    def output(self) -> str:
        """Return the output of the latest start."""
        return self.all_output[self._output_start :]

    def status(self) -> tuple[int, dict[str, Any]]:
        """Return the exit status and the parsed output of `edgewater status --json`."""
        command = edgewater("status", "--dir", self.directory, "--json")
        done = run(command)
        return done.returncode, json.loads(done.stdout)

    def interrupt(self) -> int:
        """Send SIGINT and return the exit status."""
        self.product.signal(signal.SIGINT)
        return self.product.wait()

    def rows(self) -> int:
        """Return the number of rows in `readings` that readers can see."""
        return landed_rows(self.directory / "lake")

    def processes(self) -> list[str]:
        """Return the command lines of the running processes that mention the directory."""
        commands = []
        for entry in Path("/proc").iterdir():
            if entry.name.isdigit() and int(entry.name) != os.getpid():
                try:
                    command = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
                except FileNotFoundError, ProcessLookupError:
                    continue
                if str(self.directory) in command:
                    commands.append(command)
        return commands

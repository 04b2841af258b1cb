"""Run `edgewater up` on a directory, as a user would. It has 60 s to start, and the caller must kill `product`."""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path
from typing import Any

from .forked import run
from .lake_rows import landed_rows
from .processes import Product, edgewater
from .wait import until

__all__ = ["Running"]


class Running:
    """One `up` on a directory, started as often as the test wants."""

    def __init__(self, directory: Path, *options: str) -> None:
        self.directory = directory
        self.product = Product(directory / "run", "up", edgewater("up", "--dir", directory, *options))
        self._said = 0

    def start(self) -> Running:
        """Start, and wait until everything is ready."""
        self._said = len(self.output)
        self.product.start()
        until(lambda: "Ctrl-C ends" in self.said or not self.product.alive, what="the last line of the start")
        assert self.product.alive, self.said
        return self

    @property
    def output(self) -> str:
        """What all starts wrote."""
        path = self.product.stderr_path
        return path.read_text("utf-8") if path.exists() else ""

    @property
    def said(self) -> str:
        """What the present one wrote."""
        return self.output[self._said :]

    def status(self) -> tuple[int, dict[str, Any]]:
        """Exit status and document of `edgewater status --json`."""
        command = edgewater("status", "--dir", self.directory, "--json")
        done = run(command)
        return done.returncode, json.loads(done.stdout)

    def interrupt(self) -> int:
        """Ctrl-C; the exit status."""
        self.product.signal(signal.SIGINT)
        return self.product.wait()

    def rows(self) -> int:
        """Rows of `readings` that readers see."""
        return landed_rows(self.directory / "lake")

    def processes(self) -> list[str]:
        """Command lines of live processes that name the directory."""
        found = []
        for entry in Path("/proc").iterdir():
            if entry.name.isdigit() and int(entry.name) != os.getpid():
                try:
                    command = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
                except (FileNotFoundError, ProcessLookupError):
                    continue
                if str(self.directory) in command:
                    found.append(command)
        return found

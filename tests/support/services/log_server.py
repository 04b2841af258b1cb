"""Run `edgewater log run` as a process for tests, on a free port that stays the same across restarts.

The process is stopped at the end of the `with` block. Every wait has a deadline.
"""

import time
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support.processes import Product, edgewater
from tests.support.wait import until


class LogServer:
    """One log in `directory`/log. `start` after `kill` or `stop` opens the same directory at the same port."""

    def __init__(self, directory: Path, **settings: object) -> None:
        self.directory = directory
        self.run_dir = directory / "run"
        self.port = 0
        self._settings = settings
        self._product: Product | None = None

    def _command(self) -> list[str]:
        options = {"dir": self.directory / "log", "run_dir": self.run_dir, "port": self.port, **self._settings}
        flags = [part for name, value in options.items() for part in (f"--{name.replace('_', '-')}", str(value))]
        return edgewater("log", "run", *flags)

    @property
    def product(self) -> Product:
        """The process. `start()` must have been called."""
        assert self._product is not None
        return self._product

    @property
    def bootstrap(self) -> str:
        """The value of `bootstrap_servers` for clients."""
        return f"127.0.0.1:{self.port}"

    def start(self) -> Self:
        """Start the log and wait until it listens."""
        self._product = Product(self.run_dir, "log", self._command()).start()
        self.port = int(self._product.ready()["port"])
        return self

    def kill(self) -> None:
        """Kill the log with SIGKILL."""
        self.product.kill()

    def stop(self) -> int:
        """Send SIGTERM and return the exit status."""
        return self.product.terminate()

    def status(self) -> dict[str, Any]:
        """Return the latest status."""
        status = self.product.status()
        assert status is not None
        return status

    def fresh_status(self) -> dict[str, Any]:
        """Wait for a status written after this call and return it."""
        now = time.time()
        return until(lambda: status if (status := self.status())["at"] > now else None, what="a status")

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.product.__exit__(kind, error, trace)

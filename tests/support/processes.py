"""Start, kill and restart product processes in tests. Each runs in its own directory.

    with Product(tmp_path / "run", "bridge", ["bridge", "run", "--run-dir", str(tmp_path / "run")]) as bridge:
        port = bridge.ready()["port"]
        bridge.kill()          # kill -9
        bridge.start()         # the same command again
        bridge.ready()

The process is stopped by ID when the `with` block ends, even after a failure. If it ignores SIGTERM for
`end_timeout_s`, it is killed and the test fails. Standard error goes to a file, and a failure shows its last 4,000
characters.
"""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from edgewater.status.status_file import read_status
from tests.support.forked import ForkedProcess
from tests.support.pythons import runs_python
from tests.support.wait import DEADLINE_S, until

ROOT = Path(__file__).resolve().parents[2]
_TAIL_CHARACTERS = 4000
_ENTRY = "import sys; from edgewater.cli.main import main; sys.exit(main())"


def edgewater(*arguments: str | Path) -> list[str]:
    """Return the command line that runs `edgewater ...` with this interpreter, as the console script would."""
    return [sys.executable, "-c", _ENTRY, *map(str, arguments)]


def edgewater_console(*options: str | Path) -> list[str]:
    """Return the command line of a console whose queries keep their CPU priority, for `subprocess`.

    Otherwise the tests that run meanwhile starve them. `forked.py` does the same for the processes that it starts.
    """
    entry = f"import os; os.setpriority = lambda *_: None\n{_ENTRY}"
    return [sys.executable, "-c", entry, "console", *map(str, options)]


def python_module(module: str, *arguments: str | Path) -> list[str]:
    """Return the command line that runs `python -m module ...` with this interpreter."""
    return [sys.executable, "-m", module, *map(str, arguments)]


class Product:
    """A product process. `name` is the name of its status file in `run_dir`, and `command` is its full command line."""

    forked = True
    """Set to False if the test inspects the process from outside, for example its memory use."""

    def __init__(
        self,
        run_dir: Path,
        name: str,
        command: Sequence[str | Path],
        *,
        environment: Mapping[str, str] | None = None,
        end_timeout_s: float = DEADLINE_S,
    ) -> None:
        self.run_dir = run_dir
        self.name = name
        self.command = [str(part) for part in command]
        self.environment = dict(environment or {})
        self.end_timeout_s = end_timeout_s
        self.stderr_path = run_dir / f"{name}.stderr"
        self._process: subprocess.Popen[bytes] | ForkedProcess | None = None

    @property
    def pid(self) -> int:
        """The id of the process last started."""
        assert self._process is not None, f"{self.name} was not started"
        return self._process.pid

    @property
    def alive(self) -> bool:
        """True if the latest process is still running."""
        return self._process is not None and self._process.poll() is None

    def start(self) -> Self:
        """Start the command (again); its standard output and error are appended to `stderr_path`."""
        assert not self.alive, f"{self.name} runs already as {self.pid}"
        self.run_dir.mkdir(parents=True, exist_ok=True)
        path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH", "")]))
        environment = {**os.environ, "PYTHONPATH": path, "PYTHONUNBUFFERED": "1", **self.environment}
        tested = "PYTEST_CURRENT_TEST" in environment and "CHAOS_CLOCK" not in environment
        if self.forked and tested and runs_python(self.command):
            self._process = ForkedProcess(
                self.command, environment=environment, directory=self.run_dir, output=self.stderr_path
            )
            return self
        with self.stderr_path.open("ab") as log:
            self._process = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, cwd=self.run_dir
            )
        return self

    def status(self) -> dict[str, Any] | None:
        """Return the status file of the latest process, or None if it has not written one yet."""
        status = read_status(self.run_dir, self.name)
        return status if status is not None and status["pid"] == self.pid else None

    def ready(self, timeout_s: float = DEADLINE_S) -> dict[str, Any]:
        """Wait for the process's first status and return it. Fail at once if the process exits instead."""

        def first_status() -> dict[str, Any] | None:
            status = self.status()
            if status is None and not self.alive:
                raise AssertionError(f"{self.name} ended with {self.returncode} before it was ready:\n{self.tail()}")
            return status

        try:
            return until(first_status, timeout_s, f"status of {self.name}")
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.tail()}") from None

    @property
    def returncode(self) -> int | None:
        """The exit status of the latest process. It is negative after a signal and None while the process runs."""
        return None if self._process is None else self._process.poll()

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process if it is still running."""
        if self._process is not None and self.alive:
            self._process.send_signal(number)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self._process is not None:
            self.signal(signal.SIGKILL)
            self._process.wait(DEADLINE_S)

    def terminate(self) -> int:
        """Send SIGTERM and return the exit status. If the process takes too long, kill it and fail."""
        assert self._process is not None, f"{self.name} was not started"
        self.signal(signal.SIGTERM)
        return self.wait(self.end_timeout_s)

    def wait(self, timeout_s: float = DEADLINE_S) -> int:
        """Wait for the process to end by itself and return its exit status."""
        assert self._process is not None, f"{self.name} was not started"
        try:
            return self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self.kill()
            raise AssertionError(f"{self.name} did not end within {timeout_s} s:\n{self.tail()}") from None

    def tail(self) -> str:
        """Return the end of the process's standard error, including earlier starts."""
        with contextlib.suppress(FileNotFoundError):
            return self.stderr_path.read_text("utf-8", "replace")[-_TAIL_CHARACTERS:]
        return ""

    def __enter__(self) -> Self:
        return self if self.alive else self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self.alive:
            return
        if kind is None:
            self.terminate()
        else:
            self.kill()

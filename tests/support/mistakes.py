"""Run a command line that should fail, and check its exit status and error message.

    mistake(tmp_path, "agent", "run", "--devcie", "x").says(2, "--devcie", "did you mean --device?")

A command that runs longer than 60 s is killed and fails the test.
"""

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.support.forked import run
from tests.support.processes import ROOT
from tests.support.wait import DEADLINE_S


@dataclass(frozen=True)
class FailedCommand:
    """The result of a command that was expected to fail."""

    command: Sequence[str]
    status: int
    out: str
    err: str

    def says(self, status: int, *words: str) -> None:
        """Assert the exit status, and that there is one message with these words and no traceback or escape code."""
        output = [line for line in self.err.splitlines() if line.startswith("edgewater")]
        details = f"{' '.join(self.command)}\nended with {self.status}\n{self.err}"
        assert self.status == status, details
        assert len(output) == 1, details
        assert "Traceback" not in self.err + self.out, details
        assert "\x1b" not in self.err + self.out, details
        for word in words:
            assert word in self.err, f"{word!r} is not in:\n{details}"


def environment_for(extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the environment for a command that is started in another directory."""
    path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH", "")]))
    return {**os.environ, "PYTHONPATH": path, **(extra or {})}


def mistake(
    folder: Path,
    *arguments: str | Path,
    environment: Mapping[str, str] | None = None,
    before: str = "",
    code: str = "",
    debug: bool = True,
) -> FailedCommand:
    """Run `edgewater` with `arguments` in `folder`.

    `before` is shell code that runs first, such as a ulimit. `code` is Python that runs in the process before the
    command. With `debug`, the command is also run with --debug and must then print a traceback.
    """
    command = [sys.executable, "-m", "edgewater.cli.main"]
    if code:
        command = [sys.executable, "-c", f"{code}\nimport sys\nfrom edgewater.cli.main import main\nsys.exit(main())"]
    words = [str(argument) for argument in arguments]
    result = _run(folder, [*command, *words], environment, before)
    if debug:
        with_debug = _run(folder, [*command, *words, "--debug"], environment, before)
        assert "Traceback" in with_debug.err, with_debug
        assert with_debug.status == result.status, with_debug
    return result


def _run(folder: Path, command: list[str], environment: Mapping[str, str] | None, before: str) -> FailedCommand:
    if not before and "-c" not in command[:2]:
        done = run(command, cwd=folder, env=environment_for(environment))
        return FailedCommand(command, done.returncode, done.stdout, done.stderr)
    whole = ["bash", "-c", f'{before}\nexec "$@"', "bash", *command] if before else command
    done = subprocess.run(
        whole,
        cwd=folder,
        env=environment_for(environment),
        capture_output=True,
        text=True,
        check=False,
        timeout=DEADLINE_S,
        stdin=subprocess.DEVNULL,
    )
    return FailedCommand(command, done.returncode, done.stdout, done.stderr)

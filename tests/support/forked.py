"""Start Python processes quickly by forking a server that has already imported the product.

Importing takes 1.2 s of CPU time, a fork takes 0.02 s, and the tests start thousands of processes.

    done = run(edgewater("status", "--dir", folder))      # as `subprocess.run` with output and text
    done.returncode, done.stdout, done.stderr

The process and its Python children get the same command line, environment, directory and output as after `exec` (see
`pythons.py`). Tests that measure a process's memory or imports need a real `exec` and use the `executed` fixture. Each
pytest worker has one fork server, which relays exit statuses and stops with the tests. The template of `up` cannot
replace it, because that runs only modules, in one environment and one folder.
"""

import contextlib
import multiprocessing
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from multiprocessing import forkserver, reduction
from pathlib import Path
from typing import Any

from tests.support.pythons import become
from tests.support.wait import DEADLINE_S

_NOTHING = Path(os.devnull)
_ROOT = Path(__file__).resolve().parents[2]
_FORKS = multiprocessing.get_context("forkserver")
_FORKS.set_forkserver_preload(["tests.support.forked_imports"])


class _InheritedFile:
    """An open file that is passed to a new process."""

    def __init__(self, file: int) -> None:
        self._file = file

    def __reduce__(self) -> tuple[Callable[[Any], int], tuple[Any]]:
        return _detach_descriptor, (reduction.DupFd(self._file),)


def _detach_descriptor(file: Any) -> int:
    return int(file.detach())


class ForkedProcess:
    """The subset of `subprocess.Popen` that tests need.

    Files are given as paths or open files. Standard error goes to `output` unless it has its own file.
    """

    def __init__(
        self,
        command: Sequence[str],
        *,
        environment: Mapping[str, str],
        directory: Path,
        output: Path | int,
        errors: Path | int | None = None,
        read: Path | int = _NOTHING,
        own_group: bool = False,
    ) -> None:
        before = Path.cwd()
        with contextlib.ExitStack() as stack:

            def open_file(file: Path | int, how: int) -> _InheritedFile:
                if isinstance(file, Path):
                    file = os.open(file, how)
                    stack.callback(os.close, file)
                return _InheritedFile(file)

            write = os.O_WRONLY | os.O_CREAT | os.O_APPEND
            files = [open_file(read, os.O_RDONLY), open_file(output, write)]
            files.append(files[1] if errors is None else open_file(errors, write))
            os.chdir(_ROOT)
            stack.callback(os.chdir, before)
            arguments = (list(command), dict(environment), str(directory), files, own_group, _start_fork_server())
            self._process = _FORKS.Process(target=_run, args=arguments)
            self._process.start()
        assert self._process.pid is not None
        self.pid = self._process.pid

    @property
    def returncode(self) -> int | None:
        """The exit status. It is negative after a signal and None while the process runs."""
        return self._process.exitcode

    def poll(self) -> int | None:
        """Return `returncode`."""
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit and return its status. Raise TimeoutExpired after `timeout`."""
        self._process.join(timeout)
        status = self.returncode
        if status is None:
            raise subprocess.TimeoutExpired(self._process.name, timeout or 0)
        return status

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has exited."""
        if self.returncode is None:
            os.kill(self.pid, number)


def run_bytes(
    command: Sequence[str | Path],
    *,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    input: bytes = b"",
    timeout: float = DEADLINE_S,
) -> subprocess.CompletedProcess[bytes]:
    """Run a command that starts with this interpreter, like `subprocess.run` with `capture_output`."""
    words = [str(word) for word in command]
    environment = os.environ if env is None else env
    with tempfile.TemporaryDirectory(prefix="edgewater-run-") as name:
        read, output, errors = (Path(name) / stream for stream in ("in", "out", "err"))
        read.write_bytes(input)
        process = ForkedProcess(
            words,
            environment=environment,
            directory=cwd or Path.cwd(),
            output=output,
            errors=errors,
            read=read,
            own_group=True,
        )
        try:
            status = process.wait(timeout)
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        return subprocess.CompletedProcess(words, status, output.read_bytes(), errors.read_bytes())


def run(
    command: Sequence[str | Path],
    *,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    timeout: float = DEADLINE_S,
    check: bool = False,
) -> subprocess.CompletedProcess[str]:
    """Like `run_bytes`, but return the output as strings."""
    done = run_bytes(command, env=env, cwd=cwd, timeout=timeout)
    result = subprocess.CompletedProcess(done.args, done.returncode, done.stdout.decode(), done.stderr.decode())
    if check:
        result.check_returncode()
    return result


def _start_fork_server() -> bytes:
    """Start the fork server unless it runs. Return the key that it asks of its clients."""
    forkserver._forkserver.ensure_running()
    return forkserver._forkserver._forkserver_authkey  # type: ignore[attr-defined]


def _run(
    command: list[str],
    environment: dict[str, str],
    directory: str,
    files: list[int],
    own_group: bool,
    key: bytes | None,
) -> None:
    """Run the command. This is called in the forked process."""
    if own_group:
        os.setpgrp()
    # The console lowers the priority of its queries. Other tests that run meanwhile would starve them.
    os.setpriority = lambda *_: None
    # Reuse the fork server for this process's children. multiprocessing would start another one.
    forkserver._forkserver.ensure_running = lambda: None  # type: ignore[method-assign]
    forkserver._forkserver._forkserver_authkey = key  # type: ignore[attr-defined]
    for number, file in enumerate(files):
        os.dup2(file, number)
    for file in {*files}:
        os.close(file)
    become(command, environment, directory)

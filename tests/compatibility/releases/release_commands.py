"""Run the commands of the release on PYTHONPATH, for the scripts that write its samples.

These scripts use only what the release documents, and nothing of tests.support, which needs today's code.
"""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil

import lake

EDGEWATER = (sys.executable, "-P", "-m", "edge_agent.cli")
TIMEOUT_S = 300.0


def edgewater(*words: str | Path, status: int = 0, input: str = "") -> str:
    """Run `edgewater WORDS`, check its exit status, and return its output."""
    command = [*EDGEWATER, *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=TIMEOUT_S, input=input)
    if done.returncode != status:
        raise SystemExit(f"{command} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


@contextlib.contextmanager
def running(*words: str | Path, ready: str, **variables: str) -> Iterator[subprocess.Popen[bytes]]:
    """Start `edgewater WORDS`, wait until it has printed `ready`, and stop it with Ctrl-C at the end."""
    with tempfile.NamedTemporaryFile("rb") as file:
        command, output = [*EDGEWATER, *map(str, words)], Path(file.name)
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=file.fileno(),
            stderr=subprocess.STDOUT,
            env=os.environ | variables,
        )
        try:
            until(lambda: ready in output.read_text("utf-8") or process.poll() is not None, f"{words} prints {ready!r}")
            assert process.poll() is None, f"{words} exited"
            yield process
        except BaseException:
            print(output.read_text("utf-8"), file=sys.stderr)
            raise
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(TIMEOUT_S)


def kill_stack(up: subprocess.Popen[bytes]) -> None:
    """Kill `up` and its services. All are paused first, since a worker that sees `up` exit commits its held rows."""
    processes = [psutil.Process(up.pid), *psutil.Process(up.pid).children(recursive=True)]
    for action in (psutil.Process.suspend, psutil.Process.kill):
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                action(process)
    up.wait()


@contextlib.contextmanager
def refusing_broker() -> Iterator[str]:
    """Yield the URL of a port that is bound but not listening, so that nobody else gets it meanwhile."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"mqtt://127.0.0.1:{unused.getsockname()[1]}"


def until(condition: Callable[[], object], what: str) -> None:
    """Poll `condition` until it is true, and exit after TIMEOUT_S."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline_s:
            raise SystemExit(f"waited {TIMEOUT_S:g} s until {what}")
        time.sleep(0.5)


def find_data_folder() -> Path:
    """Return the data folder of the sample in the current folder. A project's must have the default name."""
    default = Path("edgewater-data")
    return default if default.is_dir() else Path("data")


def query(sql: str) -> list[list[object]]:
    """Return the rows of a query on the sample's lake, or the error as the only row."""
    with lake.open(find_data_folder()) as here:
        try:
            return [list(row.values()) for row in here.query(sql).arrow().to_pylist()]
        except Exception as error:  # noqa: BLE001 - errors have another name in each release
            return [[str(error)]]


def wait_for_rows(sql: str, rows: list[list[object]]) -> None:
    """Wait until a query returns exactly `rows`."""
    try:
        until(lambda: query(sql) == rows, f"{sql} returns {rows}")
    except SystemExit as error:
        raise SystemExit(f"{error}; it returns {query(sql)}") from None


def keep_only(*names: str) -> None:
    """Delete everything else in the current folder and in the data folder. It describes only the machine."""
    data = find_data_folder()
    for path in (*Path().iterdir(), *data.iterdir()):
        if path.name in (data.name, *names):
            continue
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()

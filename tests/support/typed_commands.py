"""Provide a fast `edgewater` executable for a shell's PATH, backed by the fork server.

    with typed_commands() as folder:        # has a program `edgewater`, for the PATH of a shell

The executable passes its open files, arguments, environment, directory and signals to the forked command and exits with
the command's status. If the executable dies, the command is killed.
"""

import json
import os
import select
import signal
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from edgewater.system.processes.pidfd import open_pidfd
from tests.support.forked import ForkedProcess
from tests.support.pythons import become
from tests.support.wait import DEADLINE_S, until

_ENTRY = "import sys; from edgewater.cli.main import main; sys.exit(main())"
_PROGRAM = """#!{python} -IS
import json, os, signal, socket, sys
server = socket.socket(socket.AF_UNIX)
server.connect({address!r})
for number in (signal.SIGINT, signal.SIGTERM):
    signal.signal(number, lambda number, frame: server.send(bytes([number])))
request = json.dumps([sys.argv[1:], dict(os.environ), os.getcwd()]).encode()
socket.send_fds(server, [len(request).to_bytes(4, "big")], [0, 1, 2])
server.sendall(request)
status = int(server.recv(16) or b"1")
if status < 0:
    signal.signal(-status, signal.SIG_DFL) if status != -signal.SIGKILL else None
    os.kill(os.getpid(), -status)
os._exit(status)
"""


@contextmanager
def typed_commands() -> Iterator[Path]:
    """Yield the folder with the `edgewater` executable. It works until the block ends."""
    with tempfile.TemporaryDirectory(prefix="edgewater-typed-") as name, _run_server(Path(name)):
        yield Path(name)


@contextmanager
def _run_server(folder: Path) -> Iterator[None]:
    address, program = str(folder / "socket"), folder / "edgewater"
    program.write_text(_PROGRAM.format(python=sys.executable, address=address), "utf-8")
    program.chmod(0o755)
    command = [sys.executable, "-m", "tests.support.typed_commands", address]
    server = ForkedProcess(command, environment=os.environ, directory=folder, output=folder / "log")
    try:
        until(lambda: Path(address).exists(), what="the command server")
        yield
    finally:
        server.send_signal(signal.SIGKILL)
        server.wait(DEADLINE_S)


def _serve(address: str) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{address}.new")
        listener.listen(64)
        os.rename(f"{address}.new", address)
        while True:
            connection, _ = listener.accept()
            with suppress(ChildProcessError):
                while os.waitpid(-1, os.WNOHANG)[0]:
                    pass
            if os.fork() == 0:
                listener.close()
                _run_command(connection)
            connection.close()


def _run_command(connection: socket.socket) -> None:
    """Run one command in a child process, forward signals to it and wait for it to exit."""
    head, files, _, _ = socket.recv_fds(connection, 4, 3)
    length, request = int.from_bytes(head, "big"), b""
    while len(request) < length:
        request += connection.recv(length - len(request))
    arguments, environment, directory = json.loads(request)
    pid = os.fork()
    if pid == 0:
        connection.close()
        for number, file in enumerate(files):
            os.dup2(file, number)
            os.close(file)
        become([sys.executable, "-c", _ENTRY, *arguments], environment, directory)
    for file in (0, 1, 2, *files):
        os.close(file)
    ended = open_pidfd(pid)
    while ended not in select.select([connection.fileno(), ended], [], [])[0]:
        numbers = connection.recv(16)
        for number in numbers or [signal.SIGKILL]:
            os.kill(pid, number)
        if not numbers:
            break
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    try:
        connection.send(str(status).encode())
    finally:
        os._exit(0)


if __name__ == "__main__":
    _serve(sys.argv[1])

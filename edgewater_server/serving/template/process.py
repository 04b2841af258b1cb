"""The template process: import the shared modules, then fork a copy for each request.

    python -P -m edgewater_server.serving.template.process DESCRIPTOR

Guarantees: it has one thread, and never reads a request, which may hold passwords. Once the installation has changed,
it exits with status 0 instead of forking.
"""

import gc
import os
import socket
import sys
import time

from . import READY_LINE
from .copy_start import accept_request, run_command
from .kernel import show_in_proc
from .shared_modules import Installation, import_shared_modules

_THREAD_EXIT_S = 1.0


def _stop_library_threads() -> None:
    """Exit unless one thread remains, because a lock that another thread holds would stay locked in a copy."""
    # NumPy's OpenBLAS ends its threads at a fork, and starts them again when it needs them.
    if not (child := os.fork()):
        os._exit(0)
    os.waitpid(child, 0)

    deadline_s = time.monotonic() + _THREAD_EXIT_S
    while (count := len(os.listdir("/proc/self/task"))) > 1:
        if time.monotonic() > deadline_s:
            sys.exit(f"it has {count} threads after its imports, and must have one")
        time.sleep(0.01)


def _fork_orphan() -> bool:
    """Fork twice, so that `up` adopts the second fork. Return True in that process, and False in this one."""
    if middle_pid := os.fork():
        os.waitpid(middle_pid, 0)
        return False

    middle_pid = os.getpid()
    if os.fork():
        os._exit(0)
    while os.getppid() == middle_pid:
        time.sleep(0.001)
    return True


def _has_changed(installation: Installation) -> bool:
    """Check in a fork. Here the check would write to megabytes of pages, which earlier copies would no longer share."""
    if not (child := os.fork()):
        os._exit(installation.has_changed())
    return os.waitpid(child, 0)[1] != 0


def _serve(channel: socket.socket, installation: Installation) -> socket.socket:
    """Return in each copy, with the connection to its requester."""
    while True:
        message, descriptors, _, _ = socket.recv_fds(channel, 1, 1)
        if not message or _has_changed(installation):
            os._exit(0)

        connection = socket.socket(fileno=descriptors[0])
        if _fork_orphan():
            return connection
        connection.close()


def _main(descriptor: int) -> None:
    up_pid = os.getppid()
    variables = dict(os.environ)
    show_in_proc(sys.orig_argv, variables)  # If this kernel cannot do that for the copies, fail before the imports.

    gc.disable()  # Collections would leave holes in the shared pages, which each copy would then fill.
    installation = import_shared_modules()
    _stop_library_threads()
    gc.freeze()
    print(READY_LINE, flush=True)

    with socket.socket(fileno=descriptor) as channel:
        connection = _serve(channel, installation)
    try:
        with connection:
            command = accept_request(connection, up_pid, variables)
    except ConnectionError:
        command = None  # The requester has given up.
    if command is None:
        os._exit(0)
    run_command(command)


if __name__ == "__main__":
    _main(int(sys.argv[1]))

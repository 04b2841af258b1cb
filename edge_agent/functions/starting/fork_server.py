"""The fork server: a process that preloads what function processes need and forks one for each request.

`fork_server_client.py` starts it as a new interpreter, so it inherits no keys or threads from the agent. It never runs
user code. It calls `gc.freeze()` before the first fork, because otherwise the first garbage collection in each child
would copy the shared pages.

    request                         action                                  reply
    b"F" and a socket (SCM_RIGHTS)  fork a process that serves the socket   its pid, or -errno
    b"R" and a pid                  wait for that process and reap it       its wait status

A child is reaped only on request, so its pid cannot be reused before the agent knows.

Guarantees: the fork server dies with the agent, and its children die with it (both use PR_SET_PDEATHSIG).

Limits: it handles one request at a time. The agent limits the number of processes.
"""

from __future__ import annotations

import gc
import importlib
import os
import socket
import struct

from edge_agent.functions.ipc_messages import receive_with_descriptor
from edge_agent.functions.runner.background_failures import BackgroundFailures
from edge_agent.functions.runner.child_main import exit_with_parent, main

from .fork_warmup import fill_heap_gaps, warm_up

FORK = b"F"
REAP = b"R"
REAP_REQUEST = struct.Struct("<ci")
FORK_REPLY = struct.Struct("<i")
_PRELOADED = ("datetime", "json")
"""Modules that functions commonly import, in addition to the imports of `child_main.py`.

`logging` and `random` are left out, because their after-fork hooks make each child copy pages.
"""


def run(descriptor: int, agent_pid: int) -> None:
    """Serve the agent on the socket `descriptor` until it closes. In a child, return when the function has stopped."""
    exit_with_parent(agent_pid)
    for name in _PRELOADED:
        importlib.import_module(name)
    warm_up()
    background = BackgroundFailures()
    background.watch_threads()  # Before the fork, this costs the children no copied pages.

    server_pid = os.getpid()
    control = socket.socket(fileno=descriptor)
    gc.collect()
    _filler = fill_heap_gaps()
    gc.freeze()

    while True:
        descriptors: list[int] = []
        request = receive_with_descriptor(control, REAP_REQUEST.size, descriptors)
        if request == FORK:
            (child_descriptor,) = descriptors
            pid = _try_fork()
            if pid == 0:
                control.close()
                os.setsid()  # The agent kills a function's whole process group, so each needs its own.
                main(child_descriptor, server_pid, background)
                return
            os.close(child_descriptor)
            control.send(FORK_REPLY.pack(pid))
        elif len(request) == REAP_REQUEST.size:
            _, pid = REAP_REQUEST.unpack(request)
            control.send(FORK_REPLY.pack(_reap_child(pid)))
        else:
            return


def _try_fork() -> int:
    try:
        return os.fork()
    except OSError as error:
        return -(error.errno or 1)


def _reap_child(pid: int) -> int:
    try:
        return os.waitpid(pid, 0)[1]
    except ChildProcessError:
        return 0

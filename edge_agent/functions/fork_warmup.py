"""Warm up the fork server before it forks, so that its children share more memory.

The interpreter rewrites hot bytecode in place, fills caches and creates types as code runs. Pages changed before the
fork stay shared, while pages changed afterwards are copied in each child (2.6 MB instead of 2.0 MB, measured).
"""

from __future__ import annotations

import socket
import sys
from pathlib import Path

from edgewater.system.clock import SystemClock

from . import ipc_messages
from .child_main import serve
from .invocation import FunctionInvoker
from .loader import load_file

__all__ = ["warm_up"]

ROUNDS = 20
"""This exceeds the eight calls after which CPython 3.11 starts to specialize bytecode."""


def warm_up() -> None:
    """Exercise the code paths of a function's process: load a file, serve until Stop, call the function and encode."""
    file = Path(__file__).with_name("fork_warmup_function.py")
    original_sys_path = list(sys.path)
    for _ in range(ROUNDS):
        agent_end, child_end = socket.socketpair()
        with agent_end, child_end:
            agent_end.sendall(
                ipc_messages.encode(ipc_messages.Load(False, str(file), "", 10, 0.1))
                + ipc_messages.encode(ipc_messages.Stop())
            )
            channel = ipc_messages.AgentChannel(child_end)
            serve(channel)
            agent_end.sendall(ipc_messages.encode(ipc_messages.BatchAck()))
            channel.receive(1.0)
        program = load_file(file)
        (declared,) = program.functions.values()
        invoker = FunctionInvoker("warm_up_function", declared, SystemClock(), batch_rows=10, flush_interval_s=0.1)
        list(invoker.call_on_timer())
        for batch in invoker.flush():
            ipc_messages.encode(batch)
        invoker.close()
        sys.path[:] = original_sys_path
        del sys.modules[file.stem]

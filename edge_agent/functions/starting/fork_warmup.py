"""Warm up the fork server before it forks, so that its children share more memory.

The interpreter rewrites hot bytecode in place, fills caches and creates types as code runs. Pages changed before the
fork stay shared, while pages changed afterwards are copied in each child (2.6 MB instead of 2.0 MB, measured).
"""

from __future__ import annotations

import socket
import sys
from pathlib import Path

from edge_agent.functions import ipc_messages
from edge_agent.functions.loader import load_file
from edge_agent.functions.runner.background_failures import BackgroundFailures
from edge_agent.functions.runner.child_main import serve
from edge_agent.functions.runner.function_runner import FunctionRunner
from edgewater.system.clock import SystemClock

ROUNDS = 20
"""This exceeds the eight calls after which CPython 3.11 starts to specialize bytecode."""
_FILLER_BYTES = 8 * 1024


def fill_heap_gaps() -> list[bytes]:
    """Return small objects that occupy the gaps between the existing ones. Keep them for as long as the process lives.

    A child would otherwise put its new objects into these gaps, and copy a whole page for each.
    """
    overhead = sys.getsizeof(b"")
    # These are some sizes that malloc serves, and the size classes of CPython's allocator.
    block_sizes = (4096, 2048, 1536, 1024, 896, 768, 640, *range(48, 513, 16))
    return [bytes(size - overhead) for size in block_sizes for _ in range(_FILLER_BYTES // size)]


def warm_up() -> None:
    """Exercise the code paths of a function's process: load a file, serve until Stop, call the function and encode."""
    file = Path(__file__).with_name("fork_warmup_function.py")
    original_sys_path = list(sys.path)
    load = ipc_messages.Load(builtin=False, path=str(file), name="", batch_rows=10, flush_interval_s=0.1)
    stop = ipc_messages.encode(ipc_messages.Stop())

    for _ in range(ROUNDS):
        agent_end, child_end = socket.socketpair()
        with agent_end, child_end:
            # Standard error stands in for the output pipe. It is the same file as standard output here.
            socket.send_fds(agent_end, [ipc_messages.encode(load) + stop], [sys.stderr.fileno()])
            channel = ipc_messages.AgentChannel(child_end)
            serve(channel, BackgroundFailures())
            # Outside `run()`, a call starts no thread, which a process that forks must not have.
            runner = FunctionRunner(channel, load, load_file(file), SystemClock())
            runner.call_on_timer()
            runner.flush()
            agent_end.sendall(ipc_messages.encode(ipc_messages.BatchAck()))
            channel.receive(1.0)
        sys.path[:] = original_sys_path
        del sys.modules[file.stem]

"""Runs through the life of a function once in the warm parent, before it forks: its children then share more memory.

Bytecode that has run some times is rewritten in place by the interpreter, caches are filled, types are made: done
before the fork these pages stay shared, done after it each child has its own (2.6 MB instead of 2.0, measured).
"""

from __future__ import annotations

import socket
import sys
from pathlib import Path

from edgewater.system.clock import SystemClock

from . import ipc_messages as frames
from .child_main import serve
from .invocation import Work
from .loader import load_file

__all__ = ["rehearse"]

ROUNDS = 20
"""More than the eight calls after which CPython 3.11 begins to specialise."""


def rehearse() -> None:
    """Load a function file, serve it until Stop, call it, encode, and answer, as a function's process does."""
    file = Path(__file__).with_name("fork_warmup_function.py")
    path = list(sys.path)
    for _ in range(ROUNDS):
        ours, theirs = socket.socketpair()
        with ours, theirs:
            ours.sendall(frames.encode(frames.Load(False, str(file), "", 10, 0.1)) + frames.encode(frames.Stop()))
            channel = frames.Channel(theirs)
            serve(channel)
            ours.sendall(frames.encode(frames.Answer()))
            channel.receive(1.0)
        program = load_file(file)
        (declared,) = program.functions.values()
        work = Work("rehearsed", declared, SystemClock(), batch_rows=10, flush_interval_s=0.1)
        list(work.call())
        for batch in work.flush():
            frames.encode(batch)
        work.close()
        sys.path[:] = path
        del sys.modules[file.stem]

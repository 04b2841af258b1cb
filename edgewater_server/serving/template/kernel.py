"""The calls to Linux that make a fork look like a child that `up` has started."""

import ctypes
import fcntl
import os
import select
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path

_PR_SET_MM, _PR_SET_MM_MAP = 35, 14
_PR_SET_CHILD_SUBREAPER = 36
_STAT_FIELDS = {"start_code": 23, "end_code": 24, "start_stack": 25, "start_data": 42, "end_data": 43, "start_brk": 44}
"""These count from the state in /proc/PID/stat."""
_ADDRESSES = "start_code end_code start_data end_data start_brk brk start_stack arg_start arg_end env_start env_end"
_NO_FILE = -1


class _MemoryMap(ctypes.Structure):
    """Linux's `struct prctl_mm_map`."""

    _fields_ = (
        *((name, ctypes.c_uint64) for name in _ADDRESSES.split()),
        ("auxv", ctypes.c_void_p),
        ("auxv_size", ctypes.c_uint32),
        ("exe_fd", ctypes.c_int32),
    )


def _call_prctl(*arguments: int) -> None:
    padded = (*arguments, 0, 0, 0)[:5]
    if ctypes.CDLL(None, use_errno=True).prctl(*map(ctypes.c_ulong, padded)) < 0:
        raise OSError(ctypes.get_errno(), f"prctl({arguments[0]}): {os.strerror(ctypes.get_errno())}")


def set_subreaper(*, is_on: bool) -> None:
    """Choose whether this process adopts its descendants when their parents exit."""
    _call_prctl(_PR_SET_CHILD_SUBREAPER, int(is_on))


def show_in_proc(command: Sequence[str], environment: Mapping[str, str]) -> None:
    """Set the command line and the environment that `ps` and `edgewater doctor` see. This needs no privileges."""
    arguments = b"".join(os.fsencode(word) + b"\0" for word in command)
    text = arguments + b"".join(os.fsencode(f"{name}={value}") + b"\0" for name, value in environment.items())
    libc = ctypes.CDLL(None)
    libc.malloc.restype = libc.sbrk.restype = ctypes.c_void_p
    address = libc.malloc(ctypes.c_size_t(len(text)))  # The kernel reads it for as long as the process lives.
    ctypes.memmove(address, text, len(text))

    fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    layout = _MemoryMap(exe_fd=_NO_FILE, **{name: int(fields[index]) for name, index in _STAT_FIELDS.items()})
    layout.arg_start = address
    layout.arg_end = layout.env_start = address + len(arguments)
    layout.env_end = address + len(text)

    # The call also sets the end of the heap, which any allocation on the way to it may have moved.
    while layout.brk != (heap_end := libc.sbrk(ctypes.c_long(0))):
        layout.brk = heap_end
        _call_prctl(_PR_SET_MM, _PR_SET_MM_MAP, ctypes.addressof(layout), ctypes.sizeof(layout))


def die_at_end_of(pipe: int) -> None:
    """Have this process killed when the pipe's writer closes it, even while the process is stuck or suspended."""
    os.set_inheritable(pipe, False)
    fcntl.fcntl(pipe, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)

    poll = select.poll()
    poll.register(pipe)
    if poll.poll(0):
        os.kill(os.getpid(), signal.SIGKILL)

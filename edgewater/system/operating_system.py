"""The calls and constants that differ between Linux and macOS. docs/reference/tested.md lists what is weaker.

Windows can import this module too. ctypes costs 1 MB, so it is imported only when needed.
"""

from __future__ import annotations

import atexit
import functools
import os
import select
import socket
import struct
import sys
import time
from collections.abc import Callable
from pathlib import Path

IS_MACOS = sys.platform == "darwin"
OPEN_FILES_MAX = 10_240 if IS_MACOS else 65_536
"""macOS may refuse more than its OPEN_MAX, even without a hard limit. See its setrlimit(2)."""
POLL_PEER_CLOSED: int = getattr(select, "POLLRDHUP", 0)
"""macOS has no such event. Asking it for POLLHUP would also end the wait for each unread byte."""

_PR_SET_PDEATHSIG = 1
_CREDENTIALS = struct.Struct("iII")


def read_time_since_boot_ns() -> int:
    """Read the clock that cannot be set, and that keeps counting while the machine sleeps."""
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC if IS_MACOS else time.CLOCK_BOOTTIME)


def sync_file_data(descriptor: int) -> None:
    """Write a file's data to the disk. On macOS, the data may stay in the drive's own cache."""
    if IS_MACOS:
        os.fsync(descriptor)
    else:
        os.fdatasync(descriptor)


def drop_cached_pages(descriptor: int, start: int) -> None:
    """Make the next read of a file after `start` come from the disk. This does nothing on macOS."""
    if not IS_MACOS:
        os.posix_fadvise(descriptor, start, 0, os.POSIX_FADV_DONTNEED)


def raise_open_file_limit() -> int:
    """Raise the soft limit on open files to the hard limit (at most OPEN_FILES_MAX), and return the resulting limit."""
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    target = OPEN_FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES_MAX)
    if soft != resource.RLIM_INFINITY and soft < target:
        resource.setrlimit(resource.RLIMIT_NOFILE, (target, hard))
        return target
    return OPEN_FILES_MAX if soft == resource.RLIM_INFINITY else soft


def set_keepalive_idle(connection: socket.socket, idle_s: int) -> None:
    """Set how long a TCP connection is silent before its first keepalive probe."""
    option = getattr(socket, "TCP_KEEPALIVE" if IS_MACOS else "TCP_KEEPIDLE")
    connection.setsockopt(socket.IPPROTO_TCP, option, idle_s)


def get_local_address(name: str) -> str:
    """Return the address of the Unix socket `name`, which must be random. Check the peer with `read_peer_user()`.

    On Linux it is abstract, and so works between units with PrivateTmp. On macOS it is a path of at most 103 bytes,
    for which $TMPDIR may be too long.
    """
    return f"/tmp/{name}" if IS_MACOS else f"\0{name}"  # noqa: S108 - the name cannot be guessed


def bind_local_socket(listener: socket.socket, name: str) -> None:
    """Bind a Unix socket to `name` until this process exits. On macOS, a kill leaves an empty file behind."""
    address = get_local_address(name)
    listener.bind(address)
    if IS_MACOS:
        atexit.register(Path(address).unlink, missing_ok=True)


def read_peer_user(connection: socket.socket) -> int:
    """Return the effective user id of the process at the other end of a Unix socket."""
    if IS_MACOS:
        from . import macos

        return macos.read_peer_user(connection.fileno())

    _, user, _ = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return int(user)


@functools.cache
def _load_prctl() -> Callable[[int, int], int]:
    import ctypes

    return ctypes.CDLL(None).prctl


def prepare_orphan_signal(number: int) -> Callable[[], object]:
    """Return what a child calls between fork and exec, to get the signal `number` when this process exits."""
    if IS_MACOS:
        from .processes.orphan_guard import start_guard

        register = start_guard()
        return lambda: register(os.getpid(), number)

    return functools.partial(_load_prctl(), _PR_SET_PDEATHSIG, number)


def set_orphan_signal(number: int) -> None:
    """Ask Linux for the signal `number` when the parent exits. For macOS, the parent must call `guard_child()`."""
    if not IS_MACOS:
        _load_prctl()(_PR_SET_PDEATHSIG, number)


def guard_child(pid: int, number: int) -> None:
    """On macOS, have a child signaled when this process exits. For Linux, the child must call `set_orphan_signal()`."""
    if IS_MACOS:
        from .processes.orphan_guard import start_guard

        start_guard()(pid, number)

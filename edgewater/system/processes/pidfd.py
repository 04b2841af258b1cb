"""Signal a process through a descriptor, which unlike its pid never refers to a later process.

A Python that was built for old kernels, as conda's is, lacks these two system calls although the kernel has them.
`edge_agent/install/launch.py` has its own copy, because it can import only the standard library.
"""

from __future__ import annotations

import errno
import os
import signal

from edgewater.system.operating_system import IS_MACOS

# These numbers are the same on x86-64 and ARM.
_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits. Raise OSError without Linux 5.3 or newer."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    if IS_MACOS:
        raise OSError(errno.ENOSYS, "this needs Linux")
    return _call_kernel(_SYS_PIDFD_OPEN, pid, 0)


def send_signal(pidfd: int, number: int) -> None:
    """Send a signal to the process of a descriptor. Raise ProcessLookupError if it has been reaped."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, number)
    else:
        _call_kernel(_SYS_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def _call_kernel(*arguments: int) -> int:
    import ctypes  # This costs 1 MB, so it is imported only when needed.

    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result

"""Lock a folder, or the lock file in it, against other processes."""

from __future__ import annotations

import errno

HAS_LOCKS = True
"""False on Windows, which has no `flock`. Only a laptop's work runs there, and it shares no folder with a service."""
try:
    import fcntl
except ImportError:
    HAS_LOCKS = False


def try_lock(descriptor: int) -> bool:
    """Take an exclusive lock without waiting. Return False if somebody else holds it.

    The lock is released when the descriptor is closed, and so also when the process is killed. Raise OSError if the
    platform or the file system has no locks.
    """
    if not HAS_LOCKS:
        raise OSError(errno.ENOLCK, "this needs the file locks of Linux")
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def unlock(descriptor: int) -> None:
    """Release the lock now, even if a process that was forked in the meantime shares the descriptor."""
    fcntl.flock(descriptor, fcntl.LOCK_UN)

"""Lock a folder, or the lock file in it, against other processes."""

from __future__ import annotations

import fcntl

__all__ = ["try_lock"]


def try_lock(descriptor: int) -> bool:
    """Take an exclusive lock without waiting. Return False if somebody else holds it.

    The lock is released when the descriptor is closed, and so also when the process is killed. Raise OSError if the
    file system has no locks.
    """
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True

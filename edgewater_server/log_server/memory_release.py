"""Give large blocks of memory back to the system when they are free.

glibc raises the size from which it does so with the first large block that is freed, up to 32 MiB; after that, answers
of some MiB are cut out of one heap, which one small object above them keeps from shrinking: 120 clients that each left
8 MiB unread cost 220 MiB for good. With fixed sizes it is 63 MiB, of which 40 come back. Blocks below LARGE_BYTES,
such as those of most produce requests, stay with the process: to ask for their pages each time doubled its CPU time.

**Bounds**: for the process that calls it; without glibc it changes nothing.
"""

from __future__ import annotations

import ctypes

__all__ = ["give_back_large_blocks"]

LARGE_BYTES = 4 * 1024 * 1024
KEPT_BYTES = 16 * 1024 * 1024
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3


def give_back_large_blocks() -> None:
    """From now on a block of LARGE_BYTES goes when it is freed, and the free end of the heap when it has KEPT_BYTES."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, LARGE_BYTES)
        mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES)

"""Make glibc return large freed blocks to the operating system.

By default, glibc raises its mmap threshold, up to 32 MiB, whenever a large block is freed. Responses of a few MiB are
then allocated on the heap, which cannot shrink while one small object lies above them. In a measurement, 120 clients
that each left 8 MiB unread cost 220 MiB permanently. With fixed thresholds they cost 63 MiB, of which 40 MiB were
returned.

Blocks below MMAP_THRESHOLD_BYTES, which include most produce requests, stay on the heap. Mapping their pages for every
request doubled the CPU time.
"""

import ctypes

MMAP_THRESHOLD_BYTES = 4 * 1024 * 1024
TRIM_THRESHOLD_BYTES = 16 * 1024 * 1024
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3


def set_malloc_thresholds() -> None:
    """Fix the mmap and trim thresholds for this process. This has no effect without glibc."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        mallopt(_M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)

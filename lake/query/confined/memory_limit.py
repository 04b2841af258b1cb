"""Limit the memory of a query process. DuckDB's own limit does not count syntax trees, long values or results.

The kernel refuses to map more than RLIMIT_DATA. That has to leave room for the stacks of threads, which are mapped but
hardly used, and macOS does not enforce it. So the process also watches its resident memory.
"""

import os
import resource
import sys
from contextlib import suppress
from pathlib import Path

from edgewater.limits import KIB, MIB

PROCESS_BYTES_MAX = 1_000_000_000
OUT_OF_MEMORY_STATUS = 12

_THREADS_PER_CPU = 32
"""Each of up to six DuckDB instances starts five threads for each CPU, and Arrow starts some."""
_USUAL_STACK_BYTES = 8 * MIB


def limit_mappings() -> None:
    """Make Linux refuse this process more memory, and kill it first if the machine or the container runs out."""
    if sys.platform == "linux":
        stack_bytes = max(resource.getrlimit(resource.RLIMIT_STACK)[0], _USUAL_STACK_BYTES)
        limit = PROCESS_BYTES_MAX + stack_bytes * _THREADS_PER_CPU * (os.cpu_count() or 1)
        inherited_limit, _ = resource.getrlimit(resource.RLIMIT_DATA)
        if inherited_limit != resource.RLIM_INFINITY:
            limit = min(limit, inherited_limit)
        resource.setrlimit(resource.RLIMIT_DATA, (limit, limit))

        with suppress(OSError):  # A container's /proc may be read-only.
            Path("/proc/self/oom_score_adj").write_text("1000")

    # Some libraries abort when they get no memory, and core dumps would fill the disk.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))


def exit_if_too_large() -> None:
    if read_peak_bytes() > PROCESS_BYTES_MAX:
        os._exit(OUT_OF_MEMORY_STATUS)


def read_peak_bytes() -> int:
    """Return the most resident memory that this process has had."""
    # On Linux, getrusage() starts from the peak of the parent.
    with suppress(FileNotFoundError):
        _, has_peak, rest = Path("/proc/self/status").read_bytes().partition(b"VmHWM:")
        if has_peak:
            return int(rest.split(maxsplit=1)[0]) * KIB

    unit_bytes = 1 if sys.platform == "darwin" else KIB
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit_bytes

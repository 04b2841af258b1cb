"""Decide with how much memory a query is attempted on this machine. `attempts.py` runs the attempts.

On a large machine, a query runs once, with its own limits. On a small one, its own limit could take the memory that
ingestion and alarms need, so it is attempted with less first:

1. It starts at once, with `MEMORY_BYTES_MIN` and no temporary files. Most queries end here, and never wait.
2. Otherwise it is large. It waits for its turn, gets a share of the machine, and spills the rest to temporary files.
3. Some queries cannot spill, such as a median. They keep their turn, and run with their own limits.
"""

import os
import time
from dataclasses import replace

from edgewater.limits import MIB
from edgewater.system.processes.machine_memory import has_free_swap, read_free_memory, read_memory_bytes
from lake.query.limits import MEMORY_BYTES_MIN, QueryLimits, QuerySize

LARGE_MACHINE_BYTES = 3584 * MIB
"""This holds the services, three panels and a refresh at their limits. A board with 4 GB reports a little more."""
_SERVICES_BYTES = 700_000_000
"""The services of a typical site take this much without any large query."""
_SHARES = 4
"""The console, the engine, the worker's maintenance and the alarm service may each run a large query."""
_RESERVE_BYTES = 64_000_000
"""With less free memory, Linux evicts the services' code, which delays alarms, and soon kills a process."""
QUICK_S = 0.5
"""A small query may use the reserve for this long, so that most queries are still answered."""
_THREAD_BYTES = 128 * MIB
"""Each of DuckDB's threads needs about this much to spill a join or a window."""


def is_machine_small() -> bool:
    """Return True if the machine, or this process's container or systemd unit, has too little memory for all limits."""
    return read_memory_bytes() < LARGE_MACHINE_BYTES


def is_memory_exhausted(limits: QueryLimits) -> bool:
    """Return True if this attempt, which has started, would take the memory in which the services run by going on."""
    if limits.size == QuerySize.UNKNOWN:
        return False
    if limits.size == QuerySize.SMALL and time.monotonic() - (limits.started_s or 0) < QUICK_S:
        return False
    return read_free_memory() < _RESERVE_BYTES and not has_free_swap()


def plan_attempts(limits: QueryLimits) -> list[QueryLimits]:
    """Return the limits of each attempt at a query. None of them exceeds `limits`, and the last has all its memory."""
    is_attempt = limits.size != QuerySize.UNKNOWN  # A query process receives one attempt at a time.
    if is_attempt or not is_machine_small():
        return [limits]

    small = replace(limits, memory_bytes=MEMORY_BYTES_MIN, size=QuerySize.SMALL)
    unreduced = replace(limits, size=QuerySize.LARGE)
    share_bytes = max(_THREAD_BYTES, (read_memory_bytes() - _SERVICES_BYTES) // _SHARES)
    if limits.memory_bytes is not None and limits.memory_bytes <= share_bytes:
        return [small, unreduced]

    threads = min(share_bytes // _THREAD_BYTES, limits.threads or os.cpu_count() or 1)
    return [small, replace(unreduced, memory_bytes=share_bytes, threads=threads), unreduced]

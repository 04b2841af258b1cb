"""Choose the memory allocators of the processes that Edgewater starts."""

from __future__ import annotations

import os

from edgewater.limits import MIB
from edgewater.system.processes.machine_memory import read_memory_bytes

# By default each allocator keeps freed memory for each thread, and these processes have many mostly idle ones.
_VARIABLES = {
    "ARROW_DEFAULT_MEMORY_POOL": "system",
    "MALLOC_ARENA_MAX": "2",
    "_RJEM_MALLOC_CONF": "narenas:2,tcache_max:1024,dirty_decay_ms:1000,muzzy_decay_ms:0",  # deltalake's jemalloc
}

SMALL_MACHINE_BYTES = 1536 * MIB
# These return freed memory to the system at once. Fetching it again costs CPU time, which a larger machine can save.
_SMALL_MACHINE_VARIABLES = {
    "MALLOC_MMAP_THRESHOLD_": str(MIB // 2),
    "MALLOC_TRIM_THRESHOLD_": str(MIB),
    "_RJEM_MALLOC_CONF": "narenas:1,tcache_max:1024,dirty_decay_ms:0,muzzy_decay_ms:0",
    "DUCKDB_JE_MALLOC_CONF": "narenas:1,tcache_max:1024,dirty_decay_ms:0",
}


def get_allocator_variables() -> dict[str, str]:
    """Return the environment variables that save memory, except those that the user has set."""
    variables = _VARIABLES | (_SMALL_MACHINE_VARIABLES if read_memory_bytes() < SMALL_MACHINE_BYTES else {})
    return {name: value for name, value in variables.items() if name not in os.environ}

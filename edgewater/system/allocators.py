"""Choose the memory allocators of the processes that Edgewater starts."""

from __future__ import annotations

import os

__all__ = ["get_allocator_variables"]

# By default each allocator keeps freed memory for each thread, and these processes have many mostly idle ones.
_VARIABLES = {
    "ARROW_DEFAULT_MEMORY_POOL": "system",
    "MALLOC_ARENA_MAX": "2",
    "_RJEM_MALLOC_CONF": "narenas:2,tcache_max:1024,dirty_decay_ms:1000,muzzy_decay_ms:0",  # deltalake's jemalloc
}


def get_allocator_variables() -> dict[str, str]:
    """Return the environment variables that save memory, except those that the user has set."""
    return {name: value for name, value in _VARIABLES.items() if name not in os.environ}

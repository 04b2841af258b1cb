"""Keep small data files of an object store in memory, for services that query the same files again and again.

A data file never changes, and its name is never used again. Reading one from the store takes three requests.

Limits: a process keeps `CACHE_BYTES_MAX` of files up to `FILE_BYTES_MAX`. A query with more than `FILES_MAX` files does
not use the cache, because it would have to wait for them before it starts.
"""

import threading
from collections import OrderedDict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING

from edgewater.limits import KIB, MIB
from lake.stores.retries import retry_read

if TYPE_CHECKING:
    import pyarrow as pa
    from pyarrow.fs import FileSystem

CACHE_BYTES_MAX = 16 * MIB
FILE_BYTES_MAX = 256 * KIB
FILES_MAX = 64
_ENTRY_BYTES = KIB
_THREADS = 8

_lakes: set[str] = set()
_cache: OrderedDict[str, pa.Buffer | None] = OrderedDict()
"""The content by URL, or None for a file that is too large."""
_lock = threading.Lock()


def cache_small_files(lake: str) -> None:
    """From now on, let this process cache the files of the lake with this URL."""
    with _lock:
        _lakes.add(f"{lake}/")


def list_cached_lakes() -> list[str]:
    """Return the URLs that were given to `cache_small_files()`."""
    with _lock:
        return [prefix.removesuffix("/") for prefix in _lakes]


def read_small_files(locations: Sequence[str], filesystem: FileSystem) -> dict[str, pa.Buffer]:
    """Return the content of the small files among `locations`, if the files of their lake are cached.

    Raise RetryError if the store is unavailable.
    """
    with _lock:
        if not 0 < len(locations) <= FILES_MAX or not locations[0].startswith(tuple(_lakes)):
            return {}
        contents = {location: _cache[location] for location in locations if location in _cache}

    def fetch(location: str) -> None:
        with filesystem.open_input_file(location.partition("://")[2]) as file:
            contents[location] = file.read_buffer() if file.size() <= FILE_BYTES_MAX else None

    try:
        with ThreadPoolExecutor(_THREADS) as executor:
            list(executor.map(retry_read, [partial(fetch, url) for url in locations if url not in contents]))
    except OSError:
        return {}  # If the query needs the file, it reports the error.
    with _lock:
        for location, content in contents.items():
            _cache[location] = content
            _cache.move_to_end(location)
        size = sum(map(_get_size, _cache.values()))
        while size > CACHE_BYTES_MAX:
            size -= _get_size(_cache.popitem(last=False)[1])
    return {location: content for location, content in contents.items() if content is not None}


def _get_size(content: pa.Buffer | None) -> int:
    return _ENTRY_BYTES + (0 if content is None else len(content))

"""Cache the result of a query for as long as it would read the same data files, which never change.

A worker with little traffic commits every few minutes, so a page that polls rarely needs DuckDB. Erasure, retention and
compaction replace files, and so end a result's life. See `per_file_cache.py` for results that can be merged.

Limits: a process keeps the RESULTS_MAX results that were used last, up to BYTES_MAX in total.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable
from threading import Lock
from typing import NamedTuple

import pyarrow as pa

__all__ = ["query_if_changed"]

RESULTS_MAX = 64
BYTES_MAX = 16_000_000


class _Entry(NamedTuple):
    files: list[str]
    rows: pa.Table
    size_bytes: int


_entries: OrderedDict[Hashable, _Entry] = OrderedDict()
_lock = Lock()


def query_if_changed(key: Hashable, files: list[str], query: Callable[[], pa.Table]) -> pa.Table:
    """Return the result of `query`, which must depend only on `key` and on the rows in `files`."""
    with _lock:
        entry = _entries.pop(key, None)
        if entry is not None and entry.files == files:
            _entries[key] = entry
            return entry.rows

    rows = query()
    entry = _Entry(files, rows, rows.nbytes + sum(map(len, files)))
    if entry.size_bytes > BYTES_MAX:
        return rows

    with _lock:
        _entries[key] = entry
        while len(_entries) > RESULTS_MAX or sum(other.size_bytes for other in _entries.values()) > BYTES_MAX:
            _entries.popitem(last=False)
    return rows

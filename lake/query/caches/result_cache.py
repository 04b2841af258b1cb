"""Cache the result of a query for as long as it would read the same data files, which never change.

A worker with little traffic commits every few minutes, so a page that polls rarely needs DuckDB. Erasure, retention and
compaction replace files, and so end a result's life. See `per_file_cache.py` for results that can be merged, and
`period_cache.py` for those that depend only on a period.

Limits: a process keeps the RESULTS_MAX results that were used last, up to BYTES_MAX in total.
"""

from collections.abc import Callable, Hashable
from typing import NamedTuple

import pyarrow as pa

from lake.query.caches.bounded_cache import BoundedCache

RESULTS_MAX = 64
BYTES_MAX = 16_000_000


class _Entry(NamedTuple):
    files: list[str]
    rows: pa.Table


_entries = BoundedCache[_Entry](RESULTS_MAX, BYTES_MAX)


def query_if_changed(
    key: Hashable,
    files: list[str],
    query: Callable[[], pa.Table],
    extend: Callable[[pa.Table, set[str]], pa.Table | None] | None = None,
) -> pa.Table:
    """Return the result of `query`, which must depend only on `key` and on the rows in `files`.

    If files have only been added, `extend` gets the last result and those files. It returns the new result, or None if
    the query has to run.
    """
    entry = _entries.get(key)
    if entry is not None and entry.files == files:
        return entry.rows

    rows = None
    if entry is not None and extend is not None and set(entry.files) < set(files):
        rows = extend(entry.rows, set(files) - set(entry.files))
    if rows is None:
        rows = query()

    _entries.put(key, _Entry(files, rows), rows.nbytes + sum(map(len, files)))
    return rows

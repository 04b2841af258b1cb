"""Cache a query's result for each data file, which is safe because a lake's files never change.

This suits queries whose partial results can be merged, such as counts, sums, minima and maxima. A repeated query reads
only the files that are new, however deletions and compaction have changed the table.

Limits: a process caches the most recent queries, up to `CACHE_BYTES_MAX` in total. A result that needs half of that is
not cached. Files in an object store are read every time.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from threading import Lock

import pyarrow as pa

import lake.lazy_imports.pyarrow_compute as pc
from lake.query.engine import Limits, run_own
from lake.query.raw_rows import stored_as
from lake.query.relations import Relation

__all__ = ["KEPT_BYTES", "by_file"]

KEPT_BYTES = 64_000_000
_FILE_BYTES = 2000
"""The memory that a cache entry needs for each file, besides its rows."""
_FILE = "edgewater file"

_kept: OrderedDict[tuple[object, ...], tuple[int, Mapping[str, pa.Table]]] = OrderedDict()
"""Maps (table, SQL, parameters) to the entry's size and its results by file location."""
_lock = Lock()


def by_file(
    relation: Relation, live: Collection[str], columns: str, where: str, parameters: Sequence[object], limits: Limits
) -> pa.Table:
    """Run `SELECT columns WHERE where GROUP BY ALL` on each file of `relation`, and concatenate the results.

    `live` are all current files of the table; cached results of other files are dropped. `columns` and `where` must be
    constant SQL.
    """
    sql = f"{columns} FROM {stored_as(relation)} WHERE {where} GROUP BY ALL"
    files = relation.files
    if relation.filesystem is not None or not files:
        return run_own(relation, f"SELECT {sql}", parameters, limits).arrow()
    uncommitted_results = []
    if relation.rows is not None:
        uncommitted_results = [run_own(replace(relation, files=None), f"SELECT {sql}", parameters, limits).arrow()]
        relation = replace(relation, rows=None)
    cache_key = (relation.name, columns, where, *parameters)
    with _lock:
        cached = _kept[cache_key][1] if cache_key in _kept else {}
        if cached:
            _kept.move_to_end(cache_key)
    uncached_files = [file for file in files if file not in cached]
    if uncached_files:
        sql = f'SELECT "{_FILE}", {sql} ORDER BY "{_FILE}"'
        result = run_own(replace(relation, files=uncached_files, file_column=_FILE), sql, parameters, limits).arrow()
        cached = {file: rows for file, rows in cached.items() if file in live} | _parts(
            result.combine_chunks(), uncached_files
        )
        _keep(cache_key, cached)
    return pa.concat_tables([*uncommitted_results, *(cached[file] for file in files)])


def _parts(result: pa.Table, files: Iterable[str]) -> dict[str, pa.Table]:
    """Split a result that is sorted by file into one table per file. A file without rows gets an empty table."""
    rows = result.drop_columns([_FILE])
    start = 0
    parts = dict.fromkeys(files, rows.slice(0, 0))
    for file, count in zip(*pc.value_counts(result[_FILE]).flatten(), strict=True):
        parts[file.as_py()] = rows.slice(start, count.as_py())
        start += count.as_py()
    return parts


def _keep(cache_key: tuple[object, ...], results: Mapping[str, pa.Table]) -> None:
    size = sum(rows.nbytes + _FILE_BYTES for rows in results.values())
    with _lock:
        _kept.pop(cache_key, None)
        if size * 2 < KEPT_BYTES:
            _kept[cache_key] = size, results
        while sum(size for size, _ in _kept.values()) > KEPT_BYTES:
            _kept.popitem(last=False)

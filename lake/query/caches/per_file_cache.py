"""Cache a query's result for each data file, which is safe because a lake's files never change.

This suits queries whose partial results can be merged, such as counts, sums, minima and maxima. A repeated query reads
only the files that are new, however deletions and compaction have changed the table.

Limits: a process caches the most recent queries, up to `CACHE_BYTES_MAX` in total. A result that needs half of that is
not cached. Files in an object store are read every time.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from threading import Lock

import pyarrow as pa
import pyarrow.compute as pc

from lake.query.engine import QueryLimits, run_internal_query
from lake.query.raw_rows import raw_rows_source
from lake.query.relations import Relation

CACHE_BYTES_MAX = 64_000_000
_OVERHEAD_BYTES_PER_FILE = 2000
"""The memory that a cache entry needs for each file, besides its rows."""
_FILE_COLUMN = "edgewater file"

_cache: OrderedDict[tuple[object, ...], tuple[int, Mapping[str, pa.Table]]] = OrderedDict()
"""Maps (table, SQL, parameters) to the entry's size and its results by file location."""
_lock = Lock()


def query_per_file(
    relation: Relation,
    live: Collection[str],
    columns: str,
    where: str,
    parameters: Sequence[object],
    limits: QueryLimits,
) -> pa.Table:
    """Run `SELECT columns WHERE where GROUP BY ALL` on each file of `relation`, and concatenate the results.

    `live` are all current files of the table; cached results of other files are dropped. `columns` and `where` must be
    constant SQL.
    """
    sql = f"{columns} FROM {raw_rows_source(relation)} WHERE {where} GROUP BY ALL"
    files = relation.files
    if relation.filesystem is not None or not files:
        return run_internal_query(relation, f"SELECT {sql}", parameters, limits).arrow()

    # Uncommitted rows are in no file yet, so their result is not cached.
    uncommitted_results = []
    if relation.rows is not None:
        uncommitted = replace(relation, files=None)
        uncommitted_results.append(run_internal_query(uncommitted, f"SELECT {sql}", parameters, limits).arrow())
        relation = replace(relation, rows=None)

    cache_key = (relation.name, columns, where, *parameters)
    with _lock:
        cached = _cache[cache_key][1] if cache_key in _cache else {}
        if cached:
            _cache.move_to_end(cache_key)

    uncached_files = [file for file in files if file not in cached]
    if uncached_files:
        sql = f'SELECT "{_FILE_COLUMN}", {sql} ORDER BY "{_FILE_COLUMN}"'
        uncached = replace(relation, files=uncached_files, file_column=_FILE_COLUMN)
        result = run_internal_query(uncached, sql, parameters, limits).arrow()

        live = set(live)
        _drop_removed_files(relation.name, live)
        still_live = {file: rows for file, rows in cached.items() if file in live}
        cached = still_live | _split_by_file(result.combine_chunks(), uncached_files)
        _add_to_cache(cache_key, cached)

    return pa.concat_tables([*uncommitted_results, *(cached[file] for file in files)])


def _split_by_file(result: pa.Table, files: Iterable[str]) -> dict[str, pa.Table]:
    """Split a result that is sorted by file into one table per file. A file without rows gets an empty table."""
    rows = result.drop_columns([_FILE_COLUMN])
    start = 0
    parts = dict.fromkeys(files, rows.slice(0, 0))
    for file, count in zip(*pc.value_counts(result[_FILE_COLUMN]).flatten(), strict=True):
        parts[file.as_py()] = rows.slice(start, count.as_py())
        start += count.as_py()
    return parts


def _drop_removed_files(table: str, live: set[str]) -> None:
    """Drop the results of removed files from every query on `table`, since most queries are never repeated."""
    with _lock:
        for key, (size, results) in [*_cache.items()]:
            if key[0] != table or not (removed := results.keys() - live):
                continue
            if kept := {file: rows for file, rows in results.items() if file in live}:
                _cache[key] = size - _estimate_size(results[file] for file in removed), kept
            else:
                del _cache[key]


def _estimate_size(results: Iterable[pa.Table]) -> int:
    return sum(rows.nbytes + _OVERHEAD_BYTES_PER_FILE for rows in results)


def _add_to_cache(cache_key: tuple[object, ...], results: Mapping[str, pa.Table]) -> None:
    size = _estimate_size(results.values())
    with _lock:
        _cache.pop(cache_key, None)
        if size * 2 < CACHE_BYTES_MAX:
            _cache[cache_key] = size, results
        while sum(size for size, _ in _cache.values()) > CACHE_BYTES_MAX:
            _cache.popitem(last=False)

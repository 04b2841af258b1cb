"""Find the distinct values of a text column, such as the readings' names or their devices, in a table's files.

A Parquet dictionary may lack values that rows have, and may have values that no row has. It is used only where the
writer has vouched for it (`parquet_writer.EXACT_DICTIONARIES`), as in compacted files. Otherwise the column is read.

Limits: the values of up to `FILES_CACHED` files are cached, but for each table only of the files last asked for.
"""

import json
import os
from collections.abc import Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from lake.stores.retries import read_parquet
from lake.tables.parquet_writer import EXACT_DICTIONARIES

if TYPE_CHECKING:
    from pyarrow.fs import FileSystem

FILES_CACHED = 100_000
_DICTIONARY_BYTES_MAX = 256 * 1024
"""Parquet stops adding to a dictionary at 1 MiB, so one that is much smaller was never cut off."""
_THREADS = 8

_cache: dict[tuple[str, str], tuple[str, ...]] = {}
"""Values by location and column. A file of a lake never changes."""


def distinct_values(
    files: Iterable[str],
    filesystem: FileSystem | None,
    held: pa.ChunkedArray | None = None,
    column: str = "name",
    *,
    keep: bool = True,
) -> list[str]:
    """Return the sorted values of `column` in `files` and in `held`, without null.

    Without `keep` nothing is added to the cache, for a long-running caller that reads each file once. Raise
    RejectError if a file is damaged.
    """
    cached = {file: _cache.get((file, column)) for file in files}
    new = [file for file, values in cached.items() if values is None]

    def read_file(file: str) -> tuple[str, ...]:
        return read_parquet(file, lambda: _read_values(file, filesystem, column))

    read = {}
    if new:
        with ThreadPoolExecutor(min(_THREADS, (os.cpu_count() or 1) * 2)) as pool:
            read = dict(zip(new, pool.map(read_file, new), strict=True))
    if keep:
        _forget_other_files(cached, column)
        if len(_cache) + len(read) > FILES_CACHED:
            _cache.clear()
        _cache.update({(file, column): values for file, values in read.items()})

    distinct: set[str] = set()
    for values in (cached | read).values():
        distinct.update(values or ())
    if held is not None:
        distinct.update(pc.unique(held).drop_null().to_pylist())
    return sorted(distinct)


def _forget_other_files(files: Collection[str], column: str) -> None:
    """Drop the entries of all other files in the folders of `files`, which compaction has probably replaced."""
    folders = {file.rpartition("/")[0] for file in files}
    for file, cached_column in _cache.copy():
        if cached_column == column and file not in files and file.rpartition("/")[0] in folders:
            _cache.pop((file, column), None)


def _read_values(file: str, filesystem: FileSystem | None, column: str) -> tuple[str, ...]:
    location = file if filesystem is None else file.partition("://")[2]
    values: set[str] = set()
    try:
        parquet = pq.ParquetFile(location, read_dictionary=[column], filesystem=filesystem)
    except KeyError:
        return ()  # The column was added to the table after this file was written.

    with parquet:
        footer = parquet.metadata.metadata or {}
        is_exact = column in json.loads(footer.get(EXACT_DICTIONARIES.encode(), "[]"))
        for group in range(parquet.num_row_groups):
            if is_exact:
                # The first row brings the dictionary of its whole row group.
                first = next(parquet.iter_batches(1, row_groups=[group], columns=[column])).column(0)
                if first.dictionary.nbytes <= _DICTIONARY_BYTES_MAX:
                    values.update(first.dictionary.to_pylist())
                    continue
            for chunk in parquet.read_row_group(group, columns=[column]).column(0).chunks:
                values.update(chunk.dictionary.take(pc.unique(chunk.indices).drop_null()).to_pylist())
    return tuple(values)

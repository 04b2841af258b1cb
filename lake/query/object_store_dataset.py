"""A table's files in an object store for DuckDB, which by itself opens local files only: as a pyarrow dataset.

DuckDB hands its filter and its columns down, so that row groups and columns nobody asked for are not fetched; what a
column of a file needs is fetched in few, large ranges.

**Delivery**: reads only; a file is looked at when its turn comes, not before. **Bounds**: what is read ahead is
pyarrow's, beside DuckDB's memory limit: row groups of the four files that are read at a time.
"""

from __future__ import annotations

from collections.abc import Iterable

import pyarrow.dataset
import pyarrow.fs

from lake.tables.schema import arrow_schema
from lake.transaction_log.records import Column

__all__ = ["dataset_of"]


def dataset_of(
    locations: Iterable[str], columns: Iterable[Column], filesystem: pyarrow.fs.FileSystem
) -> pyarrow.dataset.Dataset:
    """The rows of the files at `locations` (URLs) with `columns`; one that a file has not is null in its rows."""
    return pyarrow.dataset.FileSystemDataset.from_paths(
        [location.partition("://")[2] for location in locations],
        schema=arrow_schema(columns),
        format=pyarrow.dataset.ParquetFileFormat(pre_buffer=True),
        filesystem=filesystem,
    )

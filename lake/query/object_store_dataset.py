"""Present a table's files in an object store as a pyarrow dataset, because DuckDB itself opens only local files.

DuckDB pushes its filter and projection down, so unneeded row groups and columns are not fetched. The rest is fetched in
a few large ranges. A file is not accessed until it is scanned.

Limits: pyarrow reads ahead the row groups of four files at a time, outside DuckDB's memory limit.
"""

from __future__ import annotations

from collections.abc import Iterable

import pyarrow.dataset
import pyarrow.fs

from lake.tables.schema import arrow_schema
from lake.transaction_log.records import Column

__all__ = ["open_dataset"]


def open_dataset(
    locations: Iterable[str], columns: Iterable[Column], filesystem: pyarrow.fs.FileSystem
) -> pyarrow.dataset.Dataset:
    """Return a dataset over the files at the URLs `locations`. A column that a file lacks is null in its rows."""
    return pyarrow.dataset.FileSystemDataset.from_paths(
        [location.partition("://")[2] for location in locations],
        schema=arrow_schema(columns),
        format=pyarrow.dataset.ParquetFileFormat(pre_buffer=True),
        filesystem=filesystem,
    )

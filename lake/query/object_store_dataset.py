"""Present a table's files in an object store as a pyarrow dataset, because DuckDB itself opens only local files.

DuckDB pushes its filter and projection down, so unneeded row groups and columns are not fetched. The rest is fetched in
a few large ranges. A file is not accessed until it is scanned, except by the cache in `stores/small_files.py`.

Limits: pyarrow reads ahead the row groups of four files at a time, outside DuckDB's memory limit.
"""

from collections.abc import Iterable, Sequence

import pyarrow.dataset
import pyarrow.fs

from lake.stores.small_files import read_small_files
from lake.tables.schema import arrow_schema
from lake.transaction_log.records import Column


def open_dataset(
    locations: Sequence[str], columns: Iterable[Column], filesystem: pyarrow.fs.FileSystem
) -> pyarrow.dataset.Dataset:
    """Return a dataset over the files at the URLs `locations`. A column that a file lacks is null in its rows."""
    parquet = pyarrow.dataset.ParquetFileFormat(pre_buffer=True)
    small = read_small_files(locations, filesystem)
    fragments = [
        parquet.make_fragment(small[location])
        if location in small
        else parquet.make_fragment(location.partition("://")[2], filesystem)
        for location in locations
    ]
    return pyarrow.dataset.FileSystemDataset(fragments, arrow_schema(columns), parquet, filesystem)

"""Read a local Parquet file in batches of a limited number of bytes, so that many files can be open at once.

A file's size says little about the size of its rows, because a long text that repeats is stored once. So such columns
are read as dictionaries, and expanded only one batch at a time.

Limits: a batch has about `BATCH_BYTES` times `scale`, or one row. Where a text column is too large for a dictionary,
its average length decides the number of rows, and so does that of an array column. An open file also holds its footer,
and one page and dictionary of each column.
"""

from collections.abc import Collection, Generator, Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from edgewater.limits import KIB, MIB
from lake.stores.storage import to_retry_error

if TYPE_CHECKING:
    import pyarrow.parquet as pq

BATCH_BYTES = 512 * KIB

_BATCH_ROWS_MIN = 64
"""Each batch has a fixed cost for each column, which would dominate in a table with a thousand columns."""

_BUFFER_BYTES = 4 * KIB
_DICTIONARY_BYTES_MAX = 2 * MIB
"""A larger column has mostly distinct values. pyarrow would copy all of them so far into each batch's dictionary."""

_NUMBER_PAGE_BYTES = 160_000
"""pyarrow writes pages of at most 20,000 rows. Its older versions fill them up to 1 MB."""

_FOOTER_BYTES_PER_COLUMN = KIB
_VALUE_BYTES = 8
_TEXT = "BYTE_ARRAY"
_VARIABLE_WIDTH_TYPE_IDS = (pa.string().id, pa.binary().id, pa.list_(pa.float64()).id)
_ARRAY_SUFFIX = ".list.element"
"""Parquet stores the numbers of an array column under the column's name with this suffix."""


def read_batches(path: str, schema: pa.Schema, scale: int = 1) -> Generator[pa.RecordBatch]:
    """Yield the file's rows with the columns of `schema`. A column that the file lacks is null. No batch is empty.

    Raises:
        RejectError: The file is missing or damaged.
        RetryError: The disk failed.
    """
    with _translate_errors(path), closing(read_stored_batches(path, schema.names, scale)) as batches:
        for batch in batches:
            for part in _split_by_text_size(batch, BATCH_BYTES * scale):
                yield _conform_batch(part, schema)


def read_stored_batches(path: str, names: Collection[str], scale: int = 1) -> Generator[pa.RecordBatch]:
    """Like `read_batches()`, but yield only those of the columns `names` that the file has, some as dictionaries."""
    import pyarrow.parquet as pq  # Readers do not need this import.

    batch_bytes = BATCH_BYTES * scale
    wanted = set(names)
    wanted_paths = wanted | {name + _ARRAY_SUFFIX for name in wanted}
    with _translate_errors(path), pa.OSFile(path) as file:
        metadata = pq.read_metadata(file)
        for index in range(metadata.num_row_groups):
            group = metadata.row_group(index)
            columns = [column for column in _list_columns(group) if column.path_in_schema in wanted_paths]
            texts = {c.path_in_schema: c.total_uncompressed_size for c in columns if c.physical_type == _TEXT}
            dictionaries = [name for name, size in texts.items() if size <= _DICTIONARY_BYTES_MAX]
            rows = max(_BATCH_ROWS_MIN, batch_bytes // (_VALUE_BYTES * len(wanted)))
            array_bytes = sum(column.total_uncompressed_size for column in columns if _is_array(column))
            rows = max(1, min(rows, batch_bytes * group.num_rows // (sum(texts.values()) + array_bytes + 1)))
            reader = pq.ParquetFile(
                file,
                metadata=metadata,
                read_dictionary=dictionaries,
                buffer_size=_BUFFER_BYTES,
                pre_buffer=False,
                page_checksum_verification=True,
            )
            for batch in reader.iter_batches(rows, [index], [c.path_in_schema for c in columns], use_threads=False):
                for name in texts:
                    # Parquet's reader does not check that text is UTF-8.
                    (batch[name].dictionary if name in dictionaries else batch[name]).validate(full=True)
                yield batch


def estimate_reader_bytes(path: str, scale: int = 1) -> int:
    """Return about how much memory `read_batches()` holds between two batches. Raise like `read_batches()`."""
    import pyarrow.parquet as pq

    with _translate_errors(path), pa.OSFile(path) as file:
        metadata = pq.read_metadata(file)
    pages = (
        sum(map(_estimate_page_bytes, _list_columns(metadata.row_group(index))))
        for index in range(metadata.num_row_groups)
    )
    footer = metadata.num_row_groups * metadata.num_columns * _FOOTER_BYTES_PER_COLUMN
    return int(BATCH_BYTES * scale + footer + max(pages, default=0))


def count_bytes(batch: pa.RecordBatch) -> int:
    """Return about the size of a batch without dictionaries, or of a slice. `nbytes` is slow for each column."""
    sizes = [batch.column(index).nbytes for index in _find_variable_width_columns(batch.schema)]
    return int(_VALUE_BYTES * (batch.num_columns - len(sizes)) * batch.num_rows + sum(sizes))


def _find_variable_width_columns(schema: pa.Schema) -> list[int]:
    return [index for index, kind in enumerate(schema.types) if kind.id in _VARIABLE_WIDTH_TYPE_IDS]


def _is_array(column: pq.ColumnChunkMetaData) -> bool:
    return bool(column.path_in_schema.endswith(_ARRAY_SUFFIX))


def _list_columns(group: pq.RowGroupMetaData) -> list[pq.ColumnChunkMetaData]:
    return [group.column(index) for index in range(group.num_columns)]


def _estimate_page_bytes(column: pq.ColumnChunkMetaData) -> int:
    size = int(column.total_uncompressed_size)
    if _is_array(column):
        return size
    # Text is held three times: as a page, as the file's dictionary, and as the batch's.
    return 3 * size if column.physical_type == _TEXT else min(size, _NUMBER_PAGE_BYTES)


def _split_by_text_size(batch: pa.RecordBatch, size_max: int) -> Iterator[pa.RecordBatch]:
    """Halve `batch` until its dictionary columns expand to at most `size_max` bytes."""
    columns = [c for c in batch.columns if isinstance(c, pa.DictionaryArray) and c.null_count < len(c)]
    lengths = [pc.binary_length(column.dictionary) for column in columns]
    size = batch.num_rows * sum(pc.max(length).as_py() for length in lengths)
    if size > size_max:
        size = sum(pc.sum(length.take(c.indices)).as_py() for length, c in zip(lengths, columns, strict=True))
    if size <= size_max or batch.num_rows == 1:
        yield batch
    else:
        yield from _split_by_text_size(batch.slice(0, batch.num_rows // 2), size_max)
        yield from _split_by_text_size(batch.slice(batch.num_rows // 2), size_max)


def _conform_batch(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    present = dict(zip(batch.schema.names, batch.columns, strict=True))
    columns = []
    for field in schema:
        column = present.get(field.name)
        if column is None or column.null_count == batch.num_rows:
            column = pa.nulls(batch.num_rows, field.type)
        elif isinstance(column, pa.DictionaryArray):
            column = column.dictionary_decode()
        columns.append(column)
    return pa.RecordBatch.from_arrays(columns, schema=schema)


@contextmanager
def _translate_errors(path: str) -> Iterator[None]:
    try:
        yield
    except (OSError, pa.ArrowException) as error:
        # pyarrow reports damage as an OSError without a number.
        if isinstance(error, OSError) and error.errno and not isinstance(error, FileNotFoundError):
            raise to_retry_error(error, f"reading {path}") from error
        raise RejectError(f"{path} cannot be read: {error}; run `edgewater lake doctor --deep`") from error

"""Split record batches by size, so that a service can handle any result in bounded memory."""

from collections.abc import Callable, Iterable, Iterator

import pyarrow as pa

from lake.query.errors import QueryTooLargeError

TRANSFER_BYTES_MAX = 8_000_000
TRANSFER_ROW_BYTES_MAX = 100_000_000
TEXT_BYTES_MAX = 64_000_000
TEXT_ROW_BYTES_MAX = 160_000_000
_TEXT_BYTES_PER_BYTE = 8
"""An escaped byte takes up to six characters, and the text is copied on its way."""
_OBJECT_BYTES = 64
_CONTAINER_BYTES = 400


def split_for_transfer(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Yield the rows in batches that are small as Arrow IPC. Raise QueryTooLargeError if one row is too large."""
    for batch in batches:
        yield from _split(batch, pa.ipc.get_record_batch_size, TRANSFER_BYTES_MAX, TRANSFER_ROW_BYTES_MAX)


def split_for_text(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Like `split_for_transfer()`, for rows that become Python objects and text, where a bit can take 100 bytes."""
    for batch in batches:
        yield from _split(batch, estimate_text_bytes, TEXT_BYTES_MAX, TEXT_ROW_BYTES_MAX)


def _split(
    batch: pa.RecordBatch, measure: Callable[[pa.RecordBatch], int], bytes_max: int, row_bytes_max: int
) -> Iterator[pa.RecordBatch]:
    size = measure(batch)
    if size > bytes_max and batch.num_rows > 1:
        middle = batch.num_rows // 2
        for half in (batch.slice(0, middle), batch.slice(middle)):
            yield from _split(half, measure, bytes_max, row_bytes_max)
    elif size > row_bytes_max:
        raise QueryTooLargeError(
            f"one row of the result needs {size / 1e6:,.0f} MB of memory, and {row_bytes_max / 1e6:,.0f} MB are "
            "allowed; shorten its texts and lists, or run `edgewater query` on the server"
        )
    else:
        yield batch


def estimate_text_bytes(batch: pa.RecordBatch) -> int:
    """Return roughly the most memory that it takes to convert `batch` to text."""
    return sum(map(_estimate_column, batch.columns))


def _estimate_column(column: pa.Array) -> int:
    kind = column.type
    rows = len(column)

    if pa.types.is_dictionary(kind):
        longest = max((len(str(label)) for label in column.dictionary), default=0)
        return rows * (_OBJECT_BYTES + longest * _TEXT_BYTES_PER_BYTE)
    if isinstance(kind, pa.BaseExtensionType):
        return _estimate_column(column.storage)
    if not pa.types.is_nested(kind):
        return rows * _OBJECT_BYTES + int(column.nbytes) * _TEXT_BYTES_PER_BYTE

    if pa.types.is_struct(kind) or pa.types.is_union(kind):
        # The text of each value repeats the names of its fields.
        name_bytes = sum(len(field.name) for field in kind) * _TEXT_BYTES_PER_BYTE
        field_bytes = sum(_estimate_column(column.field(index)) for index in range(kind.num_fields))
        return rows * (_CONTAINER_BYTES + name_bytes) + field_bytes

    element_bytes = _estimate_column(_get_elements(column))
    if pa.types.is_map(kind) and pa.types.is_nested(kind.key_type):
        element_bytes *= 2  # A key's JSON is quoted again, which doubles its backslashes at each level.
    return rows * _CONTAINER_BYTES + element_bytes


def _get_elements(lists: pa.Array) -> pa.Array:
    """Return the elements of an array of lists or maps, without copying them."""
    if pa.types.is_fixed_size_list(lists.type):
        length = lists.type.list_size
        return lists.values.slice(lists.offset * length, len(lists) * length)
    if not len(lists):
        return lists.values[:0]
    return lists.values[lists.offsets[0].as_py() : lists.offsets[-1].as_py()]

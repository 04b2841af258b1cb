"""Read the columns of a Parquet file as strings, in chunks."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from edgewater.errors import StopError
from edgewater.file_formats.plan import CHUNK_ROWS

from .optional_libraries import import_arrow_for_parquet


def parquet_chunks(path: Path, after_row: int = 0, size: int = CHUNK_ROWS) -> Iterator[tuple[int, list[list[str]]]]:
    """Yield (zero-based number of the first row, string columns). The first chunk is the header, with the number -1.

    The first `after_row` rows are skipped. Structs are flattened into one column per field, and nulls become "".
    """
    pa = import_arrow_for_parquet(path)
    try:
        with pa.parquet.ParquetFile(path) as file:
            yield -1, [[name] for name in _flat_names(file.schema_arrow, pa)]
            batch_start = 0
            for batch in file.iter_batches(batch_size=size):
                if batch_start + batch.num_rows > after_row:
                    remaining = batch.slice(max(0, after_row - batch_start))
                    table = pa.Table.from_batches([remaining])
                    while any(pa.types.is_struct(field.type) for field in table.schema):
                        table = table.flatten()
                    yield max(batch_start, after_row), [_column_to_strings(column, pa) for column in table.columns]
                batch_start += batch.num_rows
    except (pa.ArrowException, OSError) as error:
        raise StopError(f"file {path} is damaged: {error}; get a new copy") from None


def parquet_types(path: Path) -> dict[str, str]:
    """Return Arrow's name for the type of each column, in a file that `parquet_chunks` can read."""
    pa = import_arrow_for_parquet(path)
    return {field.name: str(field.type) for field in pa.parquet.read_schema(path)}


def _flat_names(schema: Any, pa: Any) -> list[str]:
    table = schema.empty_table()
    while any(pa.types.is_struct(field.type) for field in table.schema):
        table = table.flatten()
    return list(table.column_names)


def _column_to_strings(column: Any, pa: Any) -> list[str]:
    kind = column.type
    if pa.types.is_dictionary(kind):
        column = column.cast(kind.value_type)
        kind = column.type
    if pa.types.is_timestamp(kind) and kind.tz:
        # Arrow stores timestamps in UTC, whatever their zone is.
        column = column.cast(pa.timestamp(kind.unit)).cast(pa.string())
        return [text and text + "Z" for text in column.fill_null("").to_pylist()]
    try:
        texts = column.cast(pa.string())
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
        return ["" if value is None else str(value) for value in column.to_pylist()]
    strings: list[str] = texts.fill_null("").to_pylist()
    return strings

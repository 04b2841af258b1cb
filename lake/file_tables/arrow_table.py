"""Read a text file, a sheet or a Parquet file as an Arrow table.

Limits: the table is held in memory. The file, and its text after decompression, can have at most FILE_BYTES_MAX.
"""

from collections.abc import Collection
from itertools import batched
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from edgewater.errors import RejectError, StopError, quote_value
from edgewater.file_formats import FileOptions
from edgewater.file_formats.planning.own_exports import read_workbook_zone
from edgewater.file_formats.reading.compression import detect_file_type
from edgewater.limits import MIB
from edgewater.text.plurals import count_of
from lake.file_tables.column_types import convert_columns
from lake.file_tables.rows import FileTable, open_table

FILE_BYTES_MAX = 512 * MIB
_CHUNK_CELLS = 100_000


def read_arrow_table(
    path: Path, options: FileOptions, text_columns: Collection[str], default_zone: str
) -> tuple[pa.Table, list[str]]:
    """Return the table, and notes on what was assumed. Except in Parquet, the columns in `text_columns` stay text.

    `default_zone` applies to times for which neither the file nor `options` names a zone.
    Raise StopError if the file cannot be read, and RejectError if it is too large, ambiguous or not a table.
    """
    try:
        if path.stat().st_size > FILE_BYTES_MAX:
            raise RejectError(f"{path} is larger than {FILE_BYTES_MAX // MIB:,} MiB; load it in Python, in parts")
        if path.suffix.lower() == ".parquet" or detect_file_type(path).kind == "parquet":
            return pq.read_table(path), []
    except OSError as error:
        raise StopError(f"cannot read {path}: {error.strerror or error}; check the path") from None
    except pa.ArrowException as error:
        raise RejectError(f"{quote_value(str(path))} is not a table: {error}") from None
    table = open_table(path, options, FILE_BYTES_MAX)
    strings: dict[str, pa.Array] = {}
    for number, (name, cells) in enumerate(zip(table.header, _read_columns(path, table), strict=True), start=1):
        if name in strings:
            raise RejectError(f"{path}:{table.header_line}: the column {quote_value(name)} is there twice; rename one")
        if name or pc.max(pc.binary_length(cells)).as_py():
            strings[name or f"column {number}"] = cells

    zone = read_workbook_zone(path) or default_zone
    return convert_columns(strings, table.delimiter, options, text_columns, table.notes, default_zone=zone), table.notes


def _read_columns(path: Path, table: FileTable) -> list[pa.Array]:
    width = len(table.header)
    chunks: list[list[pa.Array]] = [[] for _ in range(width)]
    for rows in batched(table.rows, _CHUNK_CELLS // width + 1, strict=False):
        for line, cells in rows:
            if len(cells) < width or any(map(str.strip, cells[width:])):
                raise RejectError(
                    f"{quote_value(str(path))} is not a table: line {line} has {count_of(len(cells), 'cell')}, and the "
                    f"header has {width}; put a value that has {table.delimiter!r} in quotes, or give --delimiter"
                )
        for chunk, column in zip(chunks, zip(*(cells for _, cells in rows), strict=False), strict=False):
            chunk.append(pa.array(column, pa.string()))
    return [pa.chunked_array(chunk, pa.string()).combine_chunks() for chunk in chunks]

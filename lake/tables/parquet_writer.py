"""Write Arrow tables as Parquet files, and compute the per-file statistics by which readers skip files.

The encodings were chosen by measurement: zstd level 1, delta encoding for timestamps and integers, and dictionaries for
strings and for floats that repeat. A dictionary shrinks rounded readings from 2.8 to 1.5 bytes, but doubles the time
for floats that do not repeat. In files that are written in parts, which are kept for long, such dictionary columns get
zstd level 5. That saves up to an eighth of their bytes, whereas other columns would gain next to nothing.

Guarantees: none until `Storage.sync_files()`, which must be called before the file is committed. An unsynced file may
be lost or truncated by a power loss. A file that is never committed is an orphan.

Limits: statistics omit arrays, bytes, strings longer than `STATISTIC_CHARACTERS_MAX`, and float columns that contain
NaN or infinity (see `data_skipping.py` for the consequences). A file with a time outside the years 1 to 9999 has no
bounds for any column.

Parquet's own statistics omit NaN, yet readers assume that they cover all values. So floats get them only if the
file is known to have no NaN before it is written.
"""

import json
import math
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, BinaryIO

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.limits import MIB
from edgewater.protocol.time_units import us_to_datetime
from lake.stores import paths
from lake.stores.storage import Storage, to_retry_error
from lake.tables.file_checksums import open_parquet_writer
from lake.tables.large_values import is_bytes_type, is_large_type, is_list_type, split_by_value_bytes
from lake.tables.schema import MERGE_RULE_KEY
from lake.transaction_log.records import File

if TYPE_CHECKING:
    import pyarrow.parquet as pq

ROW_GROUP_ROWS = 262_144
ROW_GROUP_VALUE_BYTES = 8_000_000
"""The limit on the arrays and bytes in one row group, because a reader loads the whole group for one picture."""
PARTIAL_GROUP_ROWS = 65_536
"""The row group size for partial rows, which are mostly queried for one device. Such a query then needs 60 % of the CPU
time, and files are 4 % larger. For other tables, smaller groups would slow down full scans.
"""
STATISTIC_CHARACTERS_MAX = 256
EXACT_DICTIONARIES = "edgewater.exact_dictionaries"
"""A key in a file's footer. Its value is a JSON list of the text columns whose dictionaries Parquet built from the
rows. An Arrow dictionary is written as it is instead: with its unused entries, and without those of later chunks."""

_SAMPLE_ROWS = 8192
_DICTIONARY_VALUE_BYTES_MAX = 4096
_FAST_LEVEL = 1
_COMPACT_LEVEL = 5
_BUFFERED_BYTES = 4 * MIB
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DAY_US = 86_400_000_000
_YEAR_1_US = -62_135_596_800_000_000
_YEAR_9999_US = 253_402_300_799_999_999


def _value_type(type: pa.DataType) -> pa.DataType:
    return type.value_type if pa.types.is_dictionary(type) else type


def _is_time(kind: pa.DataType) -> bool:
    return bool(pa.types.is_timestamp(kind) or pa.types.is_date(kind))


def _suits_delta_encoding(kind: pa.DataType) -> bool:
    return bool(pa.types.is_integer(kind)) or _is_time(kind)


def _suits_dictionary(column: pa.ChunkedArray) -> bool:
    """Return True if dictionary encoding pays: nearly always for strings, and for floats if a sample repeats."""
    if pa.types.is_boolean(column.type) or is_list_type(column.type):
        return False
    if is_bytes_type(column.type):
        return bool(column.nbytes <= _DICTIONARY_VALUE_BYTES_MAX * len(column))
    if not pa.types.is_floating(column.type):
        return True
    sample = column.slice(0, _SAMPLE_ROWS)
    return bool(pc.count_distinct(sample).as_py() * 2 <= len(sample))


def write_file(storage: Storage, rows: pa.Table, table: str, staging: str, index: int) -> File:
    """Write `rows`, which must conform to the table's schema, as file number `index` of `staging`.

    The file is not synced. Raise RetryError if the storage fails.
    """
    if rows.nbytes > _BUFFERED_BYTES:
        return write_parts(storage, rows.schema, [rows], table, staging, index, is_whole=True)
    path = paths.data_path(table, staging, index)
    # Buffer the file, because Parquet makes many small writes.
    buffer = pa.BufferOutputStream()
    statistics = _write_parquet(buffer, path, rows.schema, [rows], is_whole=True)
    content = buffer.getvalue()
    try:
        with storage.open_output(path) as output:
            output.write(content)
    except OSError as error:
        raise to_retry_error(error, f"writing {path}") from error
    return File(path.rpartition("/")[2], content.size, statistics)


def write_parts(
    storage: Storage,
    schema: pa.Schema,
    parts: Iterable[pa.Table],
    table: str,
    staging: str,
    index: int,
    *,
    is_whole: bool = False,
) -> File:
    """Write a file like `write_file()`, holding only one of `parts` in memory at a time.

    Each part but the last should have at least `ROW_GROUP_ROWS` rows. `is_whole` says that there is only one part.
    Raise RetryError if the storage fails.
    """
    path = paths.data_path(table, staging, index)
    try:
        with storage.open_output(path) as output:
            statistics = _write_parquet(output, path, schema, parts, is_whole=is_whole)
            size = output.tell()
    except OSError as error:
        raise to_retry_error(error, f"writing {path}") from error
    return File(path.rpartition("/")[2], size, statistics)


def _write_parquet(
    output: BinaryIO | pa.BufferOutputStream, path: str, schema: pa.Schema, parts: Iterable[pa.Table], *, is_whole: bool
) -> dict[str, Any]:
    """Write the Parquet file to `output`, and return its Delta statistics."""
    collected: list[Any] = []
    parts = iter(parts)
    part = next(parts, schema.empty_table())
    is_mergeable = any(MERGE_RULE_KEY in (field.metadata or {}) for field in schema)
    group_rows = min(PARTIAL_GROUP_ROWS, ROW_GROUP_ROWS) if is_mergeable else ROW_GROUP_ROWS
    collector = StatisticsCollector(schema)
    collector.add(part)
    with open_parquet_writer(
        output,
        path,
        schema,
        compression="zstd",
        store_schema=False,
        metadata_collector=collected,
        write_statistics=collector.bounded(is_whole=is_whole),
        **_choose_encodings(part, is_whole=is_whole),
    ) as writer:
        _write_part(writer, part, group_rows)
        del part  # Free each part before the next one is built.
        for part in parts:
            collector.add(part)
            _write_part(writer, part, group_rows)
            del part
        exact = [field.name for field in schema if pa.types.is_string(field.type)]
        writer.add_key_value_metadata({EXACT_DICTIONARIES: json.dumps(exact)})
    return collector.statistics(collected[0])


def _write_part(writer: pq.ParquetWriter, part: pa.Table, group_rows: int) -> None:
    for rows in split_by_value_bytes(part, ROW_GROUP_VALUE_BYTES):
        # Make the groups equal, so that a few surplus rows do not form a tiny group.
        groups = max(1, round(rows.num_rows / group_rows))
        writer.write_table(rows, row_group_size=max(1, math.ceil(rows.num_rows / groups)))


def _choose_encodings(rows: pa.Table, *, is_whole: bool) -> dict[str, Any]:
    types = {field.name: _value_type(field.type) for field in rows.schema}
    delta = {name: "DELTA_BINARY_PACKED" for name, kind in types.items() if _suits_delta_encoding(kind)}
    dictionaries = [name for name in types if name not in delta and _suits_dictionary(rows.column(name))]
    compact = {name for name in dictionaries if not is_whole and pa.types.is_floating(types[name])}
    levels: int | dict[str, int] = _FAST_LEVEL
    if compact:
        levels = {name: _COMPACT_LEVEL if name in compact else _FAST_LEVEL for name in types}
    return {"use_dictionary": dictionaries, "column_encoding": delta, "compression_level": levels}


class StatisticsCollector:
    """Collects the statistics that Parquet's row groups lack: row and null counts, and the bounds of floats."""

    def __init__(self, schema: pa.Schema) -> None:
        self._schema = schema
        self._rows = 0
        self._nulls = [0] * len(schema)
        self._floats: dict[int, _FloatBounds] = {
            index: _FloatBounds() for index, field in enumerate(schema) if pa.types.is_floating(_value_type(field.type))
        }

    def add(self, part: pa.Table) -> None:
        self._rows += part.num_rows
        for index, column in enumerate(part.columns):
            self._nulls[index] += column.null_count
            if index in self._floats:
                self._floats[index].add(column)

    def bounded(self, *, is_whole: bool) -> list[str]:
        """Return the columns that get Parquet statistics. `is_whole` says that all rows have been added already."""
        floats = self._floats
        return [
            field.name
            for index, field in enumerate(self._schema)
            if not is_large_type(field.type) and (index not in floats or (is_whole and floats[index].is_ordered))
        ]

    def statistics(self, metadata: Any) -> dict[str, Any]:
        """Return the file's statistics in the format of the Delta protocol."""
        lowest: dict[str, Any] = {}
        highest: dict[str, Any] = {}
        nulls = dict(zip(self._schema.names, self._nulls, strict=True))
        for index, field in enumerate(self._schema):
            if index in self._floats:
                low, high = self._floats[index].bounds()
            else:
                groups = (metadata.row_group(group) for group in range(metadata.num_row_groups))
                low, high = _combine_row_group_bounds(
                    [group.column(index).statistics for group in groups], _value_type(field.type)
                )
            if _is_time(_value_type(field.type)) and None in (low, high) and self._nulls[index] < self._rows:
                # If the other columns had bounds, this one file would disable skipping by time for the whole table.
                return {"numRecords": self._rows, "nullCount": nulls}
            if low is not None:
                lowest[field.name] = low
            if high is not None:
                highest[field.name] = high
        return {"numRecords": self._rows, "minValues": lowest, "maxValues": highest, "nullCount": nulls}


class _FloatBounds:
    """The minimum and maximum of a float column, as long as all values are finite, so that all readers order them
    alike.
    """

    def __init__(self) -> None:
        self.is_ordered = True
        self._low = math.inf
        self._high = -math.inf

    def add(self, column: pa.ChunkedArray) -> None:
        if not self.is_ordered:
            return
        if pa.types.is_dictionary(column.type):
            column = column.cast(column.type.value_type)
        self.is_ordered = bool(pc.all(pc.is_finite(column), min_count=0).as_py())
        extremes = pc.min_max(column).as_py()
        if extremes["min"] is not None:
            self._low = min(self._low, extremes["min"])
            self._high = max(self._high, extremes["max"])

    def bounds(self) -> tuple[float, float] | tuple[None, None]:
        """Return the minimum and maximum, or (None, None) if the column has no usable bounds."""
        return (self._low, self._high) if self.is_ordered and self._low <= self._high else (None, None)


def _combine_row_group_bounds(groups: list[Any], kind: pa.DataType) -> tuple[Any, Any]:
    """Return the minimum and maximum over the row groups' statistics, with None for an unknown bound."""
    ranged = [group for group in groups if group is not None and group.has_min_max]
    # A group without bounds has either only nulls, or a string over 4096 bytes. In the second case it may hold any
    # value.
    unbounded = any(group is None or (group.num_values and not group.has_min_max) for group in groups)
    if not ranged or unbounded:
        return None, None
    low, high = (
        min(_to_comparable(group.min_raw) for group in ranged),
        max(_to_comparable(group.max_raw) for group in ranged),
    )
    return _encode_bound(low, kind), _encode_bound(high, kind)


def _to_comparable(value: Any) -> Any:
    return value.encode() if isinstance(value, str) else value


def _encode_bound(value: Any, type: pa.DataType) -> Any:
    """Return a bound as a JSON value, or None if it should be omitted."""
    if pa.types.is_timestamp(type):
        if not _YEAR_1_US <= value <= _YEAR_9999_US:
            return None
        return us_to_datetime(value).strftime("%Y-%m-%dT%H:%M:%S.%fZ").rjust(27, "0")
    if pa.types.is_date(type):
        is_in_range = _YEAR_1_US <= value * _DAY_US <= _YEAR_9999_US
        return (_EPOCH + timedelta(days=value)).date().isoformat() if is_in_range else None
    if pa.types.is_string(type):
        text = value.decode()
        return text if len(text) <= STATISTIC_CHARACTERS_MAX else None
    if pa.types.is_integer(type):
        return int(value)
    return None

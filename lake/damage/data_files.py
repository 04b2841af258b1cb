"""Read one Parquet file completely, and compare it with its checksums and with its entry in the Delta log.

Limits: in a file of an earlier release, only damage that breaks its structure or exceeds its bounds is noticed.
"""

import os
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa

from edgewater.errors import RejectError
from lake.compaction.batch_reading import read_stored_batches
from lake.compaction.file_merging import fetch_file
from lake.stores.spill import spill_folder
from lake.stores.storage import Storage
from lake.tables.file_checksums import DamagedFileError, build_missing_error, verify_local_file
from lake.tables.parquet_writer import StatisticsCollector
from lake.transaction_log.records import File

WRONG_ENTRY = "has a wrong entry in its table's Delta log"
"""The problem of a file that is intact itself. Delta logs have no checksums."""

DeltaEntry = Mapping[str, Any]
"""A row of `read_file_list()`."""

_BATCHES_BETWEEN_RESTS = 100


@dataclass(frozen=True, slots=True)
class MeasuredFile:
    """A file with the size and statistics that its content has."""

    file: File
    has_checksum: bool


def measure_file(storage: Storage, path: str, rest: Callable[[], None] = lambda: None) -> MeasuredFile:
    """Verify the file's checksums and read every value. `rest` is called in between, to throttle the work.

    Raises:
        DamagedFileError: The file is damaged or missing.
        RetryError: The storage failed.
    """
    size = storage.size(path)
    if size is None:
        raise build_missing_error(storage, path)

    with ExitStack() as stack:
        local_path = storage.location(path)
        if storage.filesystem() is not None:
            local_path = fetch_file(storage, path, size, stack.enter_context(spill_folder()))
        has_checksum = verify_local_file(storage, path, local_path)
        try:
            statistics = _compute_statistics(local_path, rest)
        except (RejectError, pa.ArrowException, UnicodeDecodeError, FileNotFoundError) as error:
            if not os.path.exists(local_path):
                raise build_missing_error(storage, path) from None
            raise DamagedFileError(path, "cannot be decoded") from error
    return MeasuredFile(File(Path(path).name, size, statistics), has_checksum)


def _compute_statistics(local_path: str, rest: Callable[[], None]) -> dict[str, Any]:
    import pyarrow.parquet as pq

    with pa.OSFile(local_path) as file:
        metadata = pq.read_metadata(file)
    schema = metadata.schema.to_arrow_schema()
    collector = StatisticsCollector(schema)
    for number, batch in enumerate(read_stored_batches(local_path, schema.names), 1):
        collector.add(batch)
        if number % _BATCHES_BETWEEN_RESTS == 0:
            rest()

    statistics = collector.statistics(metadata)
    if statistics["numRecords"] != metadata.num_rows:
        raise RejectError(f"{statistics['numRecords']:,} of {metadata.num_rows:,} rows were read")
    return statistics


def has_rows_from(local_path: str, time_column: str, start_us: int) -> bool:
    """Return True if the file's footer says that it has a row at `start_us` or later."""
    import pyarrow.parquet as pq

    try:
        with pa.OSFile(local_path) as file:
            metadata = pq.read_metadata(file)
    except OSError, pa.ArrowException, UnicodeDecodeError:
        return False  # A damaged file is no evidence against its entry, and may expire like any other.

    for group in map(metadata.row_group, range(metadata.num_row_groups)):
        for chunk in map(group.column, range(group.num_columns)):
            statistics = chunk.statistics if chunk.path_in_schema == time_column else None
            if statistics is not None and statistics.has_min_max and statistics.max_raw >= start_us:
                return True
    return False


def compare_with_entry(measured: MeasuredFile, entry: DeltaEntry | None) -> str | None:
    """Return the problem if the file contradicts its entry. Only a checksum shows that the entry is the wrong one."""
    if entry is None or _matches_entry(measured.file, entry):
        return None
    return WRONG_ENTRY if measured.has_checksum else "differs from its entry in its table's Delta log"


def _matches_entry(file: File, entry: DeltaEntry) -> bool:
    if (file.size, file.stats["numRecords"]) != (entry["size_bytes"], entry["num_records"]):
        return False

    for column, null_count in file.stats["nullCount"].items():
        if entry.get(f"null_count.{column}") not in (None, null_count):
            return False
        lowest = file.stats.get("minValues", {}).get(column)
        highest = file.stats.get("maxValues", {}).get(column)
        if _is_below(lowest, entry.get(f"min.{column}")) or _is_below(entry.get(f"max.{column}"), highest):
            return False
    return True


def _is_below(left: Any, right: Any) -> bool:
    """Compare two bounds, of which either may be unknown."""
    if left is None or right is None:
        return False
    return bool(_encode_time(left) < _encode_time(right))


def _encode_time(bound: Any) -> Any:
    """Return a time as the text that statistics have for it, and any other bound unchanged."""
    if isinstance(bound, datetime):
        utc = bound.astimezone(UTC).replace(tzinfo=None) if bound.tzinfo else bound
        return utc.isoformat(timespec="microseconds") + "Z"
    return bound.isoformat() if isinstance(bound, date) else bound

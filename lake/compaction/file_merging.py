"""Merge several data files into one sorted file.

Rows are sorted by `device` and the time column, where the table has them, and partial rows by their other keys too (see
`sorted_runs.py`). Partial rows with equal keys are then merged (see `partial_folding.py`). A single file keeps its
order, because a merged file is sorted already.

The new file is named after `staging`, the staging id of the transaction that will commit it.

Guarantees: when `write_merged_file()` returns, the file is durable but not committed. The number of rows read is
checked against the Delta log's statistics, and a mismatch fails the merge.

Limits: memory does not depend on the number or size of the files. It holds what `sorted_runs.py` needs, and one row
group or `PART_BYTES` of the new file. Files in an object store are first copied to a temporary folder.
"""

import shutil
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RetryError
from edgewater.limits import MIB
from edgewater.protocol.streams import UNSET_CLOCK
from lake.compaction.batch_reading import BATCH_BYTES, count_bytes, read_batches
from lake.compaction.compaction_plan import FileStats
from lake.compaction.partial_folding import fold_repeated_keys
from lake.compaction.retention_policy import RECEIVED_AT, find_time_column, has_unset_clock_column
from lake.compaction.sorted_runs import RunMerger
from lake.query.memory_budget import is_machine_small
from lake.stores import paths
from lake.stores.spill import spill_folder
from lake.stores.storage import Storage
from lake.tables.aggregate import is_mergeable
from lake.tables.file_checksums import build_missing_error, verify_local_file
from lake.tables.large_values import has_large_values
from lake.tables.parquet_writer import PARTIAL_GROUP_ROWS, ROW_GROUP_ROWS, ROW_GROUP_VALUE_BYTES, write_parts
from lake.tables.schema import arrow_schema
from lake.transaction_log.records import Column, File

PART_BYTES = 32 * MIB
"""Limits the size of row groups with long strings: 262,144 names of 2,500 characters would take 655 MB."""

_LARGE_VALUES_PART_BYTES = ROW_GROUP_VALUE_BYTES - BATCH_BYTES
"""With the batch that completes it, a part with arrays or bytes is about one row group. More would only take memory."""
_LARGE_MACHINE_SCALE = 4
"""Larger pieces need fewer calls and temporary files, which saves about a third of the CPU time."""
_BATCH_ROWS = 4096
_DOWNLOAD_BYTES = 8 * MIB
_DEVICE = "device"


@dataclass(frozen=True, slots=True)
class MergeInput:
    """Files of one table, with its columns. Older files may lack some of them."""

    table: str
    columns: tuple[Column, ...]
    files: tuple[FileStats, ...]

    @property
    def rows(self) -> int:
        """The total number of rows in the files."""
        return sum(file.rows for file in self.files)


def get_sort_columns(columns: Sequence[Column]) -> list[str]:
    """Return the names of the columns by which a merged file is sorted."""
    mergeable = is_mergeable(columns)
    keys = [column.name for column in columns if column.fold == "key" or not mergeable]
    leading = [
        name for name in dict.fromkeys((_DEVICE, find_time_column(columns))) if name is not None and name in keys
    ]
    return leading + [name for name in keys if mergeable and name not in leading]


def count_expired_rows(storage: Storage, source: MergeInput, cutoff_us: int) -> int:
    """Return the number of rows in `source` whose retention time is before `cutoff_us`."""
    needed = (find_time_column(source.columns), UNSET_CLOCK, RECEIVED_AT)
    schema = arrow_schema(column for column in source.columns if column.name in needed)
    with _temporary_folder(source) as folder:
        return sum(
            _find_expired_rows(batch, source.columns, cutoff_us).true_count
            for file in source.files
            for batch in read_batches(_fetch_verified_file(storage, source, file, folder), schema)
        )


def write_merged_file(
    storage: Storage,
    source: MergeInput,
    staging: str,
    memory_bytes: int,
    throttle: Callable[[], None],
    *,
    cutoff_us: int | None = None,
    expired: int = 0,
) -> File:
    """Write the rows of `source` as the only file of `staging`.

    With `cutoff_us`, older rows are dropped; `expired` is their number. `memory_bytes` limits DuckDB, which merges
    some partial rows. `throttle` is called between parts of the work, and may raise an exception to cancel it.

    Raises:
        RejectError: A file is damaged, or partial rows cannot be merged.
        RetryError: The storage or the temporary folder failed, or the row count is wrong.
    """
    with _temporary_folder(source) as folder, closing(_read_sorted(storage, source, folder, throttle)) as all_batches:
        batches: Iterable[pa.RecordBatch] = all_batches
        if cutoff_us is not None:
            batches = (b.filter(pc.invert(_find_expired_rows(b, source.columns, cutoff_us))) for b in all_batches)
        batches = _check_row_count(batches, source, source.rows - expired)
        if len(source.files) > 1 and is_mergeable(source.columns):
            batches = _fold_partial_rows(batches, source, memory_bytes)
        parts = _split_into_row_groups(batches, source, throttle)
        file = write_parts(storage, arrow_schema(source.columns), parts, source.table, staging, 0)
    storage.sync_files([paths.data_path(source.table, staging, 0)])
    return file


def _choose_scale(source: MergeInput) -> int:
    """Return the factor for the sizes of the merge's pieces. With arrays or bytes, larger ones would gain little."""
    if is_machine_small() or has_large_values(arrow_schema(source.columns)):
        return 1
    return _LARGE_MACHINE_SCALE


@contextmanager
def _temporary_folder(source: MergeInput) -> Iterator[Path]:
    """Provide a folder for temporary files. Afterwards delete it, and return freed memory to the operating system."""
    try:
        with _translate_errors(source), spill_folder() as folder:
            yield folder
    finally:
        pa.default_memory_pool().release_unused()


@contextmanager
def _translate_errors(source: MergeInput) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise RetryError(
            f"table {source.table}: writing temporary files failed: {error.strerror or error}; "
            "free some space in /tmp and /var/tmp, or in the folder that TMPDIR names"
        ) from error


def _fetch_verified_file(storage: Storage, source: MergeInput, file: FileStats, folder: Path) -> str:
    """Return a local path of `file`. Without the check, a rewrite would give damaged rows a valid checksum."""
    path = paths.table_file(source.table, file.path)
    local_path = fetch_file(storage, path, file.size, folder)
    verify_local_file(storage, path, local_path)
    return local_path


def fetch_file(storage: Storage, path: str, size: int, folder: Path) -> str:
    """Return a local path of the lake's file `path`. One download is much faster than a request for each page."""
    location = storage.location(path)
    filesystem = storage.filesystem()
    if filesystem is None:
        return location
    copy = folder / Path(path).name
    try:
        # A small file takes one request this way, and two through the file system.
        if size <= _DOWNLOAD_BYTES and (content := storage.read(path)) is not None:
            copy.write_bytes(content)
            return str(copy)
        with filesystem.open_input_file(location.partition("://")[2]) as stored, copy.open("wb") as output:
            shutil.copyfileobj(stored, output, _DOWNLOAD_BYTES)
    except FileNotFoundError:
        raise build_missing_error(storage, path) from None
    except OSError as error:
        raise RetryError(f"copying {location} to a temporary file failed: {error}") from error
    return str(copy)


def _read_sorted(
    storage: Storage, source: MergeInput, folder: Path, throttle: Callable[[], None]
) -> Generator[pa.RecordBatch]:
    schema = arrow_schema(source.columns)
    keys = get_sort_columns(source.columns)
    files = ((_fetch_verified_file(storage, source, file, folder), file.rows) for file in source.files)
    # Without this, `write_parts()` would blame the lake's disk.
    with _translate_errors(source):
        if keys and len(source.files) > 1:
            yield from RunMerger(schema, keys, folder, throttle, _choose_scale(source)).merge_files(files)
        else:
            for path, _ in files:
                yield from read_batches(path, schema)


def _find_expired_rows(rows: pa.RecordBatch, columns: Sequence[Column], cutoff_us: int) -> pa.BooleanArray:
    """Return for each row whether the time that determines its age is before `cutoff_us`."""
    time = rows.column(find_time_column(columns))
    if has_unset_clock_column(columns):
        time = pc.if_else(pc.is_null(rows.column(UNSET_CLOCK)), time, rows.column(RECEIVED_AT))
    return pc.less(time.cast(pa.int64()), cutoff_us).fill_null(False)


def _check_row_count(batches: Iterable[pa.RecordBatch], source: MergeInput, expected: int) -> Iterator[pa.RecordBatch]:
    rows = 0
    for batch in batches:
        rows += batch.num_rows
        yield batch
    if rows != expected or not rows:
        raise RetryError(
            f"table {source.table}: {rows} rows were read of {len(source.files)} files, {expected} are there"
        )


def _fold_partial_rows(
    batches: Iterable[pa.RecordBatch], source: MergeInput, memory_bytes: int
) -> Iterator[pa.RecordBatch]:
    for rows in _join_batches(batches, PARTIAL_GROUP_ROWS, PART_BYTES // 2):
        yield from fold_repeated_keys(rows, source.table, source.columns, memory_bytes).to_batches(_BATCH_ROWS)
        del rows


def _split_into_row_groups(
    batches: Iterable[pa.RecordBatch], source: MergeInput, throttle: Callable[[], None]
) -> Iterator[pa.Table]:
    rows = PARTIAL_GROUP_ROWS if is_mergeable(source.columns) else ROW_GROUP_ROWS
    size = _LARGE_VALUES_PART_BYTES if has_large_values(arrow_schema(source.columns)) else PART_BYTES
    for part in _join_batches(batches, rows, size):
        throttle()
        yield part
        del part
        if _choose_scale(source) == 1:
            # Between parts, the allocators hold about as much freed memory as the merge uses.
            pa.default_memory_pool().release_unused()


def _join_batches(batches: Iterable[pa.RecordBatch], rows: int, size: int) -> Iterator[pa.Table]:
    """Yield tables that reach `rows` rows or `size` bytes, except for the last."""
    buffered: list[pa.RecordBatch] = []
    buffered_rows = buffered_bytes = 0
    for batch in batches:
        buffered.append(batch)
        buffered_rows += batch.num_rows
        buffered_bytes += count_bytes(batch)
        if buffered_rows >= rows or buffered_bytes >= size:
            yield pa.Table.from_batches(buffered)
            buffered = []
            buffered_rows = 0
            buffered_bytes = 0
    if buffered_rows:
        yield pa.Table.from_batches(buffered)

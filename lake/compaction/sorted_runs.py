"""An external merge sort of Parquet files, which makes use of the order that they have already.

A run is a sequence of sorted rows. A large file that is sorted, as an earlier merge leaves it, is a run as it is. The
rows of all other files are sorted `SORT_BYTES` at a time, and written to temporary files unless they are the last.

The runs are then merged in rounds. A round reads `ROUND_BYTES` from the runs whose last key is lowest, and emits all
rows up to the lowest last key, since no unread row can precede them.

Limits: the open runs hold about `READERS_BYTES`. If there are more runs, the smallest are first merged into temporary
ones. Temporary files are compressed, so they take about as much space as the input.
"""

import heapq
import itertools
import os
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pyarrow as pa

from edgewater.limits import MIB
from lake.compaction.batch_reading import (
    BATCH_BYTES,
    count_bytes,
    estimate_reader_bytes,
    read_batches,
    read_stored_batches,
)
from lake.compaction.compaction_plan import LARGE_FILE_ROWS
from lake.compaction.row_order import RowKey, get_row_key, is_sorted, sort_rows

SORT_BYTES = 16 * MIB
ROUND_BYTES = 4 * MIB
READERS_BYTES = 44 * MIB

_OPEN_FILES_MIN = 8
"""A file that needs more than this share of `READERS_BYTES` is copied to temporary files with small row groups."""


@dataclass(frozen=True, slots=True)
class _Run:
    """Sorted rows that can be read once, and the memory that reading them takes."""

    batches: Iterator[pa.RecordBatch]
    rows: int
    memory_bytes: int


class RunMerger:
    """Sorts the rows of files by one or more `keys`, with temporary files in `folder`. Steps end with `throttle()`.

    `scale` multiplies all limits on bytes.
    """

    def __init__(
        self, schema: pa.Schema, keys: Sequence[str], folder: Path, throttle: Callable[[], None], scale: int
    ) -> None:
        self._schema = schema
        self._keys = keys
        self._throttle = throttle
        self._scale = scale
        self._batch_bytes = BATCH_BYTES * scale
        self._sort_bytes = SORT_BYTES * scale
        self._round_bytes = ROUND_BYTES * scale
        self._readers_bytes = READERS_BYTES * scale
        self._open_files = ExitStack()
        self._temporary_paths = (str(folder / f"run-{number}.parquet") for number in itertools.count())

    def merge_files(self, files: Iterable[tuple[str, int]]) -> Iterator[pa.RecordBatch]:
        """Yield the rows of the files, given by path and number of rows, in sorted order.

        Raise OSError if a temporary file cannot be written, and otherwise like `read_batches()`.
        """
        with self._open_files:
            for part in self._merge_runs(self._reduce_runs(self._make_runs(files))):
                yield from part.to_batches(_count_rows_in(part, self._batch_bytes))
                del part

    def _read_file(self, path: str) -> Iterator[pa.RecordBatch]:
        return self._open_files.enter_context(closing(read_batches(path, self._schema, self._scale)))

    def _make_runs(self, files: Iterable[tuple[str, int]]) -> list[_Run]:
        runs = []
        unsorted = []
        for path, rows in files:
            run = self._open_as_run(path, rows)
            if run is None:
                unsorted.append(path)
            else:
                runs.append(run)
        return [*runs, *self._sort_into_runs(batch for path in unsorted for batch in self._read_file(path))]

    def _open_as_run(self, path: str, rows: int) -> _Run | None:
        """Return the file as a run, or None if it is small, unsorted, or needs too much memory to stay open."""
        if rows < LARGE_FILE_ROWS:
            return None
        memory_bytes = estimate_reader_bytes(path, self._scale)
        if memory_bytes * _OPEN_FILES_MIN > self._readers_bytes or not self._is_file_sorted(path):
            return None
        return _Run(self._read_file(path), rows, memory_bytes)

    def _is_file_sorted(self, path: str) -> bool:
        last_key: RowKey = ()
        for batch in read_stored_batches(path, self._keys, self._scale):
            # A column that the file lacks is null in all its rows, so it does not affect their order.
            keys = [key for key in self._keys if key in batch.schema.names]
            columns = [batch.column(key) for key in keys]
            if get_row_key(columns, 0) < last_key or not is_sorted(pa.Table.from_batches([batch]), keys):
                return False
            last_key = get_row_key(columns, batch.num_rows - 1)
        self._throttle()
        return True

    def _sort_into_runs(self, batches: Iterable[pa.RecordBatch]) -> Iterator[_Run]:
        held: list[pa.RecordBatch] = []
        size = 0
        for batch in batches:
            if size >= self._sort_bytes:
                yield self._write_run([self._sort_and_clear(held)])
                size = 0
                self._throttle()
            held.append(batch)
            size += count_bytes(batch)
        if held:
            rows = self._sort_and_clear(held)
            yield _Run(iter(rows.to_batches(_count_rows_in(rows, self._batch_bytes))), rows.num_rows, size)

    def _sort_and_clear(self, batches: list[pa.RecordBatch]) -> pa.Table:
        rows = sort_rows(pa.Table.from_batches(batches), self._keys)
        batches.clear()
        return rows

    def _reduce_runs(self, runs: list[_Run]) -> list[_Run]:
        """Merge as few and as small runs as possible, until all can be open at once."""
        while len(runs) > 2 and (excess := sum(run.memory_bytes for run in runs) - self._readers_bytes) > 0:
            runs.sort(key=lambda run: run.rows)
            totals = list(itertools.accumulate(run.memory_bytes for run in runs))
            # The result takes the place of one of them.
            needed = bisect_right(totals, excess + totals[0]) + 1
            count = max(2, min(needed, bisect_right(totals, self._readers_bytes)))
            runs = [self._write_run(self._merge_runs(runs[:count])), *runs[count:]]
        return runs

    def _write_run(self, parts: Iterable[pa.Table]) -> _Run:
        """Write each of `parts` to its own file, so that no footer grows with the run."""
        import pyarrow.parquet as pq  # Readers do not need this import.

        texts = [field.name for field in self._schema if field.type in (pa.string(), pa.binary())]
        integers = [f.name for f in self._schema if pa.types.is_integer(f.type) or pa.types.is_temporal(f.type)]
        paths = []
        rows = 0
        for part in parts:
            paths.append(next(self._temporary_paths))
            rows += part.num_rows
            with pa.OSFile(paths[-1], "wb") as file:
                pq.write_table(
                    part,
                    file,
                    row_group_size=_count_rows_in(part, self._round_bytes // 2),
                    use_dictionary=texts,
                    column_encoding=dict.fromkeys(integers, "DELTA_BINARY_PACKED"),
                    compression="zstd",
                    compression_level=1,
                    write_statistics=False,
                    store_schema=False,
                )
        memory_bytes = max((estimate_reader_bytes(path, self._scale) for path in paths), default=0)
        return _Run(self._read_and_delete(paths), rows, memory_bytes)

    def _read_and_delete(self, paths: list[str]) -> Iterator[pa.RecordBatch]:
        for path in paths:
            yield from self._read_file(path)
            os.unlink(path)

    def _merge_runs(self, runs: list[_Run]) -> Iterator[pa.Table]:
        """Yield the rows of each round, sorted."""
        cursors = [_Cursor(run.batches, self._keys) for run in runs]
        # The empty key precedes all others, so every run is read before any row is emitted.
        unfinished: list[tuple[RowKey, int]] = [((), index) for index in range(len(cursors))]
        while unfinished:
            size = 0
            while unfinished and (size < self._round_bytes or not unfinished[0][0]):
                index = heapq.heappop(unfinished)[1]
                batch = cursors[index].read_batch()
                if batch is not None:
                    size += count_bytes(batch)
                    heapq.heappush(unfinished, (cursors[index].last_key, index))
            rows = self._take_round(cursors, unfinished[0][0] if unfinished else None)
            if rows.num_rows:
                yield rows
            del rows
            self._throttle()

    def _take_round(self, cursors: list[_Cursor], limit: RowKey | None) -> pa.Table:
        pieces = [piece for cursor in cursors if (piece := cursor.take_until(limit))]
        # Files mostly cover different times. In the order of their times, the pieces then need little or no sorting.
        pieces.sort(key=lambda piece: get_row_key([piece[0].column(key) for key in self._keys[1:]], 0))
        # Copy the rows, because a slice would keep its whole batch in memory.
        rows = pa.Table.from_batches(itertools.chain(*pieces), self._schema).combine_chunks()
        pieces.clear()
        return sort_rows(rows, self._keys)


class _Cursor:
    """The rows of one run that have been read but not yet emitted."""

    def __init__(self, batches: Iterator[pa.RecordBatch], keys: Sequence[str]) -> None:
        self.last_key: RowKey = ()
        self._batches = batches
        self._keys = keys
        self._held: list[tuple[pa.RecordBatch, RowKey]] = []
        self._first_key: RowKey = ()
        """No row that is held has a smaller key."""

    def read_batch(self) -> pa.RecordBatch | None:
        """Hold and return the next batch, or return None at the end of the run."""
        batch = next(self._batches, None)
        if batch is not None:
            self.last_key = get_row_key([batch.column(key) for key in self._keys], batch.num_rows - 1)
            self._held.append((batch, self.last_key))
        return batch

    def take_until(self, limit: RowKey | None) -> list[pa.RecordBatch]:
        """Remove and return the rows whose key is at most `limit`. None means all rows."""
        taken = []
        while self._held and (limit is None or self._held[0][1] <= limit):
            taken.append(self._held.pop(0)[0])
        if self._held and limit is not None and self._first_key <= limit:
            batch, last_key = self._held[0]
            key_at = partial(get_row_key, [batch.column(key) for key in self._keys])
            count = bisect_right(range(batch.num_rows), limit, key=key_at) if key_at(0) <= limit else 0
            self._first_key = key_at(count)
            if count:
                taken.append(batch.slice(0, count))
                self._held[0] = batch.slice(count), last_key
        return taken


def _count_rows_in(rows: pa.Table, size: int) -> int:
    """Return how many of `rows` have `size` bytes on average."""
    return int(max(1, rows.num_rows * size // sum(map(count_bytes, rows.to_batches()))))

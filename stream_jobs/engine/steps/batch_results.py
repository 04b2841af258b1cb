"""Assign each result of a stored step to the input row that has its time and device.

The engine replaces results by key and `row_ts`. It would not find one that belongs to no row, and each replay would add
that result again.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from edgewater.protocol.streams import ROW_KEY_COLUMN
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN


@dataclass(frozen=True, slots=True)
class Batch:
    """The rows of a call. `times` has the values of their `time_column` as instants, even if those are dates."""

    rows: pa.Table
    times: pa.Array
    time_column: str

    def slice(self, start: int, count: int) -> Batch:
        return Batch(self.rows.slice(start, count), self.times.slice(start, count), self.time_column)

    def copy_row(self, index: int) -> Batch:
        """Return one row. Unlike a slice, it does not keep the others in memory."""
        row = self.slice(index, 1)
        return Batch(row.rows.take([0]), row.times.take([0]), self.time_column)


def label_results(results: pa.Table, batch: Batch, key: Sequence[str]) -> pa.Table:
    """Return `results` with `ts` and `row_ts`. Raise RejectError unless each has the time and key of a row."""
    input_key = [name for name in key if name in batch.rows.column_names]
    labels = _read_labels(results, batch.rows, [batch.time_column, *input_key])
    is_one_for_one = all(values.equals(batch.rows[name]) for name, values in labels.items())
    times = batch.times if is_one_for_one else batch.times.take(_find_rows(labels, batch.rows))

    # The rows of another step's table have these columns already.
    results = results.drop_columns([name for name in (ROW_TS_COLUMN, ROW_KEY_COLUMN) if name in results.column_names])
    if "ts" not in results.column_names:
        results = results.add_column(0, "ts", times)
    results = results.append_column(ROW_TS_COLUMN, times)

    if not input_key and any(name in results.column_names for name in key):
        only_key = msgspec.json.encode([None] * len(key)).decode()
        results = results.append_column(ROW_KEY_COLUMN, pa.repeat(only_key, results.num_rows))
    return results


def _read_labels(results: pa.Table, rows: pa.Table, names: Sequence[str]) -> dict[str, pa.ChunkedArray]:
    """Return the columns `names` of the results, in the types that they have in `rows`."""
    labels = {}
    for name in names:
        if name not in results.column_names:
            raise RejectError(f"its results have no column {name}; {_format_advice(names)}")
        try:
            labels[name] = results[name].cast(rows[name].type)
        except pa.ArrowException:
            raise RejectError(f"its results have {name} as {results[name].type}; {_format_advice(names)}") from None
    return labels


def _find_rows(labels: Mapping[str, pa.ChunkedArray], rows: pa.Table) -> pa.ChunkedArray:
    """Return for each result the index of the first row that has its labels. Unlike a join, this matches nulls."""
    row_indexes = result_indexes = pa.scalar(0)
    for name, values in labels.items():
        # One number stands for this label together with the earlier ones.
        row_codes = pc.add(pc.multiply(row_indexes, rows.num_rows), pc.index_in(rows[name], rows[name]))
        result_codes = pc.add(pc.multiply(result_indexes, rows.num_rows), pc.index_in(values, rows[name]))
        row_indexes = pc.index_in(row_codes, row_codes)
        result_indexes = pc.index_in(result_codes, row_codes)

    if result_indexes.null_count:
        stray = pc.index(result_indexes.is_null(), True).as_py()
        described = " and ".join(f"{name} {values[stray]}" for name, values in labels.items())
        raise RejectError(f"a result has {described}, but none of its rows has; {_format_advice([*labels])}")
    return result_indexes


def _format_advice(names: Sequence[str]) -> str:
    return f"with stored=True, each result must keep the {' and '.join(names)} of its row"

"""Build a table from the records that a stateful step has returned for a batch, column by column."""

from collections.abc import Iterator, Sequence
from itertools import chain

import msgspec
import pyarrow as pa

from edgewater.protocol.streams import ROW_KEY_COLUMN
from edgewater.protocol.time_units import us_to_datetime
from lake.tables.row_conversion import Record, build_column
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN, Row

from .failures import CONVERSION_ERRORS, describe_rejected_result
from .protocol import Failure, encode_rows

_TIMESTAMP = pa.timestamp("us", tz="UTC")


class Output(msgspec.Struct, gc=False):
    """A record that a call has returned, with the row, the time and the key's name of that call.

    One is made for each result, and a NamedTuple would take much longer to make.
    """

    record: Record
    row: Row
    time_us: int
    key_name: str
    table: str


def encode_results(table: str, key: Sequence[str], outputs: Sequence[Output], failures: list[Failure]) -> list[bytes]:
    """Return the results for `table` as Arrow tables. Those that Arrow cannot hold become `failures`."""
    results = [output for output in outputs if output.table == table]
    return [*_encode_with_bisection(table, key, results, failures)] if results else []


def _encode_with_bisection(
    table: str, key: Sequence[str], results: Sequence[Output], failures: list[Failure]
) -> Iterator[bytes]:
    try:
        yield encode_rows(_build_table(key, results))
    except (*CONVERSION_ERRORS, ValueError) as error:
        if len(results) == 1:
            failures.append(describe_rejected_result(table, _complete_result(key, results[0]), error))
            return
        middle = len(results) // 2
        yield from _encode_with_bisection(table, key, results[:middle], failures)
        yield from _encode_with_bisection(table, key, results[middle:], failures)


def _build_table(key: Sequence[str], results: Sequence[Output]) -> pa.Table:
    """Return `ts`, the key, the step's columns and `row_ts`. A column without any value is left out."""
    records = [result.record for result in results]
    times = [result.time_us for result in results]
    names = dict.fromkeys(chain.from_iterable(records))
    defaults = {name: [result.row[name] for result in results] for name in key}
    if "ts" in names and "ts" not in key:
        defaults["ts"] = [*map(us_to_datetime, times)]

    values = dict(defaults)
    for name in names:
        if name in defaults:
            values[name] = [record.get(name, default) for record, default in zip(records, defaults[name], strict=True)]
        elif name not in (ROW_TS_COLUMN, ROW_KEY_COLUMN):
            values[name] = [record.get(name) for record in records]

    time_column = pa.array(times, _TIMESTAMP)
    columns = {"ts": time_column} | {name: build_column(name, column) for name, column in values.items()}
    columns[ROW_TS_COLUMN] = time_column
    if not names.keys().isdisjoint(key):
        row_keys = [result.key_name if _overrides_key(key, result.record, result.row) else None for result in results]
        columns[ROW_KEY_COLUMN] = pa.array(row_keys)
    return pa.table({name: column for name, column in columns.items() if not pa.types.is_null(column.type)})


def _overrides_key(key: Sequence[str], record: Record, row: Row) -> bool:
    return any(name in record and record[name] != row[name] for name in key)


def _complete_result(key: Sequence[str], result: Output) -> Record:
    record, row = result.record, result.row
    time = us_to_datetime(result.time_us)
    row_key = None if record.keys().isdisjoint(key) else result.key_name
    return {"ts": time, **{name: row[name] for name in key}, **record, ROW_TS_COLUMN: time, ROW_KEY_COLUMN: row_key}

"""Validate a function's return values and collect them into batches.

For the stream `readings` (`ts`, `name`, and `value` as float64), a call may return:

    None                             no rows
    a value                          one reading, named after the function
    {name: value, ...}               one reading per item, at the dict's own time or the call's; also a dataclass
    [(name, value), ...]             the same; any iterable or generator works
    [(ts, name, value), ...]         readings with their own timestamps: Unix times or aware datetimes
    readings(...)                    columns, for thousands of rows that are already in arrays
    child(name, ...)                 any of these for a device behind this one; see `function_collector.py`

`edgewater/protocol/reading_values.py` defines the valid values, and `own_times.py` beside it a dict's own time. Strings
go to the stream `readings_text`.

For any other stream, a mapping or dataclass is one row, and an iterable of them is several rows. A `ts` column is the
row's timestamp. See `table_collector.py`, and `value_conversion.py` for the column types.

Guarantees: an invalid value is dropped with a warning. If the result does not have the shape of rows, `add()` raises
RejectError and keeps none of the call's rows.

Limits: a batch is full at `batch_rows` rows or 256 KiB of names, or at BULK_ROWS_MAX rows for `readings(...)`. A call
may return at most CALL_ROWS_MAX individual rows.
"""

from __future__ import annotations

import itertools
import math
from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from edge_agent.functions.api import CALL_ROWS_MAX, Readings, validate_reading_name
from edge_agent.functions.ipc_messages import FunctionBatch
from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol import columns, wire
from edgewater.protocol.columns import choose_code_type
from edgewater.protocol.own_times import SINGLE_SAMPLE, Allowances
from edgewater.protocol.reading_values import as_integer, is_numpy_float, shorten_float32, to_reading_value
from edgewater.protocol.streams import READINGS, READINGS_TEXT

from .numeric_arrays import MICROSECOND_TIMESTAMPS, is_array_like
from .table_collector import TableCollector, get_row_fields, is_row
from .value_conversion import convert_row_timestamp, find_row_time
from .value_warnings import ValueWarnings

BULK_ROWS_MAX = 16_384
"""The rows per batch for `readings(...)`. At 17 bytes per row this is 278 KiB, below BATCH_BYTES_MAX even uncompressed.
"""
_NAME_BYTES_MAX = 256 * 1024
_EXACT_INTEGER_MAX = 1 << 53

RawReading = tuple[object, object, Any]
"""An unvalidated (timestamp, name, value). A timestamp of None means the time of the call."""


def _not_a_reading_error(what: str, function: str) -> RejectError:
    return RejectError(
        f"{what} is not a reading; return a value or one mapping name -> value, return or yield pairs (name, value), "
        f"or give function {function} a stream of its own for rows with columns, "
        f"as stream={quote_value(function + '_rows')}"
    )


def iterate_raw_readings(result: object, function: str) -> Iterator[RawReading]:
    """Yield the readings in a call's result. Raise RejectError if it has none of the shapes listed above."""
    if is_row(result):
        for name, value in get_row_fields(result).items():
            yield None, name, value
        return
    is_number = hasattr(result, "__float__") or hasattr(result, "__index__")
    if isinstance(result, str) or (is_number and not isinstance(result, Iterable)):
        yield None, function, result
        return
    if isinstance(result, bytes) or not isinstance(result, Iterable):
        raise _not_a_reading_error(f"function {function} returned {quote_value(result)}, which", function)
    for index, row in enumerate(result):
        if index >= CALL_ROWS_MAX:
            raise LimitError(f"rows of one call of function {function}", index + 1, CALL_ROWS_MAX, "return fewer")
        if not isinstance(row, (tuple, list)) or len(row) not in (2, 3):
            raise _not_a_reading_error(f"row {quote_value(row)}, not (name, value) or (ts, name, value),", function)
        yield (None, row[0], row[1]) if len(row) == 2 else (row[0], row[1], row[2])


def _list_infinities(rows: Readings, times: array[int]) -> list[tuple[int, str, str]]:
    """Return the time, name and text of each row whose value is infinite."""
    infinities = []
    for ts, code, value in zip(times, rows.codes, rows.values, strict=True):
        if math.isinf(value) and (text := to_reading_value(value).text):
            infinities.append((ts, rows.names[code], text))
    return infinities


def _narrow_codes(codes: array[int], entries: int) -> array[int]:
    typecode = choose_code_type(entries)
    return codes if codes.typecode == typecode else array(typecode, codes)


def encode_readings_batch(
    ts: array[int], names: tuple[str, ...], codes: array[int], values: array[float], children: Sequence[str] = ()
) -> FunctionBatch:
    body = wire.encode_columns(
        [
            *([columns.string_column("device", children)] if children else []),
            columns.timestamp_column("ts", ts),
            columns.dictionary_column("name", codes, names),
            columns.float_column("value", values),
        ]
    )
    return FunctionBatch(READINGS, len(ts), body)


class ReadingsCollector:
    """Buffers numbers for the stream `readings` and strings for `readings_text` until they fill a batch."""

    def __init__(self, batch_rows: int, function: str, notes: ValueWarnings | None = None) -> None:
        self.notes = notes or ValueWarnings(function)
        self._batch_rows = batch_rows
        self._function = function
        self._texts = TableCollector(function, READINGS_TEXT, batch_rows, self.notes)
        self._clear()

    def _clear(self) -> None:
        self._ts = array("q")
        self._values = array("d")
        self._codes = array("i")
        self._names: dict[str, int] = {}
        self._children: list[str] = []
        self._name_bytes = 0

    @property
    def rows(self) -> int:
        """The number of buffered rows."""
        return len(self._ts) + self._texts.rows

    def add(
        self, result: object, ts_us: int, child: str = "", *, allowances: Allowances = SINGLE_SAMPLE
    ) -> Iterator[FunctionBatch]:
        """Add the result of a call, and yield the batches that become full.

        All rows are validated before the first batch is yielded. The caller must exhaust the iterator. A collector
        takes either only rows with the name of a `child`, or only rows without. `allowances` are those of all the
        results of the call.
        """
        if result is None:
            return iter(())
        if isinstance(result, Readings):
            return self._add_columns(result, self._convert_times(result.ts, ts_us), child)
        if is_row(result):
            result = get_row_fields(result)
            if "ts" in result or "time" in result or "timestamp" in result:  # This is faster than a loop over the keys.
                result, ts_us = self._apply_own_time(result, ts_us, allowances)
            self.notes.check_device_keys(result)
        numbers: list[tuple[int, str, float]] = []
        texts: list[tuple[int, str, str]] = []
        for raw_reading in list(iterate_raw_readings(result, self._function)):
            try:
                ts, name, number, text = self._validate_reading(raw_reading, ts_us)
            except RejectError as error:
                self.notes.record_dropped_value(raw_reading[1], error)
                continue
            if number is not None:
                numbers.append((ts, name, number))
            if text is not None:
                texts.append((ts, name, text))
        if (seen_types := self.notes.seen_types) is not None:
            seen_types.update((READINGS, name, "float64") for _, name, _ in numbers)
            seen_types.update((READINGS, name, "string") for _, name, _ in texts)
        return itertools.chain(self._add_numeric_rows(numbers, child), self._add_text_rows(texts, child))

    def _apply_own_time(
        self, fields: Mapping[Any, object], clock_us: int, allowances: Allowances
    ) -> tuple[Mapping[Any, object], int]:
        """Return the readings of a dict that has a key for a time, and their timestamp."""
        own_time = find_row_time(fields, clock_us, allowances)
        if own_time is None:
            self.notes.check_time_keys(fields)
            return fields, clock_us

        self.notes.hints.pop(own_time.key, None)  # The hint may be from before the clock was set.
        if isinstance(fields[own_time.key], datetime):  # Unlike a text or a number, it cannot be a reading too.
            fields = {**fields, own_time.key: None}
        return fields, own_time.time_us

    def _add_text_rows(self, rows: list[tuple[int, str, str]], child: str) -> Iterator[FunctionBatch]:
        for ts, name, text in rows:
            yield from self._texts.add({"name": name, "value": text}, ts, child)

    def _validate_reading(self, raw_reading: RawReading, clock_us: int) -> tuple[int, str, float | None, str | None]:
        ts, name, value = raw_reading
        if ts is None:
            ts = clock_us
        elif type(ts) is not int or ts not in MICROSECOND_TIMESTAMPS:
            try:
                ts = convert_row_timestamp(ts, clock_us, self.notes)
            except RejectError as error:
                raise RejectError(
                    f"time stamp {quote_value(ts)} of {quote_value(name)} of function {self._function} {error}"
                ) from None
        name = validate_reading_name(name)
        kind: type = type(value)
        if (kind is float or is_numpy_float(kind)) and math.isfinite(value):
            is_float32 = kind is not float and kind.__name__ == "float32"
            return ts, name, shorten_float32(float(value)) if is_float32 else float(value), None
        if (integer := as_integer(value)) is not None and abs(integer) < _EXACT_INTEGER_MAX:
            return ts, name, float(integer), None
        if isinstance(value, Exception):
            raise RejectError(f"reading {quote_value(name)} of function {self._function}: {quote_value(value)}")
        try:
            number, text = to_reading_value(value)
        except RejectError as error:
            advice = ""
            if is_array_like(value) or isinstance(value, (bytes, bytearray)):
                advice = f" (arrays and bytes need a stream of their own, as stream={quote_value(self._function)})"
            raise RejectError(f"reading {quote_value(name)} of function {self._function}: {error}{advice}") from None
        return ts, name, number, text

    def _add_numeric_rows(self, rows: list[tuple[int, str, float]], child: str) -> Iterator[FunctionBatch]:
        for ts, name, value in rows:
            code = self._names.get(name)
            if code is None:
                code = self._names[name] = len(self._names)
                self._name_bytes += 4 * len(name)
            self._ts.append(ts)
            self._codes.append(code)
            self._values.append(value)
            if child:
                if not self._children or child != self._children[-1]:
                    self._name_bytes += len(child)
                self._children.append(child)
            if len(self._ts) >= self._batch_rows or self._name_bytes >= _NAME_BYTES_MAX:
                yield self._pop_batch()

    def _convert_times(self, times: array[Any], clock_us: int) -> array[int]:
        if times.typecode == "q" and (
            not times or (min(times) in MICROSECOND_TIMESTAMPS and max(times) in MICROSECOND_TIMESTAMPS)
        ):
            return times
        try:
            return array("q", [self.notes.convert_timestamp(time, clock_us) for time in times])
        except RejectError as error:
            raise RejectError(f"a time stamp in the readings() of function {self._function} {error}") from None

    def _add_columns(self, rows: Readings, times: array[int], child: str) -> Iterator[FunctionBatch]:
        if self.notes.seen_types is not None:
            self.notes.seen_types.update((READINGS, name, "float64") for name in rows.names)
        codes, values = rows.codes, rows.values
        if not math.isfinite(sum(values)):  # This is the fastest way to rule out an infinity.
            yield from self._add_text_rows(_list_infinities(rows, times), child)
            is_kept = [not math.isinf(value) for value in values]
            times = array("q", itertools.compress(times, is_kept))
            codes = array(codes.typecode, itertools.compress(codes, is_kept))
            values = array("d", itertools.compress(values, is_kept))

        yield from self.flush()
        for start in range(0, len(times), BULK_ROWS_MAX):
            part = slice(start, start + BULK_ROWS_MAX)
            children = [child] * len(times[part]) if child else []
            yield encode_readings_batch(times[part], rows.names, codes[part], values[part], children)

    def flush(self) -> Iterator[FunctionBatch]:
        """Yield the buffered rows as one batch for each of the two streams."""
        if self._ts:
            yield self._pop_batch()
        yield from self._texts.flush()

    def _pop_batch(self) -> FunctionBatch:
        names = tuple(self._names)
        batch = encode_readings_batch(
            self._ts, names, _narrow_codes(self._codes, len(names)), self._values, self._children
        )
        self._clear()
        return batch

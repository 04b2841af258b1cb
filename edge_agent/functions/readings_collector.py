"""Validate a function's return values and collect them into batches.

For the stream `readings` (`ts`, `name`, and `value` as float64), a call may return:

    None                             no rows
    a value                          one reading, named after the function
    {name: value, ...}               one reading per item, timestamped at the start of the call; also a dataclass
    [(name, value), ...]             the same; any iterable or generator works
    [(ts, name, value), ...]         readings with their own timestamps: Unix times or aware datetimes
    readings(...)                    columns, for thousands of rows that are already in arrays

`edgewater/protocol/reading_values.py` defines the valid values. Strings go to the stream `readings_text`.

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
from collections.abc import Iterable, Iterator
from typing import Protocol, SupportsFloat, SupportsIndex

from edgewater.errors import LimitError, RejectError, quoted
from edgewater.protocol import columns, wire
from edgewater.protocol.reading_values import reading_value
from edgewater.protocol.streams import READINGS, READINGS_TEXT

from .api import Readings, checked_name
from .ipc_messages import Batch
from .table_collector import CALL_ROWS_MAX, TableCollector, fields_of, is_row
from .value_conversion import time_of_row
from .value_warnings import ValueNotes

__all__ = ["BULK_ROWS_MAX", "Collector", "ReadingsCollector", "collector"]

BULK_ROWS_MAX = 16_384
"""The rows per batch for `readings(...)`. At 17 bytes per row this is 278 KiB, below BATCH_BYTES_MAX even uncompressed.
"""
_NAME_BYTES_MAX = 256 * 1024
_TIME_US_PLAIN = range(10**14, 10**17)
"""The range of timestamps whose magnitude shows that they are in microseconds."""

GivenRow = tuple[object, object, object]
"""An unvalidated (timestamp, name, value). A timestamp of None means the time of the call."""


class Collector(Protocol):
    """Buffers the rows of one function until they fill a batch."""

    notes: ValueNotes

    @property
    def rows(self) -> int:
        """The number of buffered rows."""
        ...

    def add(self, result: object, ts_us: int) -> Iterator[Batch]:
        """Add the result of a call that started at `ts_us`, and yield the batches that become full."""
        ...

    def flush(self) -> Iterator[Batch]:
        """Yield the buffered rows as one batch per stream."""
        ...


def collector(function: str, stream: str, batch_rows: int) -> Collector:
    """Return the appropriate collector for `stream`."""
    if stream == READINGS:
        return ReadingsCollector(batch_rows, function)
    return TableCollector(function, stream, batch_rows)


def _own_stream(what: str, function: str) -> RejectError:
    return RejectError(
        f"{what} is not a reading; return a value, a mapping name -> value or pairs (name, value), or give function "
        f"{function} a stream of its own for rows with columns, as stream={quoted(function + '_rows')}"
    )


def rows_of(result: object, function: str) -> Iterator[GivenRow]:
    """Yield the readings in a call's result. Raise RejectError if it has none of the shapes listed above."""
    if is_row(result):
        for name, value in fields_of(result).items():
            yield None, name, value
        return
    if isinstance(result, (str, SupportsFloat, SupportsIndex)) and (
        isinstance(result, str) or not isinstance(result, Iterable)
    ):
        yield None, function, result
        return
    if isinstance(result, bytes) or not isinstance(result, Iterable):
        raise _own_stream(f"function {function} returned {quoted(result)}, which", function)
    for index, row in enumerate(result):
        if index >= CALL_ROWS_MAX:
            raise LimitError(f"rows of one call of function {function}", index + 1, CALL_ROWS_MAX, "return fewer")
        if not isinstance(row, (tuple, list)) or len(row) not in (2, 3):
            raise _own_stream(f"row {quoted(row)}, not (name, value) or (ts, name, value),", function)
        yield (None, *row) if len(row) == 2 else (row[0], row[1], row[2])


def _narrowed(codes: array[int], entries: int) -> array[int]:
    typecode = "B" if entries <= 256 else "h" if entries <= 32_768 else "i"
    return codes if codes.typecode == typecode else array(typecode, codes)


def encoded(ts: array[int], names: tuple[str, ...], codes: array[int], values: array[float]) -> Batch:
    body = wire.encode_columns(
        [columns.timestamps("ts", ts), columns.dictionary("name", codes, names), columns.floats("value", values)]
    )
    return Batch(READINGS, len(ts), body)


class ReadingsCollector:
    """Buffers numbers for the stream `readings` and strings for `readings_text` until they fill a batch."""

    def __init__(self, batch_rows: int, function: str) -> None:
        self.notes = ValueNotes(function)
        self._batch_rows = batch_rows
        self._function = function
        self._texts = TableCollector(function, READINGS_TEXT, batch_rows, self.notes)
        self._clear()

    def _clear(self) -> None:
        self._ts = array("q")
        self._values = array("d")
        self._codes = array("i")
        self._names: dict[str, int] = {}
        self._name_bytes = 0

    @property
    def rows(self) -> int:
        """The number of buffered rows."""
        return len(self._ts) + self._texts.rows

    def add(self, result: object, ts_us: int) -> Iterator[Batch]:
        """Add the result of a call, and yield the batches that become full.

        All rows are validated before the first batch is yielded. The caller must exhaust the iterator.
        """
        if result is None:
            return iter(())
        if isinstance(result, Readings):
            return self._bulk(result, ts_us)
        numbers: list[tuple[int, str, float]] = []
        texts: list[tuple[int, str, str]] = []
        for raw_reading in list(rows_of(result, self._function)):
            try:
                ts, name, number, text = self._checked(raw_reading, ts_us)
            except RejectError as error:
                self.notes.leave_out(raw_reading[1], error)
                continue
            if number is not None:
                numbers.append((ts, name, number))
            if text is not None:
                texts.append((ts, name, text))
        return itertools.chain(self._single(numbers), self._text_rows(texts))

    def _text_rows(self, rows: list[tuple[int, str, str]]) -> Iterator[Batch]:
        for ts, name, text in rows:
            yield from self._texts.add({"name": name, "value": text}, ts)

    def _checked(self, raw_reading: GivenRow, clock_us: int) -> tuple[int, str, float | None, str | None]:
        ts, name, value = raw_reading
        if ts is None:
            ts = clock_us
        elif type(ts) is not int or ts not in _TIME_US_PLAIN:
            try:
                ts = time_of_row(ts, clock_us, self.notes)
            except RejectError as error:
                raise RejectError(
                    f"time stamp {quoted(ts)} of {quoted(name)} of function {self._function} {error}"
                ) from None
        name = checked_name(name)
        if type(value) is float and not math.isnan(value):
            return ts, name, value, None
        try:
            number, text = reading_value(value)
        except RejectError as error:
            raise RejectError(f"reading {quoted(name)} of function {self._function}: {error}") from None
        return ts, name, number, text

    def _single(self, rows: list[tuple[int, str, float]]) -> Iterator[Batch]:
        for ts, name, value in rows:
            code = self._names.get(name)
            if code is None:
                code = self._names[name] = len(self._names)
                self._name_bytes += 4 * len(name)
            self._ts.append(ts)
            self._codes.append(code)
            self._values.append(value)
            if len(self._ts) >= self._batch_rows or self._name_bytes >= _NAME_BYTES_MAX:
                yield self._take()

    def _bulk(self, rows: Readings, clock_us: int) -> Iterator[Batch]:
        yield from self.flush()
        times = rows.ts
        if times and not (min(times) in _TIME_US_PLAIN and max(times) in _TIME_US_PLAIN):
            times = array("q", [self.notes.time_us(time, clock_us) for time in times])
        for start in range(0, len(times), BULK_ROWS_MAX):
            part = slice(start, start + BULK_ROWS_MAX)
            yield encoded(times[part], rows.names, rows.codes[part], rows.values[part])

    def flush(self) -> Iterator[Batch]:
        """Yield the buffered rows as one batch for each of the two streams."""
        if self._ts:
            yield self._take()
        yield from self._texts.flush()

    def _take(self) -> Batch:
        names = tuple(self._names)
        batch = encoded(self._ts, names, _narrowed(self._codes, len(names)), self._values)
        self._clear()
        return batch

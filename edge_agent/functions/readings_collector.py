"""Turns what a function returned into batches of rows, checked value by value on the device.

For the stream `readings` (`ts`, `name`, `value` as float64) a call returns one of

    None                             no rows
    a value                          one reading, named after the function
    {name: value, ...}               one each, stamped with the time at which the call began; a dataclass likewise
    [(name, value), ...]             likewise; any iterable of them, or a generator, will do
    [(ts, name, value), ...]         with times of their own: numbers since 1970 UTC, or aware datetimes
    readings(...)                    columns, for those who have thousands of rows in arrays already

`reading_values.py` says what a value is: a number, nothing, or a text, which goes to the stream `readings_text`.

For any other stream a mapping or a dataclass is one row, column -> value, and an iterable of them is rows; see
`table_rows.py` and, for what a column may hold, `cell.py`. A column `ts`, where a row has one, is its time.

**Delivery**: pure. A value that cannot be taken is left out, and told. `add` takes the rows of a call or, with
RejectError where they are no rows, none of them.
**Bounds**: a batch of single rows is full at `batch_rows` rows or 256 KiB of names; of columns, at BULK_ROWS_MAX rows;
a call has CALL_ROWS_MAX single rows.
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
"""Rows of one batch cut from `readings`: 278 KiB at 17 bytes a row, and so below BATCH_BYTES_MAX uncompressed."""
_NAME_BYTES_MAX = 256 * 1024
_TIME_US_PLAIN = range(10**14, 10**17)
"""Times that are in microseconds by their magnitude."""

GivenRow = tuple[object, object, object]
"""Time (None: that of the call), name and value as the function gave them."""


class Collector(Protocol):
    """Gathers the rows of one function until there is a batch worth sending."""

    notes: ValueNotes

    @property
    def rows(self) -> int:
        """Rows gathered and not yet taken."""
        ...

    def add(self, result: object, ts_us: int) -> Iterator[Batch]:
        """Take the rows of one call that began at `ts_us`, and give the batches that are full now."""
        ...

    def flush(self) -> Iterator[Batch]:
        """What is gathered, in a batch for each stream."""
        ...


def collector(function: str, stream: str, batch_rows: int) -> Collector:
    """What gathers the rows that `function` returns for `stream`."""
    if stream == READINGS:
        return ReadingsCollector(batch_rows, function)
    return TableCollector(function, stream, batch_rows)


def _own_stream(what: str, function: str) -> RejectError:
    return RejectError(
        f"{what} is no reading; return a value, a mapping name -> value or pairs (name, value), or give function "
        f"{function} a stream of its own for rows with columns, as stream={quoted(function + '_rows')}"
    )


def rows_of(result: object, function: str) -> Iterator[GivenRow]:
    """The rows of a call's `result` (see the module); RejectError where they are none."""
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
    for number, row in enumerate(result):
        if number >= CALL_ROWS_MAX:
            raise LimitError(f"rows of one call of function {function}", number + 1, CALL_ROWS_MAX, "return fewer")
        if not isinstance(row, (tuple, list)) or len(row) not in (2, 3):
            raise _own_stream(f"row {quoted(row)}, not (name, value) or (ts, name, value),", function)
        yield (None, *row) if len(row) == 2 else (row[0], row[1], row[2])


def _narrowed(codes: array[int], entries: int) -> array[int]:
    typecode = "B" if entries <= 256 else "h" if entries <= 32_768 else "i"
    return codes if codes.typecode == typecode else array(typecode, codes)


def encoded(ts: array[int], names: tuple[str, ...], codes: array[int], values: array[float]) -> Batch:
    """One batch of the stream type `readings`."""
    body = wire.encode_columns(
        [columns.timestamps("ts", ts), columns.dictionary("name", codes, names), columns.floats("value", values)]
    )
    return Batch(READINGS, len(ts), body)


class ReadingsCollector:
    """Gathers rows of the stream `readings`, and texts for `readings_text`, until there is a batch worth sending."""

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
        """Rows gathered and not yet taken."""
        return len(self._ts) + self._texts.rows

    def add(self, result: object, ts_us: int) -> Iterator[Batch]:
        """Take the rows of one call, and give the batches that are full now.

        The rows are checked before the first batch is given; consume the iterator to its end.
        """
        if result is None:
            return iter(())
        if isinstance(result, Readings):
            return self._bulk(result, ts_us)
        numbers: list[tuple[int, str, float]] = []
        texts: list[tuple[int, str, str]] = []
        for given in list(rows_of(result, self._function)):
            try:
                ts, name, number, text = self._checked(given, ts_us)
            except RejectError as error:
                self.notes.leave_out(given[1], error)
                continue
            if number is not None:
                numbers.append((ts, name, number))
            if text is not None:
                texts.append((ts, name, text))
        return itertools.chain(self._single(numbers), self._text_rows(texts))

    def _text_rows(self, rows: list[tuple[int, str, str]]) -> Iterator[Batch]:
        for ts, name, text in rows:
            yield from self._texts.add({"name": name, "value": text}, ts)

    def _checked(self, given: GivenRow, clock_us: int) -> tuple[int, str, float | None, str | None]:
        ts, name, value = given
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
        """What is gathered, in a batch for each of the two streams."""
        if self._ts:
            yield self._take()
        yield from self._texts.flush()

    def _take(self) -> Batch:
        names = tuple(self._names)
        batch = encoded(self._ts, names, _narrowed(self._codes, len(names)), self._values)
        self._clear()
        return batch

"""Series of readings: the form in which the import store keeps rows, and in which imports are compared.

A stored block has the series of one device and stream. Series with the same times share them, so a table of numbers
takes 8 bytes for each reading and 8 for each row. In a series of dead letters, the name is the reason, the times are
line numbers and the values are payloads.
"""

from __future__ import annotations

import itertools
from array import array
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from edgewater.file_formats import DeviceReadings
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.imported_rows import RowKey, build_row_keys


class Series(NamedTuple):
    """The values of one reading, which are an array('d') or a list of strings, and their times. It is never empty."""

    name: str
    times: array[int]
    values: Any

    def iterate_keys(self) -> Iterator[RowKey]:
        return build_row_keys(itertools.repeat(self.name), self.times, self.values)

    def take(self, indexes: Sequence[int]) -> Series:
        values = [self.values[index] for index in indexes]
        return _build_series(self.name, [self.times[index] for index in indexes], values)


class _StoredBlock(msgspec.Struct, array_like=True):
    """The distinct arrays of times, and for each series its name, the index of its times and its values."""

    times: list[bytes]
    series: list[tuple[str, int, bytes | list[str]]]


def _build_series(name: str, times: Iterable[int], values: list[Any]) -> Series:
    return Series(name, array("q", times), values if isinstance(values[0], str) else array("d", values))


def encode_series(block: Iterable[Series]) -> bytes:
    times: dict[bytes, int] = {}
    series = [
        (name, times.setdefault(ts.tobytes(), len(times)), values.tobytes() if isinstance(values, array) else values)
        for name, ts, values in block
    ]
    return msgspec.msgpack.encode(_StoredBlock([*times], series))


def decode_series(body: bytes) -> list[Series]:
    block = msgspec.msgpack.decode(body, type=prepare_type(_StoredBlock))
    times = [array("q", ts) for ts in block.times]
    return [
        Series(name, times[index], array("d", values) if isinstance(values, bytes) else values)
        for name, index, values in block.series
    ]


def group_by_name(part: DeviceReadings) -> list[Series]:
    """Split readings into series, each in the order of the file."""
    codes = part.codes
    series = []
    start = 0
    # A table with one column for each reading arrives column by column, and needs no work for each cell.
    while start < len(codes):
        code = codes[start]
        end = bisect_right(codes, code, start + 1)
        if codes[start:end] != array(codes.typecode, [code]) * (end - start):
            indexes: dict[int, list[int]] = {}
            for index, code in enumerate(codes):
                indexes.setdefault(code, []).append(index)
            whole = Series("", part.ts_us, part.values)
            return [whole.take(rows)._replace(name=part.names[code]) for code, rows in indexes.items()]
        series.append(Series(part.names[code], part.ts_us[start:end], part.values[start:end]))
        start = end
    return series


def to_device_readings(block: Sequence[Series]) -> DeviceReadings:
    """Return the readings of series that are all numbers or all strings."""
    codes = array("i")
    for code, series in enumerate(block):
        codes += array("i", [code]) * len(series.times)
    _, times, values = join_series(block)
    return DeviceReadings(None, times, tuple(series.name for series in block), codes, values)


def join_series(pieces: Sequence[Series]) -> Series:
    """Concatenate series under the name of the first."""
    if len(pieces) == 1:
        return pieces[0]
    times = array("q")
    values = pieces[0].values[:0]
    for piece in pieces:
        times += piece.times
        values += piece.values
    return Series(pieces[0].name, times, values)


def count_rows(block: Iterable[Series]) -> int:
    return sum(len(series.times) for series in block)


def find_time_range(block: Iterable[Series]) -> tuple[int, int]:
    """Return the first and the last time."""
    ends = []
    previous = None
    for series in block:
        if series.times != previous:
            ends += [min(series.times), max(series.times)]
            previous = series.times
    return min(ends), max(ends)


def cut_series(block: Iterable[Series], cuts: Sequence[int]) -> dict[int, list[Series]]:
    """Split series at the sorted times `cuts`. Part i has the times from `cuts[i - 1]` up to, but not at, `cuts[i]`."""
    parts: dict[int, list[Series]] = {}
    previous = None
    order = None
    for series in block:
        if series.times != previous:
            previous = series.times
            times = series.times.tolist()
            order = None if times == sorted(times) else sorted(range(len(times)), key=times.__getitem__)
        name, ts, values = series if order is None else series.take(order)
        start = 0
        while start < len(ts):
            part = bisect_right(cuts, ts[start])
            end = bisect_left(ts, cuts[part], start) if part < len(cuts) else len(ts)
            parts.setdefault(part, []).append(Series(name, ts[start:end], values[start:end]))
            start = end
    return parts


def count_keys(block: Iterable[Series]) -> Counter[RowKey]:
    return Counter(itertools.chain.from_iterable(series.iterate_keys() for series in block))


def group_keys(keys: Iterable[RowKey]) -> list[Series]:
    """Return the series that have these rows, in their order."""
    by_name: dict[str, tuple[list[int], list[Any]]] = {}
    for name, time, value in keys:
        times, values = by_name.get(name) or by_name.setdefault(name, ([], []))
        times.append(time)
        values.append(value)
    return [_build_series(name, *columns) for name, columns in by_name.items()]

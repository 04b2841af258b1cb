"""Remember what was last written to each point of line protocol, to recognize a line that changes nothing. No I/O.

As in InfluxDB, a point is a measurement with its tags and a timestamp, and a line overwrites only the fields that it
has. A line is unchanged if it is the last one that wrote each of its fields, so a value that changes back is a change.

Limits: points are compared as they are spelled, so another order of tags, path or precision makes another point. The
memory has the last LINES_MAX lines, with at most FIELD_BYTES_MAX of fields, each for REMEMBERED_S after it was last
sent. Where several lines share a point, their fields count as lines too.
"""

import re
from collections import deque
from typing import NamedTuple

from edgewater.limits import MIB

REMEMBERED_S = 3600.0
LINES_MAX = 250_000
"""This many take about 35 MB."""
FIELD_BYTES_MAX = 32 * MIB
_COMMA, _BACKSLASH = b",\\"  # Searching bytes for a number is several times faster than for other bytes.
_ESCAPED_SERIES = re.compile(rb"(.+?)(?<!\\) (.*)", re.DOTALL)
_FIELD_NAME = re.compile(rb'((?:[^=\\]++|\\.)*+)=?(?:"(?:[^"\\]++|\\.)*+"|[^,]*+),?', re.DOTALL)

NumberedLine = tuple[int, bytes]


class Comparison(NamedTuple):
    """The numbers of the lines whose fields were written before."""

    unchanged: set[int]
    changed: set[int]

    def add(self, number: int, fields: bytes, earlier: set[bytes | None]) -> None:
        """`earlier` has the lines that last wrote each of the fields, and None for a field that is new."""
        if earlier == {fields}:
            self.unchanged.add(number)
        elif earlier != {None}:
            self.changed.add(number)


class _Entries(NamedTuple):
    """The entries that one call has set, which are forgotten together."""

    at_s: float
    keys: list[int]
    values: list[bytes]


class LastWrites:
    """The points that one version of a mapping has received."""

    def __init__(self) -> None:
        self._by_point: dict[int, bytes] = {}
        """The fields of a point's last line, by the point's hash."""
        self._by_field: dict[int, bytes] = {}
        """Other lines, under each field's hash. Most senders fill only one of the two, so the other is fast to ask."""
        self._entries: deque[_Entries] = deque()
        self._count = 0
        self._bytes = 0

    def record(self, scope: tuple[str, str], lines: list[NumberedLine], now_s: float) -> Comparison:
        """Compare each line that has a timestamp with its point's last write, and make it the last one."""
        comparison = Comparison(set(), set())
        entries = _Entries(now_s, [], [])
        _, keys, values = entries
        scope_hash = hash(scope)
        by_point, by_field = self._by_point, self._by_field

        for number, line in lines:
            start, _, timestamp = line.rpartition(b" ")
            if not timestamp.isdigit():
                continue

            series, _, fields = start.partition(b" ")
            if _BACKSLASH in series and (match := _ESCAPED_SERIES.fullmatch(start)):
                series, fields = match.groups()

            key = hash((scope_hash, series, timestamp))
            remembered = by_point
            if key in by_point:
                last_fields = by_point[key]
                is_equal = last_fields == fields
                comparison.add(
                    number, fields, {fields} if is_equal else self._overwrite(key, last_fields, fields, entries)
                )
            elif _COMMA not in fields and _BACKSLASH not in fields and (name := fields.partition(b"=")[0]):
                # Many senders write a line for each field of a point. Those need not overwrite each other's entry.
                key ^= hash(name)
                remembered = by_field
                if key in by_field:
                    comparison.add(number, fields, {by_field[key]})

            remembered[key] = fields
            keys.append(key)
            values.append(fields)

        if keys:
            self._entries.append(entries)
            self._count += len(keys)
            self._bytes += sum(map(len, values))
            self.forget_oldest(now_s)
        return comparison

    def _overwrite(self, key: int, last_fields: bytes, fields: bytes, entries: _Entries) -> set[bytes | None]:
        """Keep a point's last line under each of its fields, and return the lines that last wrote those of `fields`."""
        for field_key in _hash_fields(key, last_fields):
            self._by_field[field_key] = last_fields
            entries.keys.append(field_key)
            entries.values.append(last_fields)
        return set(map(self._by_field.get, _hash_fields(key, fields)))

    def forget_oldest(self, now_s: float) -> None:
        """Forget the lines that are beyond a limit."""
        by_point, by_field = self._by_point, self._by_field
        while self._entries:
            at_s, keys, values = self._entries[0]
            if self._count <= LINES_MAX and self._bytes <= FIELD_BYTES_MAX and now_s - at_s < REMEMBERED_S:
                return

            self._entries.popleft()
            self._count -= len(keys)
            self._bytes -= sum(map(len, values))
            for key, fields in zip(keys, values, strict=True):
                remembered = by_point if key in by_point else by_field
                # A line that was sent again is another object, and stays.
                if (latest := remembered.pop(key, fields)) is not fields:
                    remembered[key] = latest


def _hash_fields(point_key: int, fields: bytes) -> list[int]:
    return [point_key ^ hash(name) for name in _FIELD_NAME.findall(fields) if name]

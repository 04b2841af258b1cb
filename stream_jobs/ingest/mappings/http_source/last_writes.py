"""Remember what was last written to each point of line protocol, to recognize what a line changes. No I/O.

As in InfluxDB, a point is a measurement with its tags and a timestamp, and a line overwrites only the fields that it
has. A line is unchanged if it is the last one that wrote each of its fields, so a value that changes back is a change.
For a changed line, the memory gives the lines that it overwrites, and `rewrites.py` compares their readings.

Limits: points are compared as they are spelled, so another order of tags, path or precision makes another point. The
memory has the last LINES_MAX lines, with at most FIELD_BYTES_MAX of fields, each for REMEMBERED_S after it was last
sent. Where several lines share a point, their fields count as lines too.
"""

import functools
import hashlib
import re
from collections import deque
from collections.abc import Iterable
from graphlib import TopologicalSorter
from typing import NamedTuple

import msgspec

from edgewater.limits import MIB

REMEMBERED_S = 2 * 86_400.0
LINES_MAX = 250_000
"""This many take about 35 MB."""
FIELD_BYTES_MAX = 32 * MIB
_GROUPS = 1000
_GROUP_S = 60.0
"""Small requests within this time share a group of entries, which takes more memory than a line."""
_TIMESTAMP_DIGITS_MAX = 19
_DIGEST_CACHE_BYTES_MAX = 4 * MIB
_CACHED_DIGEST_BYTES = 130
_CACHED_SCOPES_MAX = 16
_COMMA, _BACKSLASH = b",\\"  # Searching bytes for a number is several times faster than for other bytes.
_ESCAPED_SERIES = re.compile(rb"(.+?)(?<!\\) (.*)", re.DOTALL)
_FIELD_NAME = re.compile(rb'((?:[^=\\]++|\\.)*+)=?(?:"(?:[^"\\]++|\\.)*+"|[^,]*+),?', re.DOTALL)

NumberedLine = tuple[int, bytes]
Scope = tuple[str, str]
"""The topic and the precision of a request."""


class Comparison(NamedTuple):
    """The lines whose fields were written before, by their numbers."""

    unchanged: set[int]
    changed: dict[int, list[bytes]]
    """The lines that last wrote those fields, oldest first."""


class SavedLines(msgspec.Struct, array_like=True):
    """The fields of lines that were last sent `age_s` ago, by the key of their point or of one of their fields."""

    age_s: float
    by_point: dict[int, bytes]
    by_field: dict[int, bytes]


class _Entries(NamedTuple):
    """Entries that were set at about the same time, and are forgotten together."""

    at_s: float
    keys: list[int]
    values: list[bytes]


class _Digests(dict[bytes, int]):
    """A cache of 64-bit digests. Unlike `hash()`, they are the same in the next process."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix
        self._bytes = 0

    def __missing__(self, text: bytes) -> int:
        if self._bytes > _DIGEST_CACHE_BYTES_MAX:
            self.clear()
            self._bytes = 0
        self._bytes += len(text) + _CACHED_DIGEST_BYTES
        digest = self[text] = int.from_bytes(hashlib.blake2b(self._prefix + text, digest_size=8).digest())
        return digest


@functools.lru_cache(_CACHED_SCOPES_MAX)
def _get_series_digests(scope: Scope) -> _Digests:
    return _Digests(ascii(scope).encode())


_NAME_DIGESTS = _Digests(b"field ")


class LastWrites:
    """The points that one version of a mapping has received."""

    def __init__(self) -> None:
        self._by_point: dict[int, bytes] = {}
        """The fields of one line of each point, which is the last that wrote any of them."""
        self._by_field: dict[int, bytes] = {}
        """The lines that last wrote a point's other fields, under the key of each."""
        self._entries: deque[_Entries] = deque()
        self._count = 0
        self._bytes = 0
        self._latest_group_bytes = 0

    def record(self, scope: Scope, lines: Iterable[NumberedLine], now_s: float) -> Comparison:
        """Compare each line that has a timestamp with its point's last write, and make it the last one."""
        comparison = Comparison(set(), {})
        unchanged, changed = comparison
        entries = _Entries(now_s, [], [])
        _, keys, values = entries
        series_digests = _get_series_digests(scope)
        by_point, by_field = self._by_point, self._by_field

        for number, line in lines:
            start, _, timestamp = line.rpartition(b" ")
            if not timestamp.isdigit() or len(timestamp) > _TIMESTAMP_DIGITS_MAX:
                continue

            series, _, fields = start.partition(b" ")
            if _BACKSLASH in series and (match := _ESCAPED_SERIES.fullmatch(start)):
                series, fields = match.groups()

            key = series_digests[series] ^ int(timestamp)
            remembered = by_point
            last_fields = by_point.get(key)
            if last_fields == fields:
                unchanged.add(number)
            elif last_fields is not None or by_field:
                is_single = _COMMA not in fields and _BACKSLASH not in fields
                name = fields.partition(b"=")[0] if is_single else b""
                if name and (last_fields is None or last_fields.find(name) < 0):
                    # Many senders write a line for each field of a point. Those need not overwrite each other's entry.
                    field_key = key ^ _NAME_DIGESTS[name]
                    earlier = [by_field[field_key]] if field_key in by_field else []
                    if earlier or last_fields is not None:
                        key, remembered = field_key, by_field
                else:
                    earlier = [] if last_fields is None else self._overwrite(key, last_fields, fields, entries)

                if earlier == [fields]:
                    unchanged.add(number)
                elif earlier:
                    changed[number] = [b" ".join((series, old_fields, timestamp)) for old_fields in earlier]

            remembered[key] = fields
            keys.append(key)
            values.append(fields)

        self._add_entries(entries)
        self.forget_oldest(now_s)
        return comparison

    def _overwrite(self, key: int, last_fields: bytes, fields: bytes, entries: _Entries) -> list[bytes]:
        """Keep what `fields` leaves of the point's line, and return the lines that it overwrites, oldest first."""
        names, last_names = _find_names(fields), _find_names(last_fields)
        if names == last_names:
            return [last_fields]

        for name in last_names - names:
            field_key = key ^ _NAME_DIGESTS[name]
            self._by_field[field_key] = last_fields
            entries.keys.append(field_key)
            entries.values.append(last_fields)

        writers = dict.fromkeys(names & last_names, last_fields)
        for name in names - last_names:
            if (writer := self._by_field.get(key ^ _NAME_DIGESTS[name])) is not None:
                writers[name] = writer
        return _sort_by_age(writers)

    def _add_entries(self, entries: _Entries) -> None:
        if not entries.keys:
            return
        self._count += len(entries.keys)
        size = sum(map(len, entries.values))
        self._bytes += size

        latest = self._entries[-1] if self._entries else None
        if (
            latest is None
            or len(latest.keys) >= LINES_MAX // _GROUPS
            or self._latest_group_bytes >= FIELD_BYTES_MAX // _GROUPS
            or entries.at_s - latest.at_s > _GROUP_S
        ):
            self._entries.append(entries)
            self._latest_group_bytes = size
        else:
            latest.keys.extend(entries.keys)
            latest.values.extend(entries.values)
            self._latest_group_bytes += size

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

    def forget_lines(self, scope: Scope, lines: Iterable[NumberedLine]) -> None:
        """Forget the fields of these lines, whose rows may not be stored."""
        for line in lines:
            single = LastWrites()
            single.record(scope, [line], 0.0)
            for key, fields in single._by_point.items():
                # The point's line hides older entries for its fields, which must not come back.
                for name in _find_names(fields) | _find_names(self._by_point.pop(key, b"")):
                    self._by_field.pop(key ^ _NAME_DIGESTS[name], None)

    def list_saved(self, now_s: float) -> list[SavedLines]:
        """Return what another process needs for `restore()`."""
        groups = []
        for at_s, keys, values in self._entries:
            group = SavedLines(now_s - at_s, {}, {})
            for key, fields in zip(keys, values, strict=True):
                if self._by_point.get(key) is fields:
                    group.by_point[key] = fields
                elif self._by_field.get(key) is fields:
                    group.by_field[key] = fields
            if group.by_point or group.by_field:
                groups.append(group)
        return groups

    @classmethod
    def restore(cls, groups: Iterable[SavedLines], saved_at_s: float) -> LastWrites:
        memory = cls()
        for group in groups:
            memory._by_point |= group.by_point
            memory._by_field |= group.by_field
            entries = group.by_point | group.by_field
            memory._add_entries(_Entries(saved_at_s - group.age_s, [*entries], [*entries.values()]))
        return memory


def _find_names(fields: bytes) -> set[bytes]:
    return set(_FIELD_NAME.findall(fields)) - {b""}


def _sort_by_age(writers: dict[bytes, bytes]) -> list[bytes]:
    """Order the lines that last wrote each field. A line is older than the last writers of its other fields."""
    older_lines: dict[bytes, set[bytes]] = {line: set() for line in writers.values()}
    if len(older_lines) < 2:
        return [*older_lines]

    for line in older_lines:
        for name in _find_names(line):
            if (writer := writers.get(name, line)) != line:
                older_lines[writer].add(line)
    return [*TopologicalSorter(older_lines).static_order()]

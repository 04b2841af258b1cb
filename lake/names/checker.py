"""Compare the names that settings use with what a snapshot of the lake has.

Until the first rows arrive, every name is still to come. On such a lake only a name that resembles an existing one is
reported, like `reading` for `readings`, and a reading's name that is written as a pattern.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from functools import cached_property, lru_cache
from itertools import islice

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.settings.unmatched_names import DOES_NOT_EXIST, WARNINGS_MAX, UnmatchedName, find_nearest, list_examples
from edgewater.text.tables import truncate_to_width
from lake.compaction.retention_policy import find_time_column
from lake.derived.pinned_columns import read_pins
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.wide_view import wide_columns
from lake.tables.schema import BUILTIN_TABLES, HOURS, STORED_HOURS

from .readings import ReadingNames
from .references import Kind, Reference, list_queryable_tables

_CHARACTERS_MAX = 130
READING_KINDS = (Kind.READING, Kind.TEXT_READING, Kind.ANY_READING, Kind.WIDE_COLUMN)
_STREAM_KINDS = (Kind.STREAM, Kind.STREAM_TABLE)
_WILDCARD = re.compile(r"(?<!\d)\*|\*(?!\d)")
"""Between digits, a star is part of a meter's OBIS code, such as `1-0:1.8.0*255`."""
_NO_PATTERN = "is not a pattern here, so its * matches only a *; name each reading in full"


def check_names(snapshot: InternalSnapshot, references: Sequence[Reference]) -> list[UnmatchedName]:
    """Return the references that match nothing in `snapshot`. For commands that check once."""
    checker = NameChecker()
    while (warnings := checker.check(snapshot, references)) is None:
        continue
    return warnings


def looks_like_pattern(reading: str) -> bool:
    """Return True if the name of a reading was probably meant as a pattern."""
    return _WILDCARD.search(reading) is not None


def find_literal_patterns(snapshot: InternalSnapshot, references: Iterable[Reference]) -> list[UnmatchedName]:
    """Return the readings among `references` that look like a pattern, unless a reading has exactly that name."""
    patterns = [one for one in references if one.kind in READING_KINDS and looks_like_pattern(one.name)]
    return check_names(snapshot, patterns) if patterns else []


def list_stream_tables(snapshot: InternalSnapshot) -> set[str]:
    """Return the tables that hold rows as devices sent them."""
    provenance = {"device", "epoch", "seq"}
    return {table for table in snapshot.tables if provenance <= {column.name for column in snapshot.columns(table)}}


class NameChecker:
    """Checks the same or changing references again and again, and reads no file twice while they stay the same."""

    def __init__(self) -> None:
        self._state: object = None
        self._warnings: list[UnmatchedName] | None = None
        self._request_readings([])

    def check(
        self, snapshot: InternalSnapshot, references: Sequence[Reference], streams: frozenset[str] = frozenset()
    ) -> list[UnmatchedName] | None:
        """Return the first WARNINGS_MAX references that match nothing, or None if it takes more calls to know.

        `streams` are the streams that the caller has seen in the message log, whether or not they have a table.
        """
        state = snapshot.transaction, snapshot.uncommitted_file_names, tuple(references), streams
        if state == self._state:
            return self._warnings
        readings = [reference for reference in references if reference.kind in READING_KINDS]
        if readings != self._readings:
            self._request_readings(readings)
        catalog = _Catalog(snapshot, streams, self._numbers, self._texts)
        has_unread_files = has_failed = False
        for names in (self._numbers, self._texts):
            if not all(map(catalog.has, readings)):
                names.search(snapshot)
                catalog = _Catalog(snapshot, streams, self._numbers, self._texts)
                has_unread_files |= names.has_unread_files
                has_failed |= bool(names.error)
        if has_unread_files and not all(map(catalog.has, readings)):
            return self._warnings
        checked = [ref for ref in dict.fromkeys(references) if not (has_failed and ref.kind in READING_KINDS)]
        warnings = (catalog.explain(reference) for reference in checked if not catalog.has(reference))
        self._warnings = [*islice(filter(catalog.is_conclusive, warnings), WARNINGS_MAX)]
        self._state = None if has_failed else state
        return self._warnings

    def _request_readings(self, readings: list[Reference]) -> None:
        self._readings = readings
        requested = {reference.name for reference in readings}
        self._numbers = ReadingNames(READINGS, requested)
        self._texts = ReadingNames(READINGS_TEXT, requested)


class _Catalog:
    """The names that exist at one moment, by kind. Each kind is listed only when a reference needs it."""

    def __init__(
        self, snapshot: InternalSnapshot, streams: frozenset[str], numbers: ReadingNames, texts: ReadingNames
    ) -> None:
        self._snapshot = snapshot
        self._streams = streams
        self._numbers = numbers
        self._texts = texts
        self._names: dict[Kind, frozenset[str]] = {}

    @cached_property
    def has_rows(self) -> bool:
        # The table of a declared stream exists before its first row.
        return bool(self._streams) or any(map(self._snapshot.rows, list_stream_tables(self._snapshot)))

    def has(self, reference: Reference) -> bool:
        name = reference.name
        names = self._get_names(reference.kind)
        if reference.kind is Kind.WIDE_COLUMN:
            return name.lower() in names
        if reference.kind is Kind.STREAM:
            # Tables are in lower case, but a step gets only the stream that is spelled exactly as it says.
            spellings = [stream for stream in self._streams if stream.lower() == name.lower()]
            return name in spellings if spellings else name.lower() in names
        if reference.kind is Kind.STREAM_TABLE:
            return name in names or name in self._get_names(Kind.TABLE)
        return name in names

    def is_conclusive(self, warning: UnmatchedName) -> bool:
        return bool(warning.nearest) or warning.reason == _NO_PATTERN or self.has_rows

    def explain(self, reference: Reference) -> UnmatchedName:
        kind = reference.kind
        names = self._get_names(reference.kind)
        if kind in READING_KINDS:
            noun = "reading"
        elif kind in _STREAM_KINDS:
            noun = "stream"
        else:
            noun = "table"
        reason = self._explain_unsuitable(reference)
        nearest, examples = ("", "") if reason else _suggest(reference.name, names)
        return UnmatchedName(
            truncate_to_width(reference.setting, _CHARACTERS_MAX),
            noun,
            reference.name[:_CHARACTERS_MAX],
            reason or self._explain_missing(kind),
            nearest,
            examples,
            reference.job,
        )

    def _explain_missing(self, kind: Kind) -> str:
        if kind in (Kind.TABLE, Kind.EXPIRING_TABLE):
            return DOES_NOT_EXIST
        if kind in READING_KINDS and (self._numbers.is_partial or self._texts.is_partial):
            return "is not among the newest readings"
        return "no device has sent yet"

    def _explain_unsuitable(self, reference: Reference) -> str:
        """Return why a name that exists does not suit its setting, or "" if it does not exist at all."""
        kind = reference.kind
        name = reference.name
        if kind is Kind.EXPIRING_TABLE and name in self._snapshot.tables:
            return "has no time column, so none of its rows expire"
        if kind is Kind.EXPIRING_TABLE and name in self._get_names(Kind.TABLE):
            return "is a view and stores no rows; name the tables that it reads"
        if kind in _STREAM_KINDS and name in {*self._snapshot.tables} - self._get_names(Kind.STREAM_TABLE):
            return "is a table that no device sends to"
        if kind is Kind.STREAM and name in self._get_names(Kind.TABLE) and name not in self._snapshot.tables:
            return "is a view, which only a step with key= or stored=True can read"
        if kind is Kind.READING and name in self._texts.names:
            return "has only text values (they are in readings_text)"
        if kind is Kind.TEXT_READING and name in self._numbers.names:
            return "has only numeric values (they are in readings)"
        if kind in READING_KINDS and looks_like_pattern(name):
            return _NO_PATTERN
        return ""

    def _get_names(self, kind: Kind) -> frozenset[str]:
        if kind not in self._names:
            self._names[kind] = frozenset(self._list_names(kind))
        return self._names[kind]

    def _list_names(self, kind: Kind) -> Collection[str]:
        snapshot = self._snapshot
        match kind:
            case Kind.TABLE:
                return list_queryable_tables(snapshot)
            case Kind.EXPIRING_TABLE:
                tables = {*snapshot.tables, *BUILTIN_TABLES}
                rollup = {HOURS, STORED_HOURS} - tables
                return [*rollup, *(table for table in tables if find_time_column(snapshot.columns(table)))]
            case Kind.STREAM_TABLE:
                return {READINGS, READINGS_TEXT, *list_stream_tables(snapshot)}
            case Kind.STREAM:
                streams = self._get_names(Kind.STREAM_TABLE)
                return (streams - {stream.lower() for stream in self._streams}) | self._streams
            case Kind.READING:
                return self._numbers.names
            case Kind.TEXT_READING:
                return self._texts.names
            case Kind.ANY_READING:
                return self._numbers.names | self._texts.names
            case Kind.WIDE_COLUMN:
                recorded = snapshot.progress.read_wide_columns()
                columns = wide_columns([*self._numbers.names], [*self._texts.names], recorded)
                sources = {column.source for column in columns}
                for entry in snapshot.catalog:  # A job may have a reading under another name.
                    columns += [pin for pin in read_pins(snapshot, entry.name) if pin.source in sources]
                return [column.name.lower() for column in columns]


@lru_cache(4 * WARNINGS_MAX)
def _suggest(name: str, names: frozenset[str]) -> tuple[str, str]:
    """Return the nearest of `names` and a few examples. Cached, because a warning is recomputed while rows arrive."""
    return find_nearest(name, names)[:_CHARACTERS_MAX], truncate_to_width(list_examples(names), _CHARACTERS_MAX)

"""Track how far each file has been replayed into a spool, using spool properties.

A file is identified by its content: an offset and the digest of everything before it. A renamed file is thus the same
file, a file that has grown resumes at its old end, and a file whose beginning has changed is a new file. Options that
affect the rows are part of the property's name. `docs/internals/spool.md` describes the format.

    sent      The offset up to which this spool has the rows of the current round.
    round     Starts at 1. `--again` starts the next round once the last one has finished. The spool of `--device` sets
    the round for all devices, and a position from an earlier round counts as 0.
    finished  The last round that was completely durable in the log when the command exited.

This module does no I/O. The caller must write the result of `ReplayPosition.properties` in the same transaction as the
rows that it covers.

Limits: a spool remembers FILES_MAX files. The least recently used is forgotten first, and would be sent again. Each
file keeps up to EARLIER_ENDS_MAX earlier ends.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import TypeAlias

import msgspec

from edgewater.errors import StopError, quote_value
from edgewater.file_formats import Plan
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type

PREFIX = "replay:"
FILES_MAX = 64
EARLIER_ENDS_MAX = 16
_VERSION = 1

FileEnd: TypeAlias = tuple[int, str]
"""An offset and the digest of everything before it."""


class ReplayRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The stored progress of one file, which is the value of one spool property."""

    version: int = _VERSION
    offset: int
    digest: str
    earlier: tuple[FileEnd, ...] = ()
    sent: int
    round: int = 1
    finished: int = 0
    columns: tuple[str, ...]
    used_us: int
    plan: Plan | None = None
    """How the file was read. Releases before 0.3.0 did not record it."""

    @property
    def ends(self) -> list[FileEnd]:
        """All recorded ends of the file, highest offset first."""
        return sorted({(self.offset, self.digest), *self.earlier}, reverse=True)


@dataclass(frozen=True, slots=True)
class PrefixMatch:
    """A stored record whose content matches the current file up to `end`."""

    name: str
    remembered: ReplayRecord
    end: FileEnd


def options_prefix(options: Mapping[str, object]) -> str:
    """Return the prefix of the property names of all files replayed with these options."""
    text = json.dumps(options, sort_keys=True, ensure_ascii=True)
    return f"{PREFIX}{hashlib.sha256(text.encode()).hexdigest()[:16]}:"


def decode_records(properties: Mapping[str, str], spool_path: object) -> dict[str, ReplayRecord]:
    """Decode a spool's replay properties. Raise StopError if one is invalid or has an unknown version."""
    records = {}
    for name, value in properties.items():
        try:
            record = msgspec.json.decode(value, type=prepare_type(ReplayRecord))
        except DECODE_ERRORS as error:
            raise StopError(
                f"spool {spool_path} has {name} = {quote_value(value)}: {error}; give another --dir"
            ) from None
        if record.version != _VERSION:
            raise StopError(
                f"spool {spool_path} knows a replayed file in version {record.version}, this program knows {_VERSION}; "
                "upgrade, or give another --dir"
            )
        records[name] = record
    return records


def find_longest_match(records: Mapping[str, ReplayRecord], digests: Mapping[int, str]) -> PrefixMatch | None:
    """Return the match with the highest offset, preferring the most recently used on a tie."""
    matches = [
        PrefixMatch(name, record, end)
        for name, record in records.items()
        for end in record.ends
        if digests.get(end[0]) == end[1]
    ]
    return max(matches, key=lambda match: (match.end[0], match.remembered.used_us), default=None)


class ReplayPosition:
    """One spool's position in the file. `sent` is the offset at which to resume."""

    def __init__(
        self,
        prefix: str,
        records: Mapping[str, ReplayRecord],
        match: PrefixMatch | None,
        *,
        columns: tuple[str, ...],
        round: int,
        new_id: Callable[[], str],
        plan: Plan | None = None,
    ) -> None:
        """`records` are all records of this spool, for any options. `round` is the file's current round."""
        self._evicted: dict[str, str | None] = {}
        self._name = match.name if match is not None else ""
        if match is not None and match.end[0] < match.remembered.offset:
            # The recorded file differs from this one after the match, so it must keep its own record.
            self._name = ""
        if not self._name:
            self._name = prefix + new_id()
            unused = sorted(records, key=lambda name: records[name].used_us)[: max(0, len(records) + 1 - FILES_MAX)]
            self._evicted = dict.fromkeys(unused)
        ends: list[FileEnd] = []
        self.sent = 0
        if match is not None:
            ends = sorted(end for end in match.remembered.ends if end[0] <= match.end[0])
            if match.remembered.round >= round:
                self.sent = min(match.remembered.sent, match.end[0])
        offset, digest = ends[-1] if ends else (0, "")
        self._record = ReplayRecord(
            offset=offset,
            digest=digest,
            earlier=tuple(ends[-EARLIER_ENDS_MAX:]),
            sent=self.sent,
            round=round,
            finished=0 if match is None else match.remembered.finished,
            columns=columns,
            used_us=0,
            plan=plan,
        )

    def properties(self, sent: int, digest: str, used_us: int) -> dict[str, str | None]:
        """Advance to offset `sent`, whose digest is `digest`, and return the properties to write with the batches."""
        record = msgspec.structs.replace(self._record, sent=sent, used_us=used_us)
        if sent >= record.offset:
            record = msgspec.structs.replace(record, offset=sent, digest=digest)
        self._record = record
        return {**self._evicted, self._name: msgspec.json.encode(record).decode()}

    @property
    def finished(self) -> bool:
        """Whether the current round has finished."""
        return self._record.finished >= self._record.round

    def begin_round(self, used_us: int) -> dict[str, str | None]:
        """Start a new round, in which all devices send their rows again, and return the properties to write."""
        self.sent = 0
        self._record = msgspec.structs.replace(self._record, round=self._record.round + 1)
        return self.properties(0, "", used_us)

    def finish(self, end: FileEnd, used_us: int) -> dict[str, str | None]:
        """Return the properties to write once all devices' rows up to `end` are durable in the log."""
        self._record = msgspec.structs.replace(self._record, finished=self._record.round)
        return self.properties(*end, used_us)


def collect_offsets(records: Iterable[ReplayRecord]) -> set[int]:
    """Return the offsets whose digests are needed to recognize a file, and those at which a replay would resume."""
    return {offset for record in records for offset in (record.sent, *(end[0] for end in record.ends))}

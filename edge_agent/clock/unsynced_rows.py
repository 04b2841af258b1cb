"""Rows that an unset clock has stamped: found by their times, marked, and corrected when the time is known.

The mark is a column `unset_clock` of the batch, null in rows that have none: which boot it was, and what the clock said
when that began (microseconds since 1970), as `3f9c01ab/1765984000123456`. Nothing else is needed to correct `ts`.

A row is marked when its `ts` is what the clock said, or could have, since the boot. A time from elsewhere - a GPS
receiver, another device's message - is another one, and stays as it is.

**Bounds**: one batch; Python touches each `ts`, but only on devices whose clock was not set.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from edgewater.protocol import columns, wire
from edgewater.protocol.batch_to_rows import values_of
from edgewater.protocol.columns import Column
from edgewater.protocol.streams import UNSET_CLOCK

__all__ = ["Stretch", "corrected", "mark_of", "marked"]


@dataclass(frozen=True, slots=True)
class Stretch:
    """What a clock said between two moments; `mark`: of the rows that have it, nothing when the clock was set."""

    mark: str
    first_us: int
    last_us: int


def mark_of(boot: str, offset_us: int) -> str:
    """The mark of rows from a clock that said `offset_us` when `boot` began."""
    return f"{boot}/{offset_us}"


def _offset_us(mark: str, boot: str) -> int | None:
    """What the clock said when `boot` began; None for the mark of another boot."""
    found, _, offset = mark.partition("/")
    return int(offset) if found == boot else None


def _with_marks(others: Sequence[Column], marks: Sequence[str | None]) -> bytes:
    found = [columns.strings(UNSET_CLOCK, marks)] if any(marks) else []
    return wire.encode_columns([*others, *found])


def marked(body: bytes, rows: int, stretches: Sequence[Stretch]) -> bytes:
    """The body of a batch with its rows marked, or `body` itself when it has no row to mark. Where a time may be of
    several stretches, the first of them counts."""
    found = wire.decode_body(body, rows)
    ts = next((column for column in found if column.name == "ts" and column.type == "timestamp"), None)
    if ts is None:
        return body
    times = values_of(ts)
    known = [time_us for time_us in times if time_us is not None]
    first = stretches[0]
    if known and first.first_us <= min(known) and max(known) <= first.last_us:
        marks: list[str | None] = [None if time_us is None else first.mark or None for time_us in times]
    else:
        marks = [_mark(time_us, stretches) for time_us in times]
    return _with_marks(found, marks) if any(marks) else body


def _mark(time_us: int | None, stretches: Sequence[Stretch]) -> str | None:
    if time_us is None:
        return None
    return next((each.mark or None for each in stretches if each.first_us <= time_us <= each.last_us), None)


def corrected(body: bytes, rows: int, boot: str, offset_us: int) -> bytes:
    """The body with the right `ts`, and no mark, in each row that has a mark of `boot`; `offset_us` is what a clock
    that is set would have said when it began. `body` itself when there is no such row."""
    found = {column.name: column for column in wire.decode_body(body, rows)}
    if UNSET_CLOCK not in found:
        return body
    marks: list[str | None] = values_of(found.pop(UNSET_CLOCK))
    said = {mark: _offset_us(mark, boot) for mark in marks if mark is not None}
    shifts: dict[str | None, int] = {mark: offset_us - when for mark, when in said.items() if when is not None}
    if not shifts:
        return body
    times = [time_us + shifts.get(mark, 0) for time_us, mark in zip(values_of(found["ts"]), marks, strict=True)]
    found["ts"] = columns.timestamps("ts", times)
    return _with_marks(list(found.values()), [None if mark in shifts else mark for mark in marks])

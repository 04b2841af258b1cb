"""Flag the rows that an unset clock has timestamped, and correct them once the true time is known.

The flag is the batch's column `unset_clock`, which is null in other rows. It holds the boot id and the boot time
according to the wrong clock (microseconds since 1970), for example `3f9c01ab/1765984000123456`. That is all that is
needed to correct `ts`.

A row is flagged if its `ts` is a time that the clock could have shown since boot. A timestamp from elsewhere, such as a
GPS receiver or another device's message, lies outside that range and is left unchanged.

These functions loop over every row of a batch in Python, but they run only on devices whose clock was not set.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from edgewater.protocol import columns, wire
from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.protocol.columns import Column
from edgewater.protocol.streams import DEVICE, UNSET_CLOCK


@dataclass(frozen=True, slots=True)
class ClockRange:
    """A range of times that the clock has shown. `mark` is the flag for rows in it, or empty if the clock was set."""

    mark: str
    first_us: int
    last_us: int


def format_clock_flag(boot: str, offset_us: int) -> str:
    """Return the flag for rows from a clock according to which `boot` started at `offset_us`."""
    return f"{boot}/{offset_us}"


def _parse_flag_offset(mark: str, boot: str) -> int | None:
    """Return the boot time in a flag, or None if the flag is from another boot."""
    flag_boot, _, offset = mark.partition("/")
    return int(offset) if flag_boot == boot else None


def _encode_with_flags(others: Sequence[Column], marks: Sequence[str | None]) -> bytes:
    flag_columns = [columns.string_column(UNSET_CLOCK, marks)] if any(marks) else []
    return wire.encode_columns([*others, *flag_columns])


def flag_rows(body: bytes, rows: int, ranges: Sequence[ClockRange]) -> bytes:
    """Return the batch's body with its rows flagged, or `body` itself if no row needs a flag.

    If a timestamp lies in several ranges, the first range applies.
    """
    batch_columns = wire.decode_body(body, rows)
    ts = next((column for column in batch_columns if column.name == "ts" and column.type == "timestamp"), None)
    if ts is None:
        return body
    times = decode_column_values(ts)
    non_null_times = [time_us for time_us in times if time_us is not None]
    first = ranges[0]
    if non_null_times and first.first_us <= min(non_null_times) and max(non_null_times) <= first.last_us:
        marks: list[str | None] = [None if time_us is None else first.mark or None for time_us in times]
    else:
        marks = [_find_flag(time_us, ranges) for time_us in times]
    return _encode_with_flags(batch_columns, marks) if any(marks) else body


def list_flagged_children(body: bytes, rows: int) -> set[str]:
    """Return the short names of the children that have flagged rows in a body to which `flag_rows` has added flags."""
    if not wire.has_child_column(body):
        return set()
    batch_columns = {column.name: column for column in wire.decode_body(body, rows)}
    names = decode_column_values(batch_columns[DEVICE])
    marks = decode_column_values(batch_columns[UNSET_CLOCK])
    return {name for name, mark in zip(names, marks, strict=True) if mark is not None}


def _find_flag(time_us: int | None, ranges: Sequence[ClockRange]) -> str | None:
    if time_us is None:
        return None
    return next((span.mark or None for span in ranges if span.first_us <= time_us <= span.last_us), None)


def correct_rows(body: bytes, rows: int, boot: str, offset_us: int) -> bytes:
    """Return the body with `ts` corrected and the flag removed in each row that has a flag of `boot`.

    `offset_us` is the true boot time. Return `body` itself if there is no such row.
    """
    batch_columns = {column.name: column for column in wire.decode_body(body, rows)}
    if UNSET_CLOCK not in batch_columns:
        return body
    marks: list[str | None] = decode_column_values(batch_columns.pop(UNSET_CLOCK))
    wrong_offsets = {mark: _parse_flag_offset(mark, boot) for mark in marks if mark is not None}
    shifts: dict[str | None, int] = {
        mark: offset_us - wrong_us for mark, wrong_us in wrong_offsets.items() if wrong_us is not None
    }
    if not shifts:
        return body
    times = [
        time_us + shifts.get(mark, 0)
        for time_us, mark in zip(decode_column_values(batch_columns["ts"]), marks, strict=True)
    ]
    batch_columns["ts"] = columns.timestamp_column("ts", times)
    return _encode_with_flags(list(batch_columns.values()), [None if mark in shifts else mark for mark in marks])

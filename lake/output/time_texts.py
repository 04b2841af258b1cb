"""Write columns of timestamps as text, in their zone and with its offset.

Arrow knows no summer time after the last change that a zone's file lists, in 2037 at the latest. So `zoneinfo` gives
the offsets, for whole spans of time, and Arrow only adds them and writes the digits.
"""

from bisect import bisect_left
from collections.abc import Callable
from datetime import UTC, datetime, time, timedelta, timezone
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.system.zone_rules import load_zone
from lake.output.arrow_values import concatenate, make_integers, make_text, make_texts

_TEXT = pa.large_string()
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_SPAN_BITS = 36
"""No zone changes its offset twice in 2**36 microseconds, which are 19 hours."""


def format_timestamps(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Format times with their zone's offset, or with Z for UTC. Those outside the years 1 to 9999 stay in UTC."""
    kind = column.type
    if kind.tz is None:
        return column.cast(pa.string())
    if kind.tz == "UTC":
        return concatenate(column.cast(pa.timestamp(kind.unit)).cast(_TEXT), make_text("Z")).cast(pa.string())

    last_digits = []
    if kind.unit == "ns":
        # Adding an offset to nanoseconds could overflow.
        times_us, nanoseconds = _split_nanoseconds(column.cast(pa.int64()).combine_chunks())
        last_digits.append(pc.ascii_lpad(nanoseconds.cast(_TEXT), 3, "0"))
    else:
        times_us = column.cast(pa.timestamp("us")).combine_chunks().view(pa.int64())

    local_us, offsets = shift_to_zone(times_us, load_zone(kind.tz), _format_offset)
    texts = concatenate(local_us.view(pa.timestamp("us")).cast(_TEXT), *last_digits, offsets)
    return pa.chunked_array([texts.cast(pa.string())])


def shift_to_zone(
    times_us: pa.Array, zone: ZoneInfo, format_offset: Callable[[timedelta], str]
) -> tuple[pa.Array, pa.Array]:
    """Return the times as the zone's clocks show them, and their offsets as `large_string`.

    A time outside the years 1 to 9999 is not shifted, and its text is Z.
    """
    spans = pc.shift_right(times_us, make_integers([_SPAN_BITS])[0]).dictionary_encode()
    changes_us = []
    offsets_before = []
    offsets_after = []
    for span in spans.dictionary.to_pylist():
        before, change_us, after = _find_change(span << _SPAN_BITS, zone)
        offsets_before.append(before)
        changes_us.append(change_us)
        offsets_after.append(after)

    offsets = offsets_before + offsets_after
    is_after = pc.greater_equal(times_us, make_integers(changes_us).take(spans.indices))
    positions = pc.if_else(is_after, pc.add(spans.indices, make_integers([len(changes_us)])[0]), spans.indices)

    distinct = {offset for offset in offsets if offset is not None}
    shift_by_offset: dict[timedelta | None, int] = {offset: offset // _MICROSECOND for offset in distinct}
    text_by_offset: dict[timedelta | None, str] = {offset: format_offset(offset) for offset in distinct}
    shifts_us = make_integers(shift_by_offset.get(offset, 0) for offset in offsets)
    texts = make_texts(text_by_offset.get(offset, "Z") for offset in offsets)
    return pc.add(times_us, shifts_us.take(positions)), texts.take(positions)


def _find_change(start_us: int, zone: ZoneInfo) -> tuple[timedelta | None, int, timedelta | None]:
    """Return a span's first offset, the time from which its last offset holds, and that offset."""
    span = range(start_us, start_us + 2**_SPAN_BITS)
    first = _find_offset(span[0], zone)
    last = _find_offset(span[-1], zone)
    if first == last:
        return first, start_us, last
    return first, span[bisect_left(span, True, key=lambda time_us: _find_offset(time_us, zone) == last)], last


def _find_offset(time_us: int, zone: ZoneInfo) -> timedelta | None:
    try:
        return (_EPOCH + _MICROSECOND * time_us).astimezone(zone).utcoffset()
    except OverflowError:
        return None


def _format_offset(offset: timedelta) -> str:
    return time(tzinfo=timezone(offset)).isoformat().removeprefix("00:00:00")


def _split_nanoseconds(times_ns: pa.Array) -> tuple[pa.Array, pa.Array]:
    """Return `divmod(times_ns, 1000)`. Arrow's division rounds towards zero, which is up for times before 1970."""
    thousand = make_integers([1000])[0]
    times_us = pc.divide(times_ns, thousand)
    is_rounded_up = pc.less(times_ns, pc.multiply(times_us, thousand))
    times_us = pc.subtract(times_us, is_rounded_up.cast(pa.int64()))
    return times_us, pc.subtract(times_ns, pc.multiply(times_us, thousand))

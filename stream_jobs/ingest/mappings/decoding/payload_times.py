"""Parse the timestamps of third-party devices: ISO 8601, or seconds, ms, us or ns since 1970.

Any other text goes to the importer's date parser, which is slower. A date such as 03/04/2024 needs a `time_format`.

Only times from 2000 to 2100 are valid; an unset clock typically reports 1970. A row without a valid time gets the time
of receipt. An import keeps earlier times too.
"""

import datetime as dt
import functools
import re
from collections.abc import Sequence
from typing import Any, NamedTuple, final

from edgewater.errors import RejectError, quote_value
from edgewater.limits import TIME_US_MIN
from edgewater.protocol.time_units import datetime_to_us, guess_time_unit, microseconds_since_1970
from edgewater.system.zone_offsets import ZoneOffsets
from edgewater.system.zone_rules import load_zone
from edgewater.text.date_formats import DAY_US, parse_unambiguous_datetime

VALID_FROM_US = 946_684_800_000_000
VALID_UNTIL_US = 4_102_444_800_000_000
_TEXT_CHARACTERS_MAX = 120
_CLOCK_AHEAD_US = 300_000_000
"""How far a device's clock may be ahead of the server's."""
_LOCAL_EPOCH = dt.datetime(1970, 1, 1)  # noqa: DTZ001 - it is subtracted from local times
_MICROSECOND = dt.timedelta(microseconds=1)


@final
class DstTime(NamedTuple):
    """A local time on a day when the clocks change, and its instants by the offsets before and after the change.

    The instants differ only in the repeated hour of autumn and the skipped hour of spring.
    """

    local_us: int
    first_us: int
    second_us: int

    @property
    def is_repeated(self) -> bool:
        return self.first_us < self.second_us

    @property
    def is_skipped(self) -> bool:
        return self.first_us > self.second_us

    def choose_by_arrival(self, received_us: int) -> int:
        """Return the latest occurrence that had passed on receipt.

        Earlier messages must not decide, because a message that is delivered again has to get the same time.
        """
        is_second = self.first_us < self.second_us <= received_us + _CLOCK_AHEAD_US
        return self.second_us if is_second else self.first_us


class ParsedTimes(NamedTuple):
    times_us: list[int]
    invalid_indexes: list[int]
    has_repeated_time: bool = False


def _parse_number(value: float) -> int | None:
    try:
        return microseconds_since_1970(value)
    except ValueError:
        return None


@functools.cache
def load_offsets(timezone: str) -> ZoneOffsets:
    return ZoneOffsets(dt.UTC if timezone == "UTC" else load_zone(timezone))


def _parse_text(text: str, timezone: str) -> int | DstTime | None:
    text = text.strip()
    if len(text) > _TEXT_CHARACTERS_MAX:
        return None
    try:
        parsed_time = dt.datetime.fromisoformat(text)
    except ValueError:
        return _parse_other_text(text, timezone)
    if parsed_time.tzinfo is not None:
        return datetime_to_us(parsed_time)
    return _local_to_utc((parsed_time - _LOCAL_EPOCH) // _MICROSECOND, timezone)


def _parse_other_text(text: str, timezone: str) -> int | DstTime | None:
    """Parse a text that is not ISO 8601: a number, or a time in one of the importer's formats."""
    try:
        return _parse_number(float(text))
    except ValueError:
        pass
    try:
        local_us, offset_us = parse_unambiguous_datetime(text)
        if offset_us is not None:
            return local_us - offset_us
        return _local_to_utc(local_us, timezone)
    except ValueError, OverflowError:
        return None


def _local_to_utc(local_us: int, timezone: str) -> int | DstTime:
    offsets = load_offsets(timezone)
    offset_us = offsets.by_day[local_us // DAY_US]
    if offset_us is not None:
        return local_us - offset_us
    offset_before, offset_after = offsets.find_both(local_us)
    return DstTime(local_us, local_us - offset_before, local_us - offset_after)


def parse_time(value: object, timezone: str, keeps_old_times: bool = False) -> int | DstTime | None:
    """Return the time in microseconds since 1970 UTC, or None if `value` is not a valid time.

    A string without an offset is interpreted in `timezone`, and gives a DstTime if the clocks change on its day.
    """
    if type(value) is int:  # Most devices count milliseconds or seconds.
        if VALID_FROM_US <= value * 1000 < VALID_UNTIL_US:
            return value * 1000
        if VALID_FROM_US <= value * 1_000_000 < VALID_UNTIL_US:
            return value * 1_000_000

    time = None
    if isinstance(value, str):
        # Treat digits as a number. Eight of them would otherwise be parsed as a date without separators.
        is_digits = value.isascii() and value.isdigit()
        time = _parse_number(float(value)) if is_digits else _parse_text(value, timezone)
    elif isinstance(value, (int, float)) and not isinstance(value, bool):
        time = _parse_number(value)

    earliest_us = TIME_US_MIN if keeps_old_times else VALID_FROM_US
    time_us = time.first_us if type(time) is DstTime else time
    if time_us is not None and earliest_us <= time_us < VALID_UNTIL_US:
        return time
    return None


def is_readable_time(text: str) -> bool:
    """Return True if the text is a number or a time, whether or not that is valid."""
    try:
        dt.datetime.fromisoformat(text)
    except ValueError:
        return text.strip().isdigit() or _parse_text(text, "UTC") is not None
    return True


def is_bare_time(value: object) -> bool:
    """Return True if the value is the text of a time without an offset."""
    if type(value) is not str or value.isdigit() or len(value) > _TEXT_CHARACTERS_MAX:
        return False
    try:
        return dt.datetime.fromisoformat(value).tzinfo is None
    except ValueError:
        # Only a time without an offset depends on the zone.
        return _parse_text(value, "UTC") != _parse_text(value, "Etc/GMT-1")


def parse_time_us(value: object, timezone: str, received_us: int = 0, keeps_old_times: bool = False) -> int | None:
    """Like `parse_time()`, but the time of receipt decides in the repeated hour."""
    time = parse_time(value, timezone, keeps_old_times)
    return time.choose_by_arrival(received_us) if type(time) is DstTime else time


def check_time_format(time_format: str) -> str:
    """Return `time_format`. Raise RejectError if `strptime` cannot read a date with it."""
    example = dt.datetime(2026, 3, 14, tzinfo=dt.UTC)
    try:
        if dt.datetime.strptime(example.strftime(time_format), time_format).date() == example.date():  # noqa: DTZ007 - only the date counts
            return time_format
    except ValueError, re.error:
        pass
    raise RejectError(f"time_format {quote_value(time_format)} gives no date; write one such as %d.%m.%Y %H:%M:%S")


def convert_formatted_time(value: object, time_format: str) -> str | None:
    """Return a time in the `strptime` format `time_format` as ISO 8601, or None if it has another format."""
    if not isinstance(value, (str, int)):
        return None
    try:
        return dt.datetime.strptime(str(value).strip(), time_format).isoformat()  # noqa: DTZ007 - the zone is applied later
    except ValueError:
        return None


def parse_formatted_time_us(value: object, time_format: str, timezone: str) -> int | None:
    """Like `parse_time_us()`, for a time in the `strptime` format `time_format`, unless that is empty."""
    return parse_time_us(convert_formatted_time(value, time_format) if time_format else value, timezone)


def parse_times_us(
    values: Sequence[Any], timezone: str, received_us: Sequence[int], keeps_old_times: bool = False
) -> ParsedTimes:
    """Apply `parse_time_us()` to each value, and use the time of receipt for an invalid one."""
    types = {*map(type, values)}
    if types <= {int, float}:
        low, high = min(values), max(values)
        unit = guess_time_unit(low)
        # If both ends are valid in one unit, so is everything between them.
        if unit == guess_time_unit(high) and parse_time_us(low, timezone) and parse_time_us(high, timezone):
            if unit == "ns":
                return ParsedTimes([int(value // 1000) for value in values], [])
            factor = microseconds_since_1970(1, unit)
            times_us = [value * factor for value in values]
            if float in types:
                times_us = [*map(round, times_us)]
            return ParsedTimes(times_us, [])

    times_us = []
    invalid_indexes = []
    has_repeated_time = False
    for value, at_us in zip(values, received_us, strict=True):
        time = parse_time(value, timezone, keeps_old_times)
        if time is None:
            invalid_indexes.append(len(times_us))
            time = at_us
        elif type(time) is DstTime:
            has_repeated_time |= time.is_repeated
            time = time.choose_by_arrival(at_us)
        times_us.append(time)
    return ParsedTimes(times_us, invalid_indexes, has_repeated_time)

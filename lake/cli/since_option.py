"""Parse the value of `--since`, which is either an age or a point in time."""

from __future__ import annotations

import re
from datetime import UTC, datetime, time, timedelta

from edgewater.errors import RejectError, quote_value
from edgewater.text.durations import match_duration

__all__ = ["parse_since"]

_DATE_PATTERN = re.compile(r"\d{4}-\d\d-\d\d")
_DAY_NAMES = ("today", "yesterday")


def parse_since(text: str, now: datetime, option: str = "--since") -> datetime:
    """Parse `2h` (before `now`), `today`, `yesterday` or an ISO 8601 time. Days start at midnight UTC.

    Raise RejectError, with `option` in the message, if the value is invalid.
    """
    from lake.timestamps import parse_timestamp

    if text in _DAY_NAMES:
        return datetime.combine(now.astimezone(UTC) - timedelta(_DAY_NAMES.index(text)), time(), UTC)
    age_s = match_duration(text.strip().removesuffix(" ago"))
    if age_s is None:
        try:
            return parse_timestamp(f"{text}T00:00Z" if _DATE_PATTERN.fullmatch(text) else text)
        except RejectError as error:
            raise RejectError(f"{option} {quote_value(text)}: {error}; or how long ago, as 30min, 2h or 7d") from None
    try:
        return now - timedelta(seconds=age_s)
    except OverflowError:
        raise RejectError(
            f"{option} {quote_value(text)} is before the calendar begins; give less, or leave it out"
        ) from None

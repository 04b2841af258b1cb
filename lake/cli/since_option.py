"""Parse the value of `--since`, which is either an age or a point in time."""

from __future__ import annotations

import re
from datetime import UTC, datetime, time, timedelta

from edgewater.errors import RejectError, quoted

__all__ = ["parsed_since"]

_AGO = re.compile(r"(\d+(?:\.\d+)?)\s*(s|min|h|d)")
_DATE = re.compile(r"\d{4}-\d\d-\d\d")
_DAYS = ("today", "yesterday")
_SECONDS = {"s": 1, "min": 60, "h": 3600, "d": 86_400}


def parsed_since(text: str, now: datetime, option: str = "--since") -> datetime:
    """Parse `2h` (before `now`), `today`, `yesterday` or an ISO 8601 time. Days start at midnight UTC.

    Raise RejectError, with `option` in the message, if the value is invalid.
    """
    from lake.snapshot import moment

    if text in _DAYS:
        return datetime.combine(now.astimezone(UTC) - timedelta(_DAYS.index(text)), time(), UTC)
    ago = _AGO.fullmatch(text.strip().removesuffix(" ago"))
    if ago is None:
        try:
            return moment(f"{text}T00:00Z" if _DATE.fullmatch(text) else text)
        except RejectError as error:
            raise RejectError(f"{option} {quoted(text)}: {error}; or how long ago, as 30min, 2h or 7d") from None
    try:
        return now - timedelta(seconds=float(ago[1]) * _SECONDS[ago[2]])
    except OverflowError:
        raise RejectError(
            f"{option} {quoted(text)} is before the calendar begins; give less, or leave it out"
        ) from None

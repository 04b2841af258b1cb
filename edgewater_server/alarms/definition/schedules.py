"""Parse weekly schedules such as `22:00-06:00`, `Sat-Sun` and `Mon-Fri 18:00-07:00`."""

import re
from collections.abc import Iterable
from datetime import datetime, timedelta, tzinfo

from edgewater.errors import RejectError, quote_value

_DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_DAY = f"({'|'.join(_DAYS)})"
_TIME = r"((?:[01]?\d|2[0-3]):[0-5]\d|24:00)"
_SCHEDULE_PATTERN = re.compile(f"(?:{_DAY}(?:-{_DAY})?)?(?:{_TIME}-{_TIME})?")
_DAY_MINUTES = 24 * 60
_WEEK_MINUTES = 7 * _DAY_MINUTES


class WeeklySchedule:
    """A set of weekly time spans that supports `at in schedule`.

    A span that crosses midnight belongs to the day on which it starts. The constructor raises RejectError for a string
    that it cannot parse.
    """

    def __init__(self, texts: Iterable[str], zone: tzinfo) -> None:
        self.texts = tuple(texts)
        self.zone = zone
        self._spans: list[tuple[int, int]] = []
        """The start of each span as a minute of the week, and its length in minutes."""
        for text in self.texts:
            match = _SCHEDULE_PATTERN.fullmatch(text.lower().replace(" ", ""))
            if match is None or not match[0]:
                raise RejectError(
                    f'invalid hours {quote_value(text)}: write "22:00-06:00", "Sat-Sun" or "Mon-Fri 18:00-07:00"'
                )

            first_day, last_day, start_time, end_time = match.groups()
            first = _DAYS.index(first_day or "mon")
            last = _DAYS.index(last_day or first_day or "sun")
            start = _parse_minute_of_day(start_time or "0:00")
            end = _parse_minute_of_day(end_time or "0:00")

            minutes = (end - start) % _DAY_MINUTES or _DAY_MINUTES
            day_count = (last - first) % 7 + 1
            for day in range(first, first + day_count):
                self._spans.append((day * _DAY_MINUTES + start, minutes))

    def __eq__(self, other: object) -> bool:
        """Without this, every reload would look like an edit of the receivers that have quiet hours."""
        return isinstance(other, WeeklySchedule) and (self.texts, str(self.zone)) == (other.texts, str(other.zone))

    def __hash__(self) -> int:
        return hash(self.texts)

    def __contains__(self, at: datetime) -> bool:
        minute = self._get_minute_of_week(at)
        return any((minute - start) % _WEEK_MINUTES < minutes for start, minutes in self._spans)

    def _get_minute_of_week(self, at: datetime) -> int:
        local = at.astimezone(self.zone)
        return local.weekday() * _DAY_MINUTES + local.hour * 60 + local.minute

    def list_changes(self, start: datetime, end: datetime) -> list[tuple[datetime, bool]]:
        """Return `start`, then each UTC time up to `end` at which the schedule begins or ends, with `time in self`."""
        changes = [(start, start in self)]
        at = start.replace(second=0, microsecond=0)
        while end - at >= timedelta(minutes=1) and (at := self._find_next_edge(at)) <= end:
            if (at in self) != changes[-1][1]:
                changes.append((at, at in self))
        return changes

    def _find_next_edge(self, at: datetime) -> datetime:
        """Return a later minute before which the schedule does not change."""
        minute = self._get_minute_of_week(at)
        edges = (edge for start, minutes in self._spans for edge in (start, start + minutes))
        step = min((edge - minute - 1) % _WEEK_MINUTES + 1 for edge in edges)
        # Daylight saving time may begin or end in between.
        offset = at.astimezone(self.zone).utcoffset()
        while step > 1 and (at + timedelta(minutes=step)).astimezone(self.zone).utcoffset() != offset:
            step //= 2
        return at + timedelta(minutes=step)

    def describe(self) -> str:
        """Return a string that is equal for equal schedules."""
        return f"{self.zone} {sorted(self._spans)}"


def _parse_minute_of_day(text: str) -> int:
    hour, _, minute = text.partition(":")
    return int(hour) * 60 + int(minute)

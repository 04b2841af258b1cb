"""Parse the times by which users select rows and snapshots."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta, tzinfo

from edgewater.errors import RejectError, quote_value
from edgewater.system.zone_rules import load_zone
from edgewater.text.durations import Purpose, match_duration

__all__ = [
    "MissingZoneError",
    "explain_utc_day",
    "format_time_option",
    "parse_point_in_time",
    "parse_time_option",
    "parse_timestamp",
    "parse_unambiguous_time",
]

_DATE = re.compile(r"\d{4}-\d\d-\d\d")
_AGO = re.compile(r"\sago$", re.IGNORECASE)
_DAYS_AGO = {"today": 0, "yesterday": 1}


class MissingZoneError(RejectError):
    """A time is well formed, but has no time zone."""


def parse_timestamp(value: datetime | str, timezone: str = "UTC") -> datetime:
    """Convert a datetime or an ISO 8601 string to UTC. Raise RejectError if it is invalid or its zone is unknown.

    A time without an offset is local in `timezone`, unless that is UTC, which the user may not have chosen.
    """
    if isinstance(value, str):
        try:
            value = datetime.fromisoformat(value)
        except ValueError:
            raise RejectError(f"{quote_value(value)} is not a time; write it like 2026-01-01T00:00Z") from None
    if value.tzinfo is None and timezone != "UTC":
        return _convert_local_time(value, timezone)
    if value.tzinfo is None:
        raise MissingZoneError(
            f"{value.isoformat()} has no time zone; add one: {value.isoformat()}Z as text, or tzinfo=datetime.UTC"
        )
    return value.astimezone(UTC)


def _convert_local_time(value: datetime, timezone: str) -> datetime:
    first, second = (value.replace(tzinfo=load_zone(timezone), fold=fold) for fold in (0, 1))
    if first.astimezone(UTC) < second.astimezone(UTC):
        raise RejectError(
            f"{value.isoformat()} occurs twice in {timezone}; write {first.isoformat()} or {second.isoformat()}"
        )
    return first.astimezone(UTC)


def parse_point_in_time(text: str, now: datetime, where: str, purpose: Purpose = Purpose.GENERAL) -> datetime:
    """Parse `2h`, `2h ago`, `today`, `yesterday`, a date or an ISO 8601 time. Days start at midnight UTC.

    Raises:
        RejectError: `text` has none of these forms.
        SettingsError: `purpose` refuses the unit of the age. The message starts with `where`.
        OverflowError: The time is outside the calendar.
    """
    text = text.strip()
    if midnight := _find_midnight(text, now, UTC):
        return midnight

    age_s = match_duration(_AGO.sub("", text), where, purpose)
    return parse_timestamp(text) if age_s is None else now - timedelta(seconds=float(age_s))


def _find_midnight(text: str, now: datetime, zone: tzinfo) -> datetime | None:
    """Return the start, in `zone`, of the day that `text` names, or None if it names no day."""
    if text in _DAYS_AGO:
        return datetime.combine(now.astimezone(zone) - timedelta(days=_DAYS_AGO[text]), time(), zone)
    return parse_timestamp(f"{text}T00:00Z").replace(tzinfo=zone) if _DATE.fullmatch(text) else None


def parse_time_option(
    text: str, now: datetime, option: str = "--since", purpose: Purpose = Purpose.GENERAL
) -> datetime:
    """Parse the point in time that a command's `option` names. Raise RejectError, with the option, if it is invalid."""
    argument = f"{option} {quote_value(text)}"
    try:
        return parse_point_in_time(text, now, option, purpose)
    except RejectError as error:
        raise RejectError(f"{argument}: {error}; or how long ago, as 30min, 2h or 7d") from None
    except OverflowError:
        raise RejectError(f"{argument} is before the calendar begins; give less, or leave it out") from None


def parse_unambiguous_time(text: str, now: datetime, option: str, timezone: str) -> datetime:
    """Like `parse_time_option()` for a deletion, but outside UTC refuse what could be meant in `timezone`."""
    zone = load_zone(timezone)
    local_time = _find_midnight(text.strip(), now, zone) if text.strip() in _DAYS_AGO else None
    with suppress(ValueError):  # It is an age, or `parse_time_option()` reports it.
        written_time = datetime.fromisoformat(text.strip())
        local_time = None if written_time.tzinfo else written_time.replace(tzinfo=zone)

    if timezone != "UTC" and local_time is not None:
        raise RejectError(
            f"{option} {quote_value(text)} has no offset, so it could be meant in UTC or in {timezone}; "
            f"for the local time, write {option} {_format_briefly(local_time)}"
        )
    return parse_time_option(text, now, option, Purpose.DELETION)


def explain_utc_day(text: str, now: datetime, option: str, timezone: str) -> str | None:
    """Return a note if the valid time `text` names a day that starts at another moment in `timezone` than in UTC."""
    day = text.strip()
    midnight = _find_midnight(day, now, UTC)
    local_midnight = _find_midnight(day, now, load_zone(timezone))
    if midnight is None or local_midnight is None or midnight == local_midnight:
        return None
    return (
        f"{option} {day} means midnight UTC, which is {format_time_option(midnight, timezone)} in {timezone}; "
        f"for local midnight, write {option} {_format_briefly(local_midnight)}"
    )


def format_time_option(moment: datetime, timezone: str) -> str:
    """Return a time as an option takes it, with the offset of `timezone`, such as `2026-03-01T14:05+01:00`."""
    with suppress(OverflowError):  # At the ends of the calendar, it keeps its own offset.
        moment = moment.astimezone(load_zone(timezone))
    return _format_briefly(moment)


def _format_briefly(moment: datetime) -> str:
    precision = "auto" if moment.second or moment.microsecond else "minutes"
    return moment.isoformat(timespec=precision).replace("+00:00", "Z")

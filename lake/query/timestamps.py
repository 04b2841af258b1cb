"""Parse the times by which users select rows and snapshots."""

import re
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta

from edgewater.errors import RejectError, quote_value
from edgewater.system.zone_rules import load_zone
from edgewater.text.durations import Purpose, match_duration

_DATE = re.compile(r"\d{4}-\d\d-\d\d")
# `fromisoformat()` alone would take `2026-03-01+01:00` for one o'clock, and some Unix times for the 18th century.
_WALL_TIME = re.compile(rf"{_DATE.pattern}([Tt ][\d:.,]+)?")
_AGO = re.compile(r"\sago$", re.IGNORECASE)
_DAYS_AGO = {"today": 0, "yesterday": 1}


class MissingZoneError(RejectError):
    """A time is well formed, but needs an offset to name one moment."""


def parse_timestamp(value: datetime | str, timezone: str = "UTC") -> datetime:
    """Convert a datetime or an ISO 8601 string to UTC. Raise RejectError if it is invalid or its zone is unknown.

    A time without an offset is local in `timezone`, unless that is UTC, which the user may not have chosen.
    """
    if isinstance(value, str):
        value = _parse_iso_time(value)
    if value.tzinfo is None and timezone != "UTC":
        # A program's days may start at a midnight that the clocks skip.
        return _convert_local_time(value, timezone, allows_skipped=True)
    if value.tzinfo is None:
        raise MissingZoneError(
            f"{value.isoformat()} has no time zone; add one: {value.isoformat()}Z as text, or tzinfo=datetime.UTC"
        )
    return value.astimezone(UTC)


def _parse_iso_time(text: str) -> datetime:
    try:
        return datetime.fromisoformat(text)
    except ValueError:
        raise RejectError(f"{quote_value(text)} is not a time; write it like 2026-01-01T00:00Z") from None


def _convert_local_time(value: datetime, timezone: str, *, allows_skipped: bool) -> datetime:
    first, second = (value.replace(tzinfo=load_zone(timezone), fold=fold) for fold in (0, 1))
    is_repeated = first.astimezone(UTC) < second.astimezone(UTC)
    is_skipped = first.astimezone(UTC) > second.astimezone(UTC)
    if is_repeated or (is_skipped and not allows_skipped):
        problem = "occurs twice" if is_repeated else "is skipped by the clocks"
        raise MissingZoneError(
            f"{value.isoformat()} {problem} in {timezone}; write {first.isoformat()} or {second.isoformat()}"
        )
    return first.astimezone(UTC)


def parse_point_in_time(
    text: str, now: datetime, timezone: str, where: str, purpose: Purpose = Purpose.GENERAL
) -> datetime:
    """Parse `2h`, `2h ago`, `today`, `yesterday`, a date or an ISO 8601 time, and return it in UTC.

    Days, and times without an offset, are local in `timezone`.

    Raises:
        MissingZoneError: A time has no offset, and `timezone` is UTC or its clocks repeat or skip that time.
        RejectError: `text` has none of these forms.
        SettingsError: `purpose` refuses the unit of the age. The message starts with `where`.
        OverflowError: The time is outside the calendar.
    """
    text = text.strip()
    if is_local_time(text):
        wall_time = _read_wall_time(text, now, timezone)
        if text in _DAYS_AGO or _DATE.fullmatch(text):
            # This is the first of two midnights, or the moment at which the clocks jump over midnight.
            return wall_time.replace(tzinfo=load_zone(timezone)).astimezone(UTC)
        if timezone != "UTC":
            return _convert_local_time(wall_time, timezone, allows_skipped=False)

    age_s = match_duration(_AGO.sub("", text), where, purpose)
    return parse_timestamp(text) if age_s is None else now - timedelta(seconds=float(age_s))


def is_local_time(text: str) -> bool:
    """Return True for a day or a time without an offset, whose meaning depends on the zone."""
    return text.strip() in _DAYS_AGO or _WALL_TIME.fullmatch(text.strip()) is not None


def _read_wall_time(text: str, now: datetime, timezone: str) -> datetime:
    """Return the naive datetime that a local time names."""
    if text in _DAYS_AGO:
        today = now.astimezone(load_zone(timezone)).date()
        return datetime.combine(today - timedelta(days=_DAYS_AGO[text]), time())
    return _parse_iso_time(text)


def parse_time_option(
    text: str, now: datetime, timezone: str, option: str = "--since", purpose: Purpose = Purpose.GENERAL
) -> datetime:
    """Parse the point in time that a command's `option` names. Raise RejectError, with the option, if it is invalid."""
    argument = f"{option} {quote_value(text)}"
    try:
        return parse_point_in_time(text, now, timezone, option, purpose)
    except RejectError as error:
        raise RejectError(f"{argument}: {error}; or how long ago, as 30min, 2h or 7d") from None
    except OverflowError:
        raise RejectError(f"{argument} is outside the calendar, which has the years 1 to 9999") from None


def parse_deletion_time(text: str, now: datetime, timezone: str, option: str, *, is_confirmed: bool) -> datetime:
    """Parse an option of a command that deletes or replaces data, which refuses an age such as `6M`.

    If `--yes` has confirmed the command, nobody checks its period. Outside UTC, a day or time then needs an offset.
    """
    moment = parse_time_option(text, now, timezone, option, Purpose.DELETION)
    if is_confirmed and timezone != "UTC" and is_local_time(text):
        utc_time = _read_wall_time(text.strip(), now, "UTC").replace(tzinfo=UTC)
        raise RejectError(
            f"{option} {quote_value(text)} has no offset, which --yes needs; "
            f"for {timezone}, write {option} {format_time_option(moment, timezone)}; "
            f"for UTC, write {option} {_format_briefly(utc_time)}"
        )
    return moment


def format_time_option(moment: datetime, timezone: str) -> str:
    """Return a time as an option takes it, with the offset of `timezone`, such as `2026-03-01T14:05+01:00`."""
    with suppress(OverflowError):  # At the ends of the calendar, it keeps its own offset.
        moment = moment.astimezone(load_zone(timezone))
    return _format_briefly(moment)


def _format_briefly(moment: datetime) -> str:
    precision = "auto" if moment.second or moment.microsecond else "minutes"
    return moment.isoformat(timespec=precision).replace("+00:00", "Z")

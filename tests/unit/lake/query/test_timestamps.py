"""Tests of days and local times in options, on the days on which the clocks change."""

from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from edgewater.errors import RejectError
from lake.query.timestamps import parse_deletion_time, parse_time_option

CHICAGO = "America/Chicago"
NOW = datetime(2026, 3, 10, 3, tzinfo=UTC)  # In Chicago, it is still 9 March.


def find_first_moment(day, timezone):
    moment = datetime(day.year, day.month, day.day, tzinfo=UTC) - timedelta(days=1)
    while moment.astimezone(ZoneInfo(timezone)).date() < day:
        moment += timedelta(minutes=15)
    return moment


@pytest.mark.parametrize(
    ("timezone", "day", "hours"),
    [
        ("UTC", date(2026, 3, 8), 24),
        ("Asia/Kolkata", date(2026, 3, 8), 24),
        (CHICAGO, date(2026, 3, 8), 23),
        (CHICAGO, date(2026, 11, 1), 25),
        ("America/Havana", date(2025, 3, 9), 23),  # It has no midnight.
        ("America/Havana", date(2025, 11, 2), 25),  # It has two.
        ("America/Santiago", date(2025, 4, 5), 25),  # Its last hour repeats.
    ],
)
def test_day_starts_at_its_first_moment_however_it_is_named(timezone, day, hours):
    start, end = (find_first_moment(day + timedelta(days), timezone) for days in (0, 1))
    assert parse_time_option(str(day), NOW, timezone) == start
    assert parse_time_option(str(day + timedelta(1)), NOW, timezone) - start == timedelta(hours=hours)

    for now in (start, end - timedelta(seconds=1)):
        assert parse_time_option("today", now, timezone) == start
    assert parse_time_option("yesterday", end, timezone) == start


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("2026-03-08 02:30", "skipped .* write 2026-03-08T02:30:00-06:00 or 2026-03-08T02:30:00-05:00"),
        ("2026-11-01T01:30", "twice .* write 2026-11-01T01:30:00-05:00 or 2026-11-01T01:30:00-06:00"),
        ("2026-03-01+01:00", "has no time zone"),
        ("1701011201230", "has no time zone"),
        ("2026-02-30", "is not a time"),
        ("9999-12-31T23:00", "outside the calendar"),
    ],
)
def test_text_that_names_no_single_moment_is_refused(text, reason):
    with pytest.raises(RejectError, match=f"--since .*{reason}"):
        parse_time_option(text, NOW, CHICAGO)


@pytest.mark.parametrize(
    ("text", "local", "utc"),
    [
        ("2026-03-02", "2026-03-02T00:00-06:00", "2026-03-02T00:00Z"),
        ("2026-07-02 08:30", "2026-07-02T08:30-05:00", "2026-07-02T08:30Z"),
        ("yesterday", "2026-03-08T00:00-06:00", "2026-03-09T00:00Z"),
    ],
)
def test_confirmed_deletion_refuses_a_local_time_and_accepts_both_of_its_spellings(text, local, utc):
    with pytest.raises(RejectError) as refusal:
        parse_deletion_time(text, NOW, CHICAGO, "--to", is_confirmed=True)
    assert str(refusal.value).endswith(f"for {CHICAGO}, write --to {local}; for UTC, write --to {utc}")

    assert parse_deletion_time(text, NOW, CHICAGO, "--to", is_confirmed=False) == datetime.fromisoformat(local)
    for spelling in (local, utc):
        assert parse_deletion_time(spelling, NOW, CHICAGO, "--to", is_confirmed=True) == datetime.fromisoformat(
            spelling
        )


def test_confirmed_deletion_takes_an_age_anywhere_and_a_day_in_utc():
    assert parse_deletion_time("2h", NOW, CHICAGO, "--to", is_confirmed=True) == NOW - timedelta(hours=2)
    assert parse_deletion_time("today", NOW, "UTC", "--to", is_confirmed=True) == NOW.replace(hour=0)

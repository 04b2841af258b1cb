"""Tests of selecting a snapshot by transaction number, timestamp or relative time."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError
from edgewater.system.clock import ManualClock
from lake.query.timestamps import parse_time_option
from lake.snapshots.time_travel import format_record_time, parse_snapshot_selector

NOW_US = 1_790_000_000_000_000
NOW = datetime.fromtimestamp(NOW_US / 1e6, UTC)


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("17", 17),
        (" 17 ", 17),
        ("20260101", 20260101),
        ("10 minutes ago", NOW - timedelta(minutes=10)),
        ("1 minute ago", NOW - timedelta(minutes=1)),
        ("1.5 h ago", NOW - timedelta(minutes=90)),
        ("90s AGO", NOW - timedelta(seconds=90)),
        ("2 days ago", NOW - timedelta(days=2)),
        ("2026-01-01T00:00Z", datetime(2026, 1, 1, tzinfo=UTC)),
        ("2026-01-01 01:00+01:00", datetime(2026, 1, 1, tzinfo=UTC)),
    ],
)
def test_selector_is_parsed_as_a_number_or_a_time(text: str, meant: int | datetime) -> None:
    assert parse_snapshot_selector(text, NOW_US) == meant


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("once", "is not a transaction number or a time; write a number, a time like 2026-01-01T00:00Z, or"),
        ("-1", "is not a transaction number or a time"),
        ("1.5", "is not a transaction number or a time"),
        ("10 months ago", "is not a transaction number or a time"),
        ("99999999999 days ago", "is too long ago"),
        ("999999999 days ago", "is too long ago"),
        ("2026-01-01T00:00", "has no time zone; add one: 2026-01-01T00:00:00Z"),
        ("", "is not a transaction number or a time"),
    ],
)
def test_invalid_selector_is_rejected_with_the_valid_formats(text: str, reason: str) -> None:
    with pytest.raises(RejectError, match=reason):
        parse_snapshot_selector(text, NOW_US)


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("2h", NOW - timedelta(hours=2)),
        ("90s AGO", NOW - timedelta(seconds=90)),
        ("2h\tago", NOW - timedelta(hours=2)),
        ("today", datetime(2026, 9, 21, tzinfo=UTC)),
        ("yesterday", datetime(2026, 9, 20, tzinfo=UTC)),
        ("2026-01-01", datetime(2026, 1, 1, tzinfo=UTC)),
        (" 2026-01-01T00:00Z ", datetime(2026, 1, 1, tzinfo=UTC)),
    ],
)
def test_at_and_since_read_a_time_alike(text: str, meant: datetime) -> None:
    assert parse_snapshot_selector(text, NOW_US) == meant
    assert parse_time_option(text, NOW, "UTC") == meant


def test_time_that_its_zone_moves_out_of_the_calendar_is_rejected() -> None:
    with pytest.raises(RejectError, match="too long ago"):
        parse_snapshot_selector("0001-01-01T00:00+01:00", NOW_US)
    with pytest.raises(RejectError, match="outside the calendar"):
        parse_time_option("0001-01-01T00:00+01:00", NOW, "UTC")


def test_record_time_is_formatted_in_utc_even_if_out_of_range() -> None:
    assert format_record_time(NOW_US + 1_500) == "2026-09-21 14:13:20.001Z"
    assert format_record_time(2**62) == f"{2**62} us"


def test_snapshot_by_time_is_the_last_one_published_by_then(tmp_path: Path) -> None:
    clock = ManualClock(NOW_US)
    here = lake.open(tmp_path, create=True, clock=clock)
    with pytest.raises(
        RejectError, match=r"there was no snapshot yet at 2026-09-21 14:13:20.000Z; nothing is published yet"
    ):
        here.snapshot("0 s ago")
    numbers = []
    for n in range(3):
        clock.advance(60)
        numbers.append(here.commit({"a": pa.table({"n": [n]}), "b": pa.table({"n": [n]})}))
    clock.advance(60)
    assert [len(here.snapshot(NOW + timedelta(seconds=at)).scan("b")) for at in (60, 119, 120, 180, 240)] == [
        1,
        1,
        2,
        3,
        3,
    ]
    assert here.snapshot("90 s ago").transaction == numbers[1]
    assert here.snapshot("2026-09-21T14:15:20Z").transaction == numbers[1]
    assert here.snapshot(str(numbers[0])).transaction == here.snapshot(numbers[0]).transaction == numbers[0]
    kept = (
        rf"kept are those from transaction {numbers[0]} \(2026-09-21 14:14:20.000Z\) to {numbers[2]} \(2026-09-21 14:16"
    )
    with pytest.raises(RejectError, match=r"there was no snapshot yet at 2026-09-21 14:14:19.000Z; " + kept):
        here.snapshot(NOW + timedelta(seconds=59))
    with pytest.raises(
        RejectError, match=r"2026-09-21 14:17:21.000Z is in the future, it is 2026-09-21 14:17:20.000Z; " + kept
    ):
        here.snapshot(NOW + timedelta(seconds=241))
    with pytest.raises(RejectError, match="has no time zone"):
        here.snapshot(datetime(2026, 9, 21))  # noqa: DTZ001 - that is the point
    clock.advance(3600)
    here.commit({"a": pa.table({"n": [3]})})
    assert here.snapshot("1 minute ago").transaction == numbers[2]  # the newest one then, for an hour
    assert len(here.snapshot("1 minute ago").scan("a")) == 3
    kept = rf"kept are those from transaction {numbers[2]} "
    with pytest.raises(RejectError, match=rf"not kept any more: those older than 3600 s are forgotten; {kept}"):
        here.snapshot(NOW + timedelta(seconds=60))
    with pytest.raises(RejectError, match=rf"not kept any more: those up to {numbers[1]} .*; {kept}"):
        here.snapshot(numbers[0])

"""Which values date a message or a function's dict, although nobody named their key."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pandas as pd
import pytest

from edgewater.protocol.own_times import Allowance, find_own_time, read_own_time, survey_samples

NOW = datetime(2026, 3, 14, 12, tzinfo=UTC)
NOW_S = int(NOW.timestamp())
NOW_US = NOW_S * 1_000_000
HOUR_AGO_US = NOW_US - 3_600_000_000


@pytest.mark.parametrize(
    "value",
    [
        "2026-03-14T11:00:00Z",
        "2026-03-14 16:30:00+05:30",
        "Sat, 14 Mar 2026 06:00:00 -0500",
        datetime(2026, 3, 14, 6, tzinfo=ZoneInfo("America/Chicago")),
        pd.Timestamp("2026-03-14T11:00Z"),
    ],
)
def test_recent_time_with_an_offset_counts(value):
    assert read_own_time(value, NOW_US) == HOUR_AGO_US


@pytest.mark.parametrize(
    "value",
    ["2026-03-14T11:00:00", "2026-03-14", "11:00Z", "soon", "", "\ud800", NOW.replace(tzinfo=None), pd.NaT, None, True,
     [NOW], float("nan"), float("inf"), 10**400, 15 * 86_400_000, "0001-01-01T00:00+14:00"],
    ids=lambda value: ascii(value)[:30],
)  # fmt: skip
def test_value_that_names_no_recent_instant_does_not_count(value):
    assert read_own_time(value, NOW_US, Allowance(numbers=True, future=True)) is None


@pytest.mark.parametrize(("edge", "outward"), [(datetime(2025, 1, 1, tzinfo=UTC) - NOW, -1), (timedelta(minutes=1), 1)])
def test_time_counts_from_2025_to_a_minute_ahead(edge, outward):
    assert read_own_time(NOW + edge, NOW_US) == NOW_US + edge.total_seconds() * 1_000_000
    assert read_own_time(NOW + edge + timedelta(microseconds=outward), NOW_US) is None


@pytest.mark.parametrize("number", [NOW_S - 3600, NOW_S - 3600.0, (NOW_S - 3600) * 1000, HOUR_AGO_US * 1000])
def test_number_counts_only_among_several_samples(number):
    assert find_own_time({"ts": number}, NOW_US) is None
    assert find_own_time({"ts": number}, NOW_US, survey_samples([{"ts": number}] * 2, NOW_US)) == ("ts", HOUR_AGO_US)


def test_first_key_with_such_a_time_wins():
    fields = {"timestamp": NOW, "time": "2026-03-14T11:00Z", "ts": 12, "created": NOW}
    assert find_own_time(fields, NOW_US) == ("time", HOUR_AGO_US)
    assert find_own_time({"created": NOW, "Time": NOW, "meta": {"ts": NOW}}, NOW_US) is None

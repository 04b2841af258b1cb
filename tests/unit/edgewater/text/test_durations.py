"""Every place that takes a duration accepts the same notations."""

from datetime import UTC, datetime, timedelta

import pytest

from edgewater.errors import RejectError, SettingsError
from edgewater.settings.values import convert_setting
from edgewater.text.durations import parse_duration_seconds
from lake.compaction.retention_policy import parse_retention
from lake.query.timestamps import parse_time_option
from lake.snapshots.time_travel import parse_snapshot_selector

NOW = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("7 days", 604_800),
        ("1w", 604_800),
        ("1.5 Hours", 5400),
        ("90min", 5400),
        ("1h30min", 5400),
        ("1 d 2 h 5 s", 93_605),
        ("7200000ms", 7200),
        ("3600 sec", 3600),
        ("2y", 63_072_000),
    ],
)
def test_duration_means_the_same_in_jobs_settings_retention_and_options(text, seconds):
    start = NOW - timedelta(seconds=seconds)
    assert parse_duration_seconds(text) == seconds
    assert convert_setting(float, "kept_s", text, "here") == seconds
    assert convert_setting(int, "kept_ms", text, "here") == seconds * 1000
    assert parse_retention(f"readings={text}") == {"readings": seconds}
    assert parse_time_option(text, NOW, "UTC") == start
    assert parse_snapshot_selector(f"{text} ago", int(NOW.timestamp()) * 10**6) == start


@pytest.mark.parametrize(
    "text", ["soon", "7", "-1 d", "2 months", "2 h 1 d", "1h1h", "1y6m", "1h30", "1h-5m", "9" * 5000 + "s"]
)
def test_invalid_duration_is_rejected(text):
    with pytest.raises(RejectError, match="is not a duration"):
        parse_duration_seconds(text)


@pytest.mark.parametrize("age", ["60m", "60 M", "1h30m"])
def test_retention_rejects_the_unit_m(age):
    """Taking 60 months for 60 minutes would delete nearly all rows."""
    with pytest.raises(SettingsError, match="minutes or months"):
        parse_retention(f"readings={age}")

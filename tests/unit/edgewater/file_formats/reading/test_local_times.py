"""Convert a file's local times to UTC."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from edgewater.errors import SettingsError
from edgewater.file_formats.reading.local_times import LocalTimes, parse_timezone
from edgewater.system.repeated_hour import SeriesOrder


def to_local_us(time: datetime) -> int:
    return int(time.replace(tzinfo=UTC).timestamp()) * 10**6


@pytest.mark.parametrize("block_rows", [1, 7, 10_000])
@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/Santiago", "Australia/Lord_Howe"])
def test_clock_readings_of_spring_and_autumn_give_their_instants_in_any_blocks(zone, block_rows):
    days = ("2025-03-29", "2025-04-05", "2025-09-06", "2025-10-04", "2025-10-25")
    starts_s = [int(datetime.fromisoformat(f"{day}T00Z").timestamp()) for day in days]
    instants_s = [start_s + step_s for start_s in starts_s for step_s in range(0, 2 * 86_400, 600)]
    local = [to_local_us(datetime.fromtimestamp(at_s, ZoneInfo(zone))) for at_s in instants_s]

    times = LocalTimes(zone, SeriesOrder())
    converted = []
    for start in range(0, len(local), block_rows):
        converted += times.to_utc(local[start : start + block_rows], None)
    assert converted == [at_s * 10**6 for at_s in instants_s]


def test_skipped_time_is_invalid_and_its_distance_from_the_change_is_noted():
    times = LocalTimes("Europe/Berlin", SeriesOrder())
    assert times.to_utc([to_local_us(datetime.fromisoformat("2025-03-30 02:30"))], None) == [None]
    assert (times.gap_us, times.gap_text, times.winter_offset_hours) == (1800 * 10**6, "2025-03-30 02:30:00", 1)


def test_zone_name_with_hundreds_of_dots_is_a_settings_error() -> None:
    """The standard library tries to import each part as a module, and raises RecursionError."""
    with pytest.raises(SettingsError, match="no time zone"):
        parse_timezone("a." * 500 + "/b")

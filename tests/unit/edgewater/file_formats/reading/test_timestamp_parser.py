"""Timestamps and time zones in replayed files."""

from pathlib import Path

import pytest

from edgewater.errors import SettingsError, StopError
from tests.support.data.replay_files import open_replay_file, reasons

NOON = 1_706_702_400_000_000
"""2024-01-31 12:00 UTC."""


def time_of(folder: Path, cell: str, **options: str) -> int:
    """Return a row's timestamp in microseconds. Raise ValueError with the reason if it is invalid."""
    file, _ = open_replay_file(folder, f't,a\n"{cell}",1\n', **options)
    (part,) = file.read_blocks(10)
    if part.bad:
        raise ValueError(part.bad[0].reason)
    return part.rows[0].ts_us


@pytest.mark.parametrize(
    ("cell", "us"),
    [
        ("2024-01-31T12:00:00Z", NOON),
        ("2024-01-31T13:00:00+01:00", NOON),
        (" 2024-01-31 12:00:00.000001 ", NOON + 1),
        ("2024-01-31T12:00", NOON),
        ("2024-01-31", NOON - 43_200_000_000),
        ("2024-01-31T12:00:00.123456789Z", NOON + 123_456),
        ("1706702400", NOON),
        ("1706702400.25", NOON + 250_000),
        ("1706702400000", NOON),
        ("1706702400000001", NOON + 1),
        ("1706702400000001999", NOON + 1),
        ("-1", -1_000_000),
    ],
)
def test_iso_and_numeric_timestamps_are_parsed(tmp_path: Path, cell: str, us: int) -> None:
    assert time_of(tmp_path, cell) == us


@pytest.mark.parametrize(
    "cell", ["", "yesterday", "2024-13-01", "2024-01-31T25:00", "nan", "inf", "1_000", "--5", "9" * 70, "x" * 100]
)
def test_invalid_timestamp_rejects_its_row_with_a_reason(tmp_path: Path, cell: str) -> None:
    file, _ = open_replay_file(tmp_path, f"t,a\n2024-01-31T12:00:00,1\n{cell},2\n2024-01-31T12:00:00,3\n")
    assert list(reasons(file)) == [3]
    assert "time" in reasons(file)[3]


@pytest.mark.parametrize(("unit", "us"), [("s", 1_000_000), ("ms", 1000), ("us", 1), ("ns", 0)])
def test_explicit_time_unit_overrides_the_magnitude(tmp_path: Path, unit: str, us: int) -> None:
    assert time_of(tmp_path, "1", time_unit=unit) == us


def test_timezone_option_applies_only_to_naive_timestamps(tmp_path: Path) -> None:

    def read(cell: str) -> int:
        return time_of(tmp_path, cell, timezone="Europe/Berlin")

    assert read("2024-01-31T13:00:00") == NOON
    assert read("2024-07-01 14:00") == 1_719_835_200_000_000
    assert read("2024-01-31T12:00:00Z") == NOON
    assert read("1706702400") == NOON


def test_repeated_dst_hour_is_the_chosen_one_and_skipped_hour_is_an_error(tmp_path: Path) -> None:
    berlin = {"timezone": "Europe/Berlin"}
    first = time_of(tmp_path, "2024-10-27T02:30:00", repeated_hour="first", **berlin)
    assert first == time_of(tmp_path, "2024-10-27T00:30:00Z")
    with pytest.raises(StopError, match=r"does not exist in Europe/Berlin(.|\n)*--timezone Etc/GMT-1"):
        time_of(tmp_path, "2024-03-31T02:30:00", **berlin)


@pytest.mark.parametrize(("name", "hint"), [("Europe/Berlln", "Europe/Berlin"), ("berlin", "Europe/Berlin")])
def test_unknown_zone_suggests_similar_names(tmp_path: Path, name: str, hint: str) -> None:
    with pytest.raises(SettingsError, match=hint):
        time_of(tmp_path, "2024-01-31", timezone=name)
    with pytest.raises(SettingsError, match="no time zone"):
        time_of(tmp_path, "2024-01-31", timezone="../../etc/passwd")

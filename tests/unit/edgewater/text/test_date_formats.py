"""Parsing times of day."""

import pytest

from edgewater.text.date_formats import SECOND_US, parse_time_of_day


@pytest.mark.parametrize(
    ("text", "time"),
    [
        ("8", "08:00:00"), ("8:00", "08:00:00"), ("08.15", "08:15:00"), ("8h30", "08:30:00"), ("0815", "08:15:00"),
        ("081530", "08:15:30"), ("123", "01:23:00"), ("8 am", "08:00:00"), ("8PM", "20:00:00"), ("12 a.m.", "00:00:00"),
        ("12:30 pm", "12:30:00"), ("13:00 PM", "13:00:00"), ("24:00", "24:00:00"), ("08:00-09:00", "08:00:00"),
        ("23:00-00:00", "23:00:00"), ("23:59:60", "24:00:00"),
    ],
)  # fmt: skip
def test_time_of_day_is_parsed_in_every_format(text: str, time: str) -> None:
    hour, minute, second = map(int, time.split(":"))
    assert parse_time_of_day(text) == ((hour * 60 + minute) * 60 * SECOND_US + second * SECOND_US, None)


@pytest.mark.parametrize("text", ["", "25:00", "24:01", "8:60", "8:00:61", "8 xm", "1234567"])
def test_out_of_range_time_of_day_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="is not a time of day"):
        parse_time_of_day(text)

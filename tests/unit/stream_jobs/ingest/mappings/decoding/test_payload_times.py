"""Test parsing the timestamps of third-party devices."""

import pytest

from stream_jobs.ingest.mappings.decoding.payload_times import parse_time_us

AT_US = 1_767_319_445_000_000


@pytest.mark.parametrize(
    "value",
    [
        "2026-01-02T02:04:05Z", "2026-01-02T03:04:05+01:00", "2026-01-02 02:04:05", "20260102T020405Z",
        1767319445, 1767319445.0, 1767319445000, AT_US, AT_US * 1000, "1767319445", "1767319445000", "1767319445.000",
    ],
)  # fmt: skip
def test_every_format_of_the_same_time_parses_alike(value: object) -> None:
    assert parse_time_us(value, "UTC") == AT_US


def test_time_without_an_offset_uses_the_mappings_timezone() -> None:
    assert parse_time_us("2026-01-02T03:04:05", "Europe/Vienna") == AT_US
    assert parse_time_us("2026-07-02T04:04:05", "Europe/Vienna") == parse_time_us(
        "2026-07-02T02:04:05Z", "Europe/Vienna"
    )


@pytest.mark.parametrize(
    "value",
    [None, True, "", "soon", "1970-01-01T00:33:28", 0, -1, 5, 1e300, float("nan"), float("inf"), 10**400, [], {},
     "9999-12-31T23:59:59-23:59", "0001-01-01T00:00:00+23:59", "x" * 100, "nan", "1e400", "²"],
)  # fmt: skip
def test_invalid_time_gives_none(value: object) -> None:
    assert parse_time_us(value, "UTC") is None
    assert parse_time_us(value, "Europe/Vienna") is None


@pytest.mark.parametrize(
    "text",
    [
        "2026-01-02 02:04:05.000000000 +0000 UTC",
        "/Date(1767319445000)/",
        "Fri, 02 Jan 2026 02:04:05 GMT",
        "Fri Jan 02 2026 03:04:05 GMT+0100 (Central European Standard Time)",
        "2026/01/02 03:04:05",
        "2 January 2026 03:04:05",
    ],
)
def test_other_formats_of_the_importer_are_read(text):
    assert parse_time_us(text, "Europe/Vienna") == AT_US


@pytest.mark.parametrize(
    "text",
    [
        "02/01/2026 03:04:05",
        "13/01/2026 03:04:05",
        "02.01.2026 03:04:05",
        "26-01-02 03:04:05",
        "26-Jan-02 03:04:05",
        "03:04:05 02/01/2026",
        "2026-01-02 03:04:05 CST",
    ],
)
def test_time_with_an_open_date_order_or_zone_is_not_guessed(text):
    assert parse_time_us(text, "UTC") is None


@pytest.mark.parametrize(("value", "time_us"), [(0, 0), ("1969-12-31T23:59:59Z", -1_000_000), (86_400, 86_400_000_000)])
def test_time_before_2000_is_valid_only_if_old_times_are_kept(value, time_us):
    assert parse_time_us(value, "UTC") is None
    assert parse_time_us(value, "UTC", keeps_old_times=True) == time_us


@pytest.mark.parametrize(
    "text",
    ["2026-01-02T04:04:05+01:00[Europe/Berlin]", "2026-01-02 11:04:05 +0800 CST", "02/Jan/2026:04:04:05 +0100"],
)
def test_offset_decides_a_time_that_also_names_its_zone(text: str) -> None:
    assert parse_time_us(text, "America/Chicago") == 1_767_323_045_000_000

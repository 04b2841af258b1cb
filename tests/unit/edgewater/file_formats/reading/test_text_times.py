"""Parse columns of times that are written as text."""

from datetime import UTC, datetime

import pytest

from edgewater.file_formats.reading.text_times import TextTimeParser


@pytest.mark.parametrize("zone", ["", "Z", "+05:30"])
@pytest.mark.parametrize("clocks", [("08:00:01", "08:00:02.250"), ("08:00", "09:30")])
def test_uniform_column_gives_the_times_of_the_standard_library(clocks, zone):
    cells = [f"2024-03-13T{clock}{zone}" for clock in clocks]
    times = [datetime.fromisoformat(cell) for cell in cells]
    expected_us = [round(time.replace(tzinfo=time.tzinfo or UTC).timestamp() * 10**6) for time in times]
    assert TextTimeParser("").parse_uniform([cells]) == (expected_us, bool(zone))


@pytest.mark.parametrize("other", ["2024-03-13 08:00:02Z", "2024-03-13 25:00:00", ""])
def test_column_with_a_cell_of_another_kind_is_not_uniform(other):
    assert TextTimeParser("").parse_uniform([["2024-03-13 08:00:01", other]]) is None


@pytest.mark.parametrize(("order", "day"), [("dmy", 31), ("mdy", 1)])
def test_row_is_parsed_in_the_given_order_of_dates(order, day):
    assert TextTimeParser(order).parse_row(["01/02/1970", "00:00:01"]) == ((day * 86_400 + 1) * 10**6, None)

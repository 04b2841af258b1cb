"""Parse timestamps that are numbers."""

import pytest

from edgewater.file_formats.reading.numeric_times import parse_numeric_times


@pytest.mark.parametrize(
    ("cell", "unit", "elapsed_us"),
    [
        ("1,5", "s", 1_500_000),
        ("1999", "ns", 1),
        ("25", "ticks", 2),
        ("0.3333", "days", 28_797_000_000),
        ("0.333333", "days", 8 * 3_600_000_000),
    ],
)
def test_number_counts_its_unit_from_the_start(cell, unit, elapsed_us):
    assert parse_numeric_times([cell], unit, 1000) == [1000 + elapsed_us]


def test_invalid_number_leaves_the_other_rows_valid():
    assert parse_numeric_times(["", "nan", "inf", "1e20", "2"], "s", 0) == [None, None, None, None, 2_000_000]

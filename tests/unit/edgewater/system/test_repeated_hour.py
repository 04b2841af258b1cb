"""Tell the two occurrences of autumn's repeated hour apart."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from edgewater.system.repeated_hour import RepeatedHour, SeriesOrder
from edgewater.system.zone_offsets import ZoneOffsets

DAY = int(datetime.fromisoformat("2025-10-26T00Z").timestamp()) // 86_400


@pytest.mark.parametrize(
    ("clocks", "order", "folds"),
    [
        ("01:00 02:00 02:00 03:00", SeriesOrder(), [0, 0, 1, 0]),
        ("01:50 02:10 02:10 02:50 02:10 02:10", SeriesOrder(), [0, 0, 0, 0, 1, 1]),
        ("03:00 02:30 02:00 02:30 02:00", SeriesOrder(descending=True, twice=(DAY,)), [0, 1, 1, 0, 0]),
        ("03:00 02:30 02:00 01:30", SeriesOrder(descending=True), [0, 0, 0, 0]),
        ("02:50 02:10", SeriesOrder(descending=True, opposite_series=("a",), twice=(DAY,)), [0, 1]),
    ],
)
def test_series_changes_its_occurrence_where_it_steps_back(clocks, order, folds):
    hour = RepeatedHour(ZoneOffsets(ZoneInfo("Europe/Berlin")), order)
    times_s = [int(datetime.fromisoformat(f"2025-10-26T{clock}Z").timestamp()) for clock in clocks.split()]
    assert [hour.resolve_fold("a", time_s * 10**6) for time_s in times_s] == folds

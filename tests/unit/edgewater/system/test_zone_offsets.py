"""Look up a zone's offsets at local times."""

from datetime import date
from zoneinfo import ZoneInfo

from edgewater.system import zone_offsets
from edgewater.system.zone_offsets import HOUR_US, ZoneOffsets


def test_only_the_days_of_a_change_have_no_offset_and_the_cache_is_bounded(monkeypatch):
    monkeypatch.setattr(zone_offsets, "_CACHE_SIZE_MAX", 10)
    offsets = ZoneOffsets(ZoneInfo("Europe/Berlin"))
    new_year, spring, autumn = ((date(2025, *day) - date(1970, 1, 1)).days for day in ((1, 1), (3, 30), (10, 26)))

    expected = [HOUR_US] * (spring - new_year) + [None] + [2 * HOUR_US] * (autumn - spring - 1) + [None, HOUR_US]
    assert [offsets.by_day[day] for day in range(new_year, autumn + 2)] == expected
    assert len(offsets.by_day) <= 10

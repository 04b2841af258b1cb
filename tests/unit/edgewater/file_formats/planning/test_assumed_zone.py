"""A stored plan records in a note that its zone is assumed, so rewording that note must not go unnoticed."""

from msgspec.structs import replace

from edgewater.file_formats.plan import Plan, TableFormat, TimePlan
from edgewater.file_formats.planning.assumed_zone import has_assumed_zone


def test_assumed_zone_is_recognized_in_plan_stored_by_earlier_release():
    plan = Plan(table=TableFormat(format="csv"), time=TimePlan(indexes=(0,), zone="Europe/Berlin"), columns=())
    stored_note = "the file's times have no zone: they are taken as Europe/Berlin (--timezone)"

    assert has_assumed_zone(replace(plan, notes=(stored_note,)))
    assert not has_assumed_zone(plan)

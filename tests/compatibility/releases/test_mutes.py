"""A release's mutes and notes continue, with the users who set them. See `write_mutes_sample.py`."""

from datetime import timedelta

import pytest

from edgewater_server.alarms.tracking.table import mute_alarm, read_mutes
from lake.commits import open_commits
from tests.compatibility.releases.add_release import FIRST_DAY
from tests.compatibility.releases.samples import releases_with, unpacked

NOW = FIRST_DAY + timedelta(minutes=30)


@pytest.fixture(params=releases_with("mutes.tar.xz"), ids=lambda release: release.name)
def lake(request, tmp_path):
    with open_commits(unpacked(request.param, "mutes", tmp_path) / "data/lake") as commits:
        yield commits


def read_alarms(lake):
    """Return the alarms in their order, each with the mute that applies to it at NOW."""
    snapshot = lake.snapshot()
    mutes = read_mutes(snapshot, NOW)
    return [mutes.apply(row) for row in snapshot.query("FROM edgewater_alarms ORDER BY alarm").dicts()]


def test_mute_of_an_ended_alarm_covers_the_next_and_each_action_has_its_user(lake):
    ended, unmuted, returned = read_alarms(lake)

    assert (ended["state"], returned["state"], returned["muted_by"]) == ("ended", "raised", "anna")
    assert returned["muted_until"] == ended["muted_until"]
    assert FIRST_DAY < returned["muted_until"] - timedelta(hours=8) < NOW
    assert unmuted["muted_until"] < NOW
    assert (unmuted["unmuted_by"], unmuted["noted_by"], unmuted["note"]) == ("anna", "anna", "a delivery")


def test_unmuting_the_later_alarm_ends_the_mute_of_the_release(lake):
    mute_alarm(lake, 3, "ben", 0, NOW)

    assert read_mutes(lake.snapshot(), NOW).list_ends() == {}
    returned = read_alarms(lake)[-1]
    assert (returned["muted_by"], returned["unmuted_by"]) == ("anna", "ben")

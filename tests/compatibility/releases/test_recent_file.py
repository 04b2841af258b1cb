"""The rows that a release's killed agent left in its recent file reach the spool. See `write_recent_sample.py`."""

from contextlib import closing

import pytest

from edge_agent.uplink.recent_recovery import store_recent_batches
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import ManualClock
from tests.compatibility.releases.add_release import SECOND_DAY
from tests.compatibility.releases.samples import releases_with, unpacked
from tests.compatibility.releases.write_recent_sample import DEVICES, ONLY_IN_FILE, decode_numbers, open_recent_file
from tests.support.data.spooled import open_spool


def list_spooled_numbers(spool):
    messages = [held.message for session in spool.list_sessions() for held in spool.read(session.epoch, 1, 1 << 20, 99)]
    return [number for message in messages for number in decode_numbers(message)]


@pytest.mark.parametrize("device", DEVICES)
@pytest.mark.parametrize("release", releases_with("recent.tar.xz"), ids=lambda release: release.name)
def test_live_and_held_batches_are_stored_once_even_if_the_file_is_read_twice(release, device, tmp_path):
    folder = unpacked(release, "recent", tmp_path) / device
    clock = ManualClock(datetime_to_us(SECOND_DAY))
    with closing(open_spool(folder, device=device, clock=clock)) as spool:
        stored = list_spooled_numbers(spool)
    assert not {*stored} & {*ONLY_IN_FILE}

    for _ in range(2):
        with closing(open_spool(folder, device=device, clock=clock)) as spool:
            store_recent_batches(spool, open_recent_file(folder))

    with closing(open_spool(folder, device=device, clock=clock)) as spool:
        assert [number for number in list_spooled_numbers(spool) if number not in stored] == ONLY_IN_FILE

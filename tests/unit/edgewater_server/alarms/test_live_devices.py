"""A mapping's list of devices tells a device's own report from a retained message."""

import time

import pytest

from edgewater.status.ingest import DevicesStatus, MappingStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.alarms.controls.live_devices import LiveDevices


@pytest.mark.parametrize(
    ("measured_after_s", "arrived_after_s", "is_live"),
    [(0, 0.505, True), (0, 10, True), (5, 0.505, True), (20, 20.505, False)],
    ids=["usual batch", "slow batch", "clock ahead", "retained"],
)
def test_report_is_live_although_it_has_waited_in_a_batch(tmp_path, measured_after_s, arrived_after_s, is_live):
    seen_s = time.time() - 60
    plug = {"device": "plug", "seen_at": seen_s, "rows": 1, "mapping": "tasmota"}
    StatusFile(tmp_path / "run", "mapping-devices").write(DevicesStatus(known=1, devices=[plug]))
    StatusFile(tmp_path / "run", "mapping").write(MappingStatus(ready=True, state="running"))

    assert LiveDevices(tmp_path).was_heard("plug", seen_s + measured_after_s, seen_s + arrived_after_s) is is_live

"""Which services count as disconnected, so that a device's silence proves nothing."""

import pytest

from edgewater.status.ingest import MappingStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.alarms.silence.ingest_status import list_disconnected_services, read_ingest_status


@pytest.mark.parametrize(
    ("fields", "disconnected"),
    [({"ready": False}, ["mapping"]), ({"ready": True, "stalled": "MQTT messages wait"}, [])],
)
def test_service_is_disconnected_by_its_readiness_whatever_its_text(tmp_path, fields, disconnected):
    StatusFile(tmp_path / "run", "mapping").write(MappingStatus(state="running", **fields))

    assert list_disconnected_services(read_ingest_status(tmp_path, needs_devices=False)) == disconnected

"""Version 1 of the records in `edgewater.status` stays readable, since services are upgraded one by one."""

from pathlib import Path

from edgewater.protocol.health_reports import make_report
from stream_jobs.presence.tracker import PresenceRecord
from stream_jobs.shared_status.records import decode_devices, decode_record, decode_status

GOLDEN = Path(__file__).parent / "status"


def test_version_1_status_is_read_correctly() -> None:
    record = decode_record((GOLDEN / "v1-status.bin").read_bytes())
    assert (record.kind, record.name, record.instance, record.host) == ("status", "bridge-1", "00ff", "box")
    assert (record.uptime_s, record.clock_offset_s, record.memory_bytes) == (12.5, -3.0, 1024)
    assert decode_status(record.body) == {"pid": 1, "ready": True}


def test_version_1_device_list_is_read_correctly() -> None:
    record = decode_record((GOLDEN / "v1-devices.bin").read_bytes())
    assert (record.at_s, record.number, record.part, record.parts, record.is_complete) == (1_700_000_060, 9, 2, 3, True)
    assert decode_devices(record.body) == [
        PresenceRecord(
            device="pump",
            seen_us=1_700_000_000_000_000,
            rows=40,
            usual_ms=10_000,
            regular=False,
            silent=True,
            ended=False,
            indirect=True,
            clock_offset_us=-7,
            report=make_report(time_us=5, backlog_batches=2, backlog_bytes=300, rows_dropped=4, problem="disk full"),
            reported_us=1_699_999_999_000_000,
        )
    ]

"""The record of sent readings is bounded, and outlasts damage to its file."""

from stream_jobs.ingest.mappings.liveness import sent_readings
from stream_jobs.ingest.mappings.liveness.sent_readings import SentReadings


def send(record, devices, at_us=1):
    for device in devices:
        record.note_values([(device, "power", 9.0, at_us, at_us)])
        record.save()


def list_saved(path):
    record = SentReadings(path, print)
    return [device for device in "abc" if record.list_readings(device)]


def test_torn_line_is_reported_and_costs_no_other_reading(tmp_path):
    path = tmp_path / "sent"
    send(SentReadings(path, print), "ab")
    path.write_bytes(path.read_bytes()[:-5])
    alerts = []
    send(SentReadings(path, alerts.append), "c")
    assert (list_saved(path), len(alerts)) == (["a", "c"], 1)


def test_least_recent_device_gives_way_at_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(sent_readings, "READINGS_MAX", 2)
    alerts = []
    record = SentReadings(tmp_path / "sent", alerts.append)
    send(record, "abac")
    record.save_all()
    assert (list_saved(tmp_path / "sent"), len(alerts)) == (["a", "c"], 1)


def test_deleted_device_leaves_the_file_unless_it_has_sent_since(tmp_path):
    record = SentReadings(tmp_path / "sent", print)
    send(record, "abc")
    send(record, "b", at_us=9)
    record.forget_deleted({"a": 5, "b": 5})
    assert list_saved(tmp_path / "sent") == ["b", "c"]

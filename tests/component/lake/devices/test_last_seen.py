"""Devices stay listed when they are in none of the newest files."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

import lake
from lake.devices import last_seen
from lake.devices.last_seen import SeenDevice, list_seen_devices
from lake.snapshot import unwrap_snapshot


def send(data_lake, device, table, last, value=1.0):
    times = [last - timedelta(minutes=minutes) for minutes in range(10)]
    rows = [{"device": device, "name": "level", "value": value, "ts": ts, "received_at": ts} for ts in times]
    if table == "vibration":
        rows = [{**row, "unset_clock": ""} for row in rows]
    with data_lake.transaction() as change:
        change.append(table, rows)


@pytest.fixture
def hour():
    return datetime.now(UTC).replace(minute=0, second=0, microsecond=0)


@pytest.mark.parametrize("has_summaries", [False, True])
def test_quiet_devices_keep_their_time_and_readings(tmp_path, monkeypatch, hour, has_summaries):
    with lake.open(tmp_path, create=True) as data_lake:
        with data_lake.transaction() as change:  # This file lacks the column `device`.
            change.append("vibration", [{"ts": hour - timedelta(days=90)}])
        for table, value in (("readings", 1.0), ("readings_text", "on"), ("vibration", 1.0)):
            send(data_lake, f"quiet-{table}", table, hour - timedelta(days=80), value)
        if has_summaries:
            monkeypatch.setattr("lake.maintenance.summary_writer.ROWS_MIN", 1)
            data_lake.maintain()
            assert unwrap_snapshot(data_lake.snapshot()).summaries("readings")
        for table, value in (("readings", 1.0), ("readings_text", "on"), ("vibration", 1.0)):
            send(data_lake, "busy", table, hour, value)
        complete, _ = list_seen_devices(unwrap_snapshot(data_lake.snapshot()))

        monkeypatch.setattr(last_seen, "ROWS_READ_MAX", 1)
        devices, _ = list_seen_devices(unwrap_snapshot(data_lake.snapshot()))

    assert devices.pop("busy") == complete.pop("busy")
    del complete[""]
    assert len(devices) == 3
    assert devices == {name: replace(device, rows=0) for name, device in complete.items()}


def test_quiet_device_stays_listed_when_its_readings_have_expired(tmp_path, monkeypatch, hour):
    monkeypatch.setattr(last_seen, "ROWS_READ_MAX", 1)
    monkeypatch.setattr("lake.maintenance.hourly_rollup.SOURCE_ROWS_MIN", 1)
    last = hour - timedelta(days=80)

    with lake.open(tmp_path, create=True) as data_lake:
        send(data_lake, "quiet", "readings", last)
        data_lake.maintain({"readings": 30 * 86_400})
        assert data_lake.snapshot().rows("readings") == 0
        send(data_lake, "busy", "readings", hour)
        devices, _ = list_seen_devices(unwrap_snapshot(data_lake.snapshot()))

    assert devices["quiet"] == SeenDevice("quiet", last.timestamp(), 0, ["level"])

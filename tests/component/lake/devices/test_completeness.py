"""Tests of the report on how far the lake is complete for each device."""

import argparse
import json
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater.errors import DecodeError, RejectError
from edgewater.protocol.names import epoch_created_s
from lake.cli.commands import add_commands
from lake.devices.completeness import FILES_READ_MAX, read_lake_status
from lake.tables.aggregate import partials_from
from lake.tables.schema import SKIPPED
from lake.tables.staging import PositionUpdate
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.landed_lake import EPOCHS, dedup_of, landed_lake, moment


def _run(*arguments: str) -> int:
    parser = argparse.ArgumentParser()
    add_commands(parser)
    parsed = parser.parse_args(arguments)
    return int(parsed.run(parsed))


def test_status_has_each_devices_acknowledged_seq_newest_reading_and_gaps(tmp_path: Path) -> None:
    status = read_lake_status(landed_lake(tmp_path)._commits)
    by_name = {device.device: device for device in status.devices}
    assert list(by_name) == ["pi4", "pi5", "pi6"]
    pi4 = by_name["pi4"]
    assert (pi4.complete_until, pi4.received_at) == (moment(9), moment(0))
    assert pi4.missing_rows == {"dropped": 12, "lost": 0}
    assert (pi4.batches, pi4.dead_letters) == (5, 2)
    (epoch,) = pi4.epochs
    assert (epoch.epoch, epoch.acknowledged, epoch.closed) == (EPOCHS["pi4"], 5, False)
    assert epoch.created_s == epoch_created_s(EPOCHS["pi4"])
    assert by_name["pi5"].epochs[0].closed
    assert (by_name["pi6"].complete_until, by_name["pi6"].dead_letters) == (None, 1)
    assert [gap["seq_first"] for gap in status.gaps] == [5, 3]
    assert (status.gaps_total, status.waiting) == (2, 0)
    assert status.transaction == status.published > 0


def test_status_counts_unpublished_commits(tmp_path: Path) -> None:
    here = landed_lake(tmp_path)
    number = here._commits.commit(here._commits.prepare({"readings": readings(1)}))
    status = read_lake_status(lake.open(tmp_path)._commits)
    assert (status.transaction, status.waiting) == (number, 1)
    assert status.published < number


def test_status_of_an_empty_lake_has_no_devices(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lake.open(tmp_path, create=True)
    assert _run("status", "--dir", str(tmp_path)) == 0
    assert capsys.readouterr().out == "no device has data in the lake yet\nno transaction yet\n"


def test_receive_time_is_read_only_from_the_newest_files(tmp_path: Path) -> None:
    here = lake.open(tmp_path, create=True)
    for index in range(FILES_READ_MAX + 1):
        rows = readings(1, seq=index, device="old" if index == 0 else "new")
        received = pa.array([moment(index)], pa.timestamp("us", tz="UTC"))
        here._commits.commit(here._commits.prepare({"readings": rows.set_column(9, "received_at", received)}))
    here._commits.publish()
    devices = {device.device: device for device in read_lake_status(here._commits).devices}
    assert devices["new"].received_at == moment(FILES_READ_MAX)
    assert "old" not in devices  # in no aggregate, in no dedup state
    here.commit({"readings_1m": partials_from(readings(1, device="old"))})
    devices = {device.device: device for device in read_lake_status(here._commits).devices}
    assert (devices["old"].received_at, devices["old"].received_before) == (None, moment(0))


def test_device_without_readings_gets_its_times_from_other_streams(tmp_path: Path) -> None:
    here = landed_lake(tmp_path)
    link = PositionUpdate(
        job="readings", partition=1, origin_transaction=0, offset=12, topic_id="t", last_record_crc=None,
        state=dedup_of({"door": 2}).to_bytes(),
    )  # fmt: skip
    here._commits.write({"doors": readings(3, device="door"), "knocks": readings(5, device="door")}, [link])
    door = next(each for each in read_lake_status(here._commits).devices if each.device == "door")
    assert (door.complete_until, door.received_at) == (moment(4), moment(0))


def test_out_of_range_timestamp_is_not_the_newest_reading(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    here = landed_lake(tmp_path)
    for seq, ts in enumerate((START_US * 1000, -(1 << 63), (1 << 63) - 1), 9):
        column = pa.array([ts], pa.int64()).cast(pa.timestamp("us", "UTC"))
        rows = readings(1, seq=seq).set_column(0, "ts", column).set_column(9, "received_at", column)
        here.commit({"readings": rows, "readings_1m": partials_from(rows)})
    assert {each.device: each.complete_until for each in read_lake_status(here._commits).devices}["pi4"] == moment(9)
    assert _run("status", "--dir", str(tmp_path)) == 0
    assert "2026-09-21 14:13:29Z" in capsys.readouterr().out


def test_unreadable_job_state_raises(tmp_path: Path) -> None:
    """State written by a newer version must not be reported as complete."""
    here = lake.open(tmp_path, create=True)
    link = PositionUpdate(
        job="readings", partition=0, origin_transaction=0, offset=1, topic_id="t", last_record_crc=None, state=b"what"
    )
    here._commits.write({}, [link])
    with pytest.raises(DecodeError, match="damaged"):
        read_lake_status(here._commits)


def test_status_command_prints_devices_gaps_and_the_last_transaction(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    landed_lake(tmp_path / "lake")
    assert _run("status", "--dir", str(tmp_path)) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].split("  ")[0] == "device"
    assert "12 dropped, lost" in lines[2]
    assert "2026-09-21 14:13:29Z" in lines[2]
    assert "gaps, newest first:" in lines
    assert any("dropped" in line and "3 to 4" in line and "12" in line for line in lines)
    assert any("lost" in line and "unknown" in line for line in lines)
    assert lines[-1].startswith("last transaction ")
    assert lines[-1].endswith("; all of them visible")
    assert _run("status", "--dir", str(tmp_path), "--device", "pi5") == 0
    out = capsys.readouterr().out
    assert "pi4" not in out
    assert "gaps" not in out
    with pytest.raises(RejectError, match=r"this lake has no data from device 'pi44'; did you mean pi4\?"):
        _run("status", "--dir", str(tmp_path), "--device", "pi44")


def test_status_command_reports_unpublished_commits(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    here = landed_lake(tmp_path)
    here._commits.commit(here._commits.prepare({"readings": readings(1)}))
    _run("status", "--dir", str(tmp_path))
    assert "1 committed but not visible yet" in capsys.readouterr().out


def test_status_command_prints_json_with_epochs_and_gaps(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    landed_lake(tmp_path)
    assert _run("status", "--dir", str(tmp_path), "--json") == 0
    (line,) = capsys.readouterr().out.splitlines()
    status = json.loads(line)
    assert status["devices"][0]["epochs"][0]["watermark"] == 5
    assert status["devices"][0]["complete_until"] == "2026-09-21T14:13:29Z"
    assert status["gaps"][0]["reason"] == "lost"
    assert status["transaction_age_s"] is not None


def test_status_command_limits_the_gaps_shown(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    count = 150
    here = lake.open(tmp_path, create=True)
    columns = {
        "device": ["pi4"] * count,
        "epoch": [1] * count,
        "seq_first": list(range(count)),
        "seq_last": list(range(count)),
        "stream": ["readings"] * count,
        "rows": [1] * count,
        "reason": ["lost"] * count,
        "received_at": [moment(index) for index in range(count)],
    }
    here.commit({"skipped": pa.table(columns, schema=SKIPPED)})
    assert len(read_lake_status(here._commits).gaps) == 100
    _run("status", "--dir", str(tmp_path))
    out = capsys.readouterr().out
    assert "(20 of 150 gaps; the table skipped has all)" in out
    assert "150 lost" in out

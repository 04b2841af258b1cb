"""Which readings report the value of a control."""

import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from edgewater.status.ingest import DevicesStatus, MappingStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.alarms.controls import reports
from edgewater_server.alarms.controls.reports import ReportReader, confirms, convert_reading
from edgewater_server.alarms.controls.wanted import TargetKey
from edgewater_server.alarms.definition.controls import Control
from lake.commits import open_commits
from lake.tables.schema import READINGS
from lake.tables.staging import PositionUpdate

PLUG = Control(name="plug", device="plug-*", mqtt="cmnd/{device}/POWER", on="ON", off="OFF", confirm="POWER")


class Site:
    """A lake to which a worker commits its rows, or in which it only exposes them. Times are seconds from `start`."""

    def __init__(self, folder: Path, *, commits: bool = True, age_s: float = 1000) -> None:
        self.start = datetime.fromtimestamp(time.time() - age_s, UTC)
        self.lake = open_commits(folder / "lake", create=True)
        self.lake.write({"readings": READINGS.empty_table()})
        self.reader = ReportReader(folder, self.lake.clock)
        self._commits = commits
        self._rows: list[dict[str, Any]] = []

    def add(self, value: float, arrived_s: float, measured_s: float | None = None, **cells: Any) -> None:
        received_at = self.start + timedelta(seconds=arrived_s)
        ts = received_at if measured_s is None else self.start + timedelta(seconds=measured_s)
        origin = {"epoch": 1, "seq": len(self._rows) + 1, "row": 0, "function": "plugs", "function_version": "0"}
        row = {"device": "plug-1", "name": "POWER", "value": value, "ts": ts, "received_at": received_at}
        self._rows.append(row | origin | cells)
        if self._commits:
            self.lake.write({"readings": pa.Table.from_pylist(self._rows[-1:], READINGS)})
            return

        link = PositionUpdate(
            job="readings", partition=0, origin_transaction=0, offset=len(self._rows), topic_id="t", last_record_crc=1,
            state=b"",
        )  # fmt: skip
        assert self.lake.expose_uncommitted({"readings": pa.Table.from_pylist(self._rows, READINGS)}, [link])

    def read(self, since_s: float = 0) -> str | float | None:
        since = {TargetKey("plug", "plug-1"): self.start + timedelta(seconds=since_s)}
        report = self.reader.read(self.lake.snapshot(), {"plug": PLUG}, since).get(("plug", "plug-1"))
        return report and report.value


@pytest.mark.parametrize("commits", [True, False])
def test_report_is_the_newest_live_and_timely_reading_since_the_attempt(tmp_path: Path, *, commits: bool) -> None:
    site = Site(tmp_path, commits=commits)
    site.add(0, -1)
    assert site.read() is None
    site.add(1, 100)
    assert site.reader.has_changed(site.lake.snapshot())
    assert site.read() == "on"
    assert not site.reader.has_changed(site.lake.snapshot())

    site.add(0, 101, function="import")
    site.add(0, 102, 30)
    site.add(0, 103, device="plug-2")
    site.add(0, 104, name="other")
    site.add(0, 5000)  # The clock has been set back since.
    assert (site.read(), site.read(100)) == ("on", None)

    site.add(0, 120, 105)
    assert (site.read(110), site.read(100)) == (None, "off")  # It was measured before the attempt at 110.
    site.add(1, 130, 0, unset_clock="boot")
    assert site.read(125) == "on"


@pytest.mark.parametrize("commits", [True, False])
def test_earlier_reports_are_the_timely_ones_since_the_attempt(tmp_path: Path, *, commits: bool) -> None:
    site = Site(tmp_path, commits=commits)
    for value, arrived_s, measured_s in ((0, 99, 99), (1, 101, 101), (0, 102, 30), (0, 103, 103), (1, 103, 103)):
        site.add(value, arrived_s, measured_s)
    assert site.read(100) == "on"

    earlier = site.reader.list_earlier_reports(PLUG, "plug-1", site.start + timedelta(seconds=100))
    assert [report.value for report in earlier] == ["on", "off"]


def test_lake_is_queried_only_for_new_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(tmp_path)
    site.add(1, 1)
    assert site.read() == "on"
    monkeypatch.setattr(reports, "stream_query_batches", pytest.fail)
    site._commits = False
    site.add(0, 2)
    assert (site.read(), site.read(1.5)) == ("off", "off")


@pytest.mark.parametrize(
    ("entry", "age_s", "value"),
    [({"seen_s": 1}, 2, "on"), ({"seen_s": -60}, 2, None), ({"seen_s": -60}, 9, None), ({"indirect": True}, 9, None)],
)
def test_retained_message_is_no_report(tmp_path: Path, entry: dict[str, Any], age_s: float, value: str | None) -> None:
    site = Site(tmp_path, age_s=age_s)
    seen_at = site.start.timestamp() + entry.get("seen_s", 1)
    device = {"device": "plug-1", "mapping": "plugs", "seen_at": seen_at, "indirect": "indirect" in entry}
    StatusFile(tmp_path / "run", "mapping").write(MappingStatus())
    StatusFile(tmp_path / "run", "mapping-devices", is_service=False).write(DevicesStatus(known=1, devices=[device]))
    site.add(1, 1)
    assert site.read() == value


def test_device_that_reports_faster_than_it_is_listed_is_heard(tmp_path: Path) -> None:
    site = Site(tmp_path, age_s=1)
    StatusFile(tmp_path / "run", "mapping").write(MappingStatus())
    for arrived_s, value in ((1, None), (3, "on")):
        device = {"device": "plug-1", "mapping": "plugs", "seen_at": site.start.timestamp() + arrived_s - 2}
        StatusFile(tmp_path / "run", "mapping-devices", is_service=False).write(
            DevicesStatus(known=1, devices=[device])
        )
        site.add(1, arrived_s)
        assert site.read() == value


@pytest.mark.parametrize(
    ("on", "off", "reading", "value"),
    [
        ("ON", "OFF", 1.0, "on"),
        ("ON", "OFF", "False", "off"),
        ("ON", "OFF", "unavailable", None),
        ("OPEN", "CLOSE", "open", "on"),
        ("0", "1", 0.0, "on"),
        ({"state": False}, {"state": True}, 0.0, "on"),
        ({"open": False}, {"open": True}, 0.0, "off"),
        ({"mode": "heat", "fan": 3}, {"mode": "idle", "fan": 3}, "idle", "off"),
        ({"mode": "heat", "fan": 3}, {"mode": "idle", "fan": 3}, 3.0, None),
    ],
)
def test_reading_of_a_switch_is_on_off_or_a_payload(on: Any, off: Any, reading: float | str, value: str | None) -> None:
    assert convert_reading(Control(name="a", device="b", on=on, off=off, confirm="state"), reading) == value


@pytest.mark.parametrize(
    ("high", "wanted", "reported", "expected"),
    [
        (25, 21.3, 21.299999237, True),
        (25, 21.3, 21.5, True),
        (25, 21.3, 21.0, True),
        (25, 21.3, 21.4, False),
        (25, 21.5, 21.0, False),
        (25, 21.0, 21.2, False),
        (6, 5.3, 5.0, False),
    ],
)
def test_rounded_number_confirms(high: float, wanted: float, reported: float, *, expected: bool) -> None:
    assert confirms(Control(name="a", device="b", range=(5, high)), wanted, reported) == expected

"""`edgewater devices`, which combines the devices that bridges report with those that are only in the tables."""

import argparse
import json
import time
from pathlib import Path
from typing import Any

import pytest

import lake
from edgewater.status.ingest import DevicesStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.cli.devices import add_devices_command
from lake.devices.last_seen import list_seen_devices
from lake.snapshot import unwrap_snapshot
from lake.tables.aggregate import partials_from
from tests.support.data.lake_rows import readings


def _run(*arguments: str) -> int:
    parser = argparse.ArgumentParser()
    add_devices_command(parser)
    parsed = parser.parse_args(arguments)
    return int(parsed.run(parsed))


@pytest.fixture
def stack(tmp_path: Path) -> Path:
    """Provide a lake with rows of two devices, and a bridge that reports one of them and two others."""
    with lake.open(tmp_path / "lake", create=True) as here:
        for device in ("cellar", "imported"):
            rows = readings(3, device=device)
            here.commit({"readings": rows, "readings_1m": partials_from(rows)})
    now_s = time.time()
    devices: list[dict[str, Any]] = [
        {"device": "cellar", "seen_at": now_s - 3, "rows": 3},
        {"device": "attic", "seen_at": now_s - 400, "rows": 8, "silent": True, "usual_s": 10.0},
        {"device": "shed", "seen_at": now_s - 2, "rows": 1, "reported_at": now_s, "problem": "disk full"},
    ]
    devices[2]["agent_version"] = "0.3.1"
    StatusFile(tmp_path / "run", "bridge-devices").write(DevicesStatus(known=3, silent=1, devices=devices))
    return tmp_path


def test_devices_lists_silent_ones_first_then_those_with_a_problem(
    stack: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _run("--dir", str(stack)) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].split() == ["DEVICE", "AGENT", "SEEN", "ROWS", "READINGS", "TROUBLE"]
    assert [line.split()[0] for line in lines[2:]] == ["attic", "shed", "cellar", "imported"]
    assert lines[2].endswith("silent: usually seen every 10 s")
    assert "6 min ago" in lines[2]
    assert lines[3].endswith("disk full")
    assert lines[3].split()[1] == "0.3.1"
    assert _run("--dir", str(stack), "--json") == 0
    found = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [one["silent"] for one in found] == [True, False, False, False]
    assert found[2]["readings"]
    assert [one.get("agent_version") for one in found] == [None, "0.3.1", None, None]


def test_devices_shows_the_name_that_an_id_encodes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    device: Any = {"device": "xn--m0a4erai5c", "seen_at": time.time(), "rows": 3}
    StatusFile(tmp_path / "run", "bridge-devices").write(DevicesStatus(known=1, devices=[device]))
    assert _run("--dir", str(tmp_path)) == 0
    assert capsys.readouterr().out.splitlines()[2].split()[:2] == ["xn--m0a4erai5c", "Кухня"]


def test_devices_without_a_lake_succeeds_and_suggests_next_steps(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "run").mkdir()
    assert _run("--dir", str(tmp_path)) == 0
    assert "edgewater import" in capsys.readouterr().out


def test_large_lake_is_counted_only_since_a_reported_time(stack: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.devices.last_seen.ROWS_READ_MAX", 1)
    with lake.open(stack / "lake") as here:
        devices, since = list_seen_devices(unwrap_snapshot(here.snapshot()))
    assert sorted(device.rows for device in devices.values()) == [0, 3]
    assert since is not None


def test_device_whose_rows_were_not_counted_shows_no_count(
    stack: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("lake.devices.last_seen.ROWS_READ_MAX", 1)
    StatusFile(stack / "run", "bridge-devices").write(DevicesStatus(known=0, devices=[]))
    assert _run("--dir", str(stack)) == 0
    header, _, *lines, note = capsys.readouterr().out.splitlines()
    start = header.index("ROWS")
    assert sorted(line[start : start + len("ROWS")].strip() for line in lines) == ["", "3"]
    assert "there are older ones" in note

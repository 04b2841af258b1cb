"""Search the decoded contents of a data folder and of its backup for the values of an erased device."""

import base64
import re
import sqlite3
import struct
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from edge_agent.file_import.imports.series import decode_series
from edgewater.cli.main import main
from edgewater.system.clock import ManualClock
from edgewater_server.operations.backup.create import back_up
from lake.commits import Commits, open_commits
from lake.maintenance.scheduler import Maintenance
from tests.support.cases import extended_except
from tests.support.fakes.import_harness import ImportHarness
from tests.support.fakes.replay_harness import SimulatedKill

NUMBER = 987654.3125
TEXT = "zzsecret"
MARKERS = (TEXT.encode(), str(NUMBER).encode(), struct.pack("<d", NUMBER))


def decode_file(path: Path) -> bytes:
    """Return the bytes of a file, followed by whatever is compressed or encoded in them."""
    content = path.read_bytes()
    if content.startswith(b"PAR1"):
        content += str(pq.ParquetFile(path).read().to_pylist()).encode()
    elif path.name == "imports.sqlite":
        with closing(sqlite3.connect(f"file:{path}?immutable=1", uri=True)) as database:
            content += str([decode_series(body) for (body,) in database.execute("SELECT body FROM bodies")]).encode()
    return content + b"".join(map(base64.b64decode, re.findall(rb'"inline":"([^"]*)"', content)))


def find_markers(folder: Path) -> list[str]:
    contents = {str(path.relative_to(folder)): decode_file(path) for path in folder.rglob("*") if path.is_file()}
    return sorted(name for name, content in contents.items() if any(marker in content for marker in MARKERS))


def import_day(harness: ImportHarness, device: str, day: int) -> None:
    number, text = (NUMBER, TEXT) if device == "anna" else (1.5, "idle")
    lines = [f"2024-03-{day:02}T{minute // 60:02}:{minute % 60:02}:00Z,{number},{text}\n" for minute in range(900)]
    file = harness.directory.parent / f"{device}-{day}.csv"
    file.write_text(f"Report on {text}\ntime,level,state\n{''.join(lines)}")
    harness.run_import(file, device=device)
    harness.run_worker()


def maintain(harness: ImportHarness, later_s: int) -> str:
    with open_commits(harness.directory / "lake", clock=ManualClock(time.time_ns() // 1000 + later_s * 10**6)) as lake:
        return "\n".join(iter(Maintenance(lake).step, None))


def count_readings(lake: Commits, at: int | None = None) -> dict[str, int]:
    rows = lake.snapshot(at).query("SELECT device, count(*) AS n FROM readings GROUP BY ALL").dicts()
    return {row["device"]: row["n"] for row in rows}


def erase(harness: ImportHarness) -> None:
    harness.lake.close()
    assert main(["devices", "erase", "anna", "--yes", "--dir", str(harness.directory)]) == 0


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ImportHarness:
    connect = sqlite3.connect

    def connect_like_upstream(*arguments: Any, **options: Any) -> sqlite3.Connection:
        database = connect(*arguments, **options)
        database.execute("PRAGMA secure_delete = OFF")  # Debian's build has it on, which would hide the free pages.
        return database

    monkeypatch.setattr(sqlite3, "connect", connect_like_upstream)
    monkeypatch.setattr("lake.tables.delta.COMMITS_BETWEEN_CHECKPOINTS", 3)
    monkeypatch.setattr("lake.maintenance.summary_writer.ROWS_MIN", 1)
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", 86_400)
    (tmp_path / "data" / "run").mkdir(parents=True)
    harness = ImportHarness(tmp_path / "data")
    for device, day in ("bob", 1), ("anna", 1), ("anna", 2):
        import_day(harness, device, day)
    harness.lake.close()
    maintain(harness, 0)
    return harness


def test_backup_right_after_an_erasure_has_no_value_and_is_a_working_lake(
    harness: ImportHarness, tmp_path: Path
) -> None:
    def make_backup() -> Path:
        return back_up(harness.directory, str(harness.directory / "lake"), tmp_path / "backups", pytest.fail).path

    assert "import/imports.sqlite" in find_markers(make_backup())
    erase(harness)
    backup = make_backup()
    assert find_markers(backup) == []
    assert main(["restore", str(backup), "--dir", str(tmp_path / "restored")]) == 0
    with open_commits(tmp_path / "restored" / "lake") as lake:
        lake.write({"readings": lake.snapshot().scan("readings")}, [])
        assert count_readings(lake) == {"bob": 1800}


@pytest.mark.parametrize("kept", extended_except([None, "3d"], None))
def test_quiet_data_folder_has_no_value_an_hour_after_an_erasure(harness: ImportHarness, kept: str | None) -> None:
    if kept:
        assert main(["lake", "keep-files", kept, "--dir", str(harness.directory)]) == 0
    places = " ".join(find_markers(harness.directory))
    for place in ("imports.sqlite", "summaries/", "transactions/", "_delta_log/", ".checkpoint.parquet"):
        assert place in places
    before = harness.lake.snapshot().transaction
    erase(harness)
    for day in (2, 3, 4):
        import_day(harness, "bob", day)
    harness.lake.close()
    assert "history" not in maintain(harness, 1800)
    assert count_readings(harness.lake, before) == {"anna": 1800, "bob": 900}
    assert "deleted the history" in maintain(harness, 3601)
    assert find_markers(harness.directory) == []
    assert "history" not in maintain(harness, 8000)
    import_day(harness, "bob", 5)
    assert count_readings(harness.lake) == {"bob": 4500}
    assert DeltaTable(harness.directory / "lake" / "tables" / "readings").to_pyarrow_table().num_rows == 4500


def test_erase_fails_if_the_import_store_cannot_be_cleaned(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    open_commits(tmp_path / "lake", create=True).close()
    (tmp_path / "import").mkdir()
    (tmp_path / "import" / "imports.sqlite").write_text("damaged" * 100)
    assert main(["devices", "erase", "anna", "--yes", "--dir", str(tmp_path)]) == 1
    assert "erased from the tables, but not yet from" in capsys.readouterr().err


def test_interrupted_import_does_not_bring_an_erased_device_back(harness: ImportHarness) -> None:
    harness.die_at = 1
    with pytest.raises(SimulatedKill):
        import_day(harness, "anna", 3)
    harness.die_at = 0
    erase(harness)
    assert find_markers(harness.directory / "import") == []
    import_day(harness, "bob", 2)
    assert not (harness.directory / "import" / "devices" / "anna").exists()
    harness.undo(2)
    assert count_readings(harness.lake) == {"bob": 1800}

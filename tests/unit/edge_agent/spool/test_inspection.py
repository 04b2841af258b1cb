"""`edgewater agent spool`: reading a spool's backlog without changing or locking it."""

import json
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from edge_agent.cli.spool import _format_size, _format_timestamp
from edge_agent.install.uninstall import count_unsent
from edge_agent.spool.inspection import StreamBacklog, find_spool_folders, read_properties, read_spool
from edge_agent.spool.spool import SpoolSettings
from edge_agent.spool_file import FILE_NAME, SpoolFile, read_ledger
from edgewater.cli.main import main
from edgewater.errors import StopError
from tests.support.data.spooled import DEVICE, append_batches, batch, open_spool


def contents(folder: Path) -> dict[str, bytes]:
    """Return the contents of a folder's files, except SQLite's shared-memory file, which readers also write to."""
    return {path.name: path.read_bytes() for path in folder.iterdir() if not path.name.endswith("-shm")}


def test_open_spool_shows_its_backlog_and_is_not_modified(tmp_path: Path) -> None:
    spool = open_spool(tmp_path, settings=SpoolSettings(bytes_max=2_000, policy="drop-oldest", compress=False))
    (first, *_) = append_batches(spool, *(batch(float(number), rows=number) for number in range(1, 9)))
    append_batches(spool, batch(1.0, priority=0, stream="alarms"))
    before = contents(tmp_path)
    view = read_spool(tmp_path)
    assert contents(tmp_path) == before
    assert (view.device, view.has_pending) == (DEVICE, True)
    (readings,) = [epoch for epoch in view.epochs if epoch.priority == 1]
    assert (readings.epoch, readings.acknowledged, readings.last_seq) == (first.epoch, 0, 8)
    assert sum(epoch.batches for epoch in view.epochs) == spool.batches
    (skip,) = readings.skips
    assert (skip.seq_first, skip.reason) == (1, "dropped")
    assert skip.rows == sum(range(1, skip.seq_last + 1))
    assert readings.rows + skip.rows == sum(range(1, 9))
    assert readings.oldest_row_us == 1_700_000_000_000_000
    (alarms,) = [epoch for epoch in view.epochs if epoch.priority == 0]
    assert alarms.streams == (StreamBacklog("alarms", 1, 1, alarms.bytes),)
    append_batches(spool, batch(2.0))
    spool.close()


def test_closed_spool_is_read_without_creating_or_changing_files(tmp_path: Path) -> None:
    spool = open_spool(tmp_path)
    (place,) = append_batches(spool, batch(1.0))
    spool.trim(place.epoch, place.seq)
    spool.close()
    before = contents(tmp_path)
    assert not read_spool(tmp_path).has_pending
    assert read_properties(tmp_path, "device") == {"device": DEVICE}
    assert contents(tmp_path) == before


@pytest.mark.parametrize(("now_s", "text"), [(120, "0.0 s ago"), (239, "119 s ago"), (0, "in 2 min")])
def test_timestamp_is_followed_by_its_distance_from_now(now_s: int, text: str) -> None:
    assert _format_timestamp(120_000_000, now_s) == f"1970-01-01 00:02:00 UTC ({text})"


def test_size_is_shown_in_bytes_below_10000_and_in_kib_above() -> None:
    assert [_format_size(count) for count in (9_999, 10_000)] == ["9,999 bytes", "9.8 KiB"]


def test_spools_are_found_in_subfolders_up_to_the_given_depth(tmp_path: Path) -> None:
    for name in ("a", "b/c"):
        open_spool(tmp_path / name).close()
    assert find_spool_folders(tmp_path, 1) == [tmp_path / "a"]
    assert find_spool_folders(tmp_path, 2) == [tmp_path / "a", tmp_path / "b" / "c"]


def test_missing_or_foreign_file_is_reported_as_an_error(tmp_path: Path) -> None:
    with pytest.raises(StopError, match="no spool at"):
        read_spool(tmp_path)
    (tmp_path / FILE_NAME).write_text("hello, this is no database at all" * 100)
    with pytest.raises(StopError, match="cannot be read"):
        read_spool(tmp_path)


def test_database_of_another_program_is_rejected(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / FILE_NAME)) as database:
        database.execute("CREATE TABLE notes (text)")
    with pytest.raises(StopError, match="not a spool"):
        read_spool(tmp_path)


def test_spool_is_empty_after_a_kill_at_any_step_of_its_creation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    connect, killed = sqlite3.connect, list[Path]()

    def copy_files(_statement: str) -> None:
        killed.append(shutil.copytree(tmp_path / "spool", tmp_path / f"killed-{len(killed)}"))

    def connect_and_trace(*arguments: Any, **options: Any) -> sqlite3.Connection:
        database = connect(*arguments, **options)
        database.set_trace_callback(copy_files)
        return database

    with monkeypatch.context() as tracing:
        tracing.setattr(sqlite3, "connect", connect_and_trace)
        SpoolFile(tmp_path / "spool", DEVICE).close()
    assert (killed[0] / FILE_NAME).stat().st_size == 0
    for folder in killed:
        assert read_spool(folder).epochs == ()
        assert read_properties(folder, "replay") == {}
        assert list(read_ledger(folder)) == []
        assert count_unsent(folder) == (0, 0)
    assert read_spool(killed[-1]).device == DEVICE
    assert main(["agent", "spool", "--dir", str(killed[0])]) == 0
    assert capsys.readouterr().out == f"spool {killed[0]}: no backlog\n"


def test_spool_whose_first_page_was_torn_by_a_power_loss_is_empty(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_bytes(bytes(512) + b"x" * 512)
    (tmp_path / f"{FILE_NAME}-journal").write_bytes(bytes(512))
    assert read_spool(tmp_path).epochs == ()
    assert list(read_ledger(tmp_path)) == []


def test_command_prints_the_backlog_as_text_and_as_json(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder = tmp_path / "spool"
    open_spool(folder).close()
    assert main(["agent", "spool", "--dir", str(folder)]) == 0
    assert "no backlog" in capsys.readouterr().out
    spool = open_spool(folder, settings=SpoolSettings(bytes_max=2_000, policy="drop-oldest", compress=False))
    append_batches(spool, *(batch(float(number), rows=2) for number in range(8)))
    assert main(["agent", "spool", "--dir", str(folder)]) == 0
    text = capsys.readouterr().out
    assert "device pump-7: has a backlog" in text
    assert "readings:" in text
    assert "will never be sent: dropped" in text
    assert "measured 2023-11-14 22:13:20 UTC" in text
    assert main(["agent", "spool", "--dir", str(tmp_path), "--json"]) == 0
    (found,) = json.loads(capsys.readouterr().out)["spools"]
    assert found["waits"] is True
    assert found["epochs"][0]["last_seq"] == 8
    spool.close()
    assert main(["agent", "spool", "--dir", str(tmp_path / "none")]) == 1
    assert "give the folder that the agent has as --dir" in capsys.readouterr().err


def test_command_defaults_to_the_spool_of_edgewater_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    open_spool(tmp_path / "edgewater-data" / "agent").close()
    assert main(["agent", "spool"]) == 0
    assert "spool edgewater-data/agent of device pump-7: no backlog" in capsys.readouterr().out
    assert main(["agent", "spool", "--dir", "none"]) == 1

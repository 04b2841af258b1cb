"""Tests of `edgewater lake keep-files`: what stays for other engines, and when it is deleted."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from deltalake import DeltaTable

from edgewater.cli.main import main
from lake.commits import Commits, open_commits
from lake.devices.erasure import erase_device
from lake.transaction_log.log_state import LakeParameters
from tests.support.cases import as_extended
from tests.support.data.data_files import list_data_files
from tests.support.data.delta_stream import DeltaStream, ReadingsWriter, maintain_later, without_background_publisher
from tests.support.faults.lake_keeper import ClockAhead


def keep_files(folder: Path, *period: str) -> int:
    return main(["lake", "keep-files", *period, "--dir", str(folder)])


def write_rounds(writer: ReadingsWriter) -> None:
    for _ in range(3):
        writer.commit_mixed_round()
        writer.lake.publish()


def list_replaced_files(lake: Commits) -> set[str]:
    names = {path.name for path in list_data_files(Path(lake.location, "tables/readings"))}
    return names - {Path(file).name for file in lake.snapshot().files("readings")}


def backdate_delta_log(folder: Path, hours: int) -> None:
    for path in folder.glob("tables/readings/_delta_log/*"):
        then_s = path.stat().st_mtime - hours * 3600
        os.utime(path, (then_s, then_s))


@pytest.fixture
def writer(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ReadingsWriter]:
    """Yield the writer of a lake that keeps files for two days. The parameter is its `staging_expires_after`."""
    monkeypatch.setattr("lake.tables.delta.COMMITS_BETWEEN_CHECKPOINTS", 4)
    if hasattr(request, "param"):
        monkeypatch.setattr(LakeParameters.__init__, "__defaults__", (request.param, 3600))

    with without_background_publisher(), open_commits(tmp_path, create=True) as lake:
        assert keep_files(tmp_path, "2d") == 0
        writer = ReadingsWriter(lake)
        write_rounds(writer)
        yield writer


also_with_forgotten_commits = pytest.mark.parametrize("writer", [65_536, 8], indirect=True)


@also_with_forgotten_commits
def test_stream_that_pauses_for_the_period_survives_checkpoints_vacuum_and_doctor(
    writer: ReadingsWriter, tmp_path: Path
) -> None:
    backdate_delta_log(tmp_path, 24)
    write_rounds(writer)
    maintain_later(writer.lake, 24)

    report = writer.lake.examine(mend=True)
    assert report.findings == report.mended == []
    assert DeltaStream(writer.lake.storage).catch_up() == writer.appended


@also_with_forgotten_commits
def test_only_files_and_versions_beyond_the_period_are_deleted(writer: ReadingsWriter, tmp_path: Path) -> None:
    old_files = list_replaced_files(writer.lake)
    snapshot = writer.lake.snapshot()
    row_count = snapshot.rows("readings")
    stream = DeltaStream(writer.lake.storage)
    stream.catch_up()
    backdate_delta_log(tmp_path, 24)
    write_rounds(writer)

    maintain_later(writer.lake, 26)
    assert old_files.isdisjoint(list_replaced_files(writer.lake))
    assert stream.catch_up() == writer.appended
    table = DeltaTable(tmp_path / "tables" / "readings", version=snapshot.versions["readings"])
    assert len(table.to_pyarrow_table()) == row_count
    with pytest.raises(FileNotFoundError, match="version 0"):
        DeltaStream(writer.lake.storage).catch_up()

    maintain_later(writer.lake, 50)
    assert list_replaced_files(writer.lake) == set()


@also_with_forgotten_commits
def test_erasure_releases_earlier_files_after_an_hour_and_keeps_later_ones(writer: ReadingsWriter) -> None:
    writer.append("fan")
    writer.rewrite(deletes_row=False)
    erase_device(writer.lake, "fan", writer.lake.clock)
    old_files = list_replaced_files(writer.lake)
    stream = DeltaStream(writer.lake.storage)
    stream.catch_up()
    writer.lake.close()
    writer.lake = open_commits(writer.lake.location, clock=ClockAhead(0.5))
    write_rounds(writer)

    maintain_later(writer.lake, 0.9)
    assert old_files <= list_replaced_files(writer.lake)
    assert "deleted the history" in maintain_later(writer.lake, 1.1)
    assert old_files.isdisjoint(list_replaced_files(writer.lake))
    maintain_later(writer.lake, 24)
    assert stream.catch_up() == writer.appended


def test_files_get_their_period_again_after_a_jump_of_the_clock(writer: ReadingsWriter) -> None:
    for hours in (2, 1000, 1002):
        maintain_later(writer.lake, hours)
    assert DeltaStream(writer.lake.storage).catch_up() == writer.appended


def test_wrong_clock_of_the_storage_costs_no_version_of_a_snapshot(writer: ReadingsWriter, tmp_path: Path) -> None:
    version = writer.lake.snapshot().versions["readings"]
    write_rounds(writer)
    backdate_delta_log(tmp_path, 1000)
    maintain_later(writer.lake, 0)
    assert DeltaTable(tmp_path / "tables" / "readings", version=version).to_pyarrow_table()


def test_damaged_old_version_is_logged_and_releases_no_file(
    writer: ReadingsWriter, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    old_files = list_replaced_files(writer.lake)
    (tmp_path / "tables" / "readings" / "_delta_log" / f"{0:020d}.json").write_text("damaged")
    maintain_later(writer.lake, 2)
    assert "the replaced files of readings are not deleted for now" in caplog.text
    assert old_files <= list_replaced_files(writer.lake)


def test_period_of_an_hour_restores_the_default(writer: ReadingsWriter, tmp_path: Path) -> None:
    maintain_later(writer.lake, 0)
    assert keep_files(tmp_path, "1h") == 0
    maintain_later(writer.lake, 1.1)
    assert list_replaced_files(writer.lake) == set()


@pytest.mark.parametrize("period", ["3", "59min", "31d", *as_extended("1m", "night", "")])
def test_invalid_period_is_refused_and_changes_nothing(
    tmp_path: Path, period: str, capsys: pytest.CaptureFixture[str]
) -> None:
    open_commits(tmp_path, create=True).close()
    assert keep_files(tmp_path, "36h") == 0
    assert keep_files(tmp_path, period) != 0
    assert "is not a duration from 1h to 30d" in capsys.readouterr().err
    assert keep_files(tmp_path) == 0
    assert capsys.readouterr().out == "replaced files are kept for 36 hours\n"

"""A lake that a worker creates starts with `readings_1m` as a view. All other lakes keep their mode."""

import json
from pathlib import Path

import pytest
from deltalake import DeltaTable
from deltalake.exceptions import TableNotFoundError

import lake
from edgewater.cli.main import main
from edgewater.errors import RejectError
from edgewater.system.clock import SystemClock
from lake.commits import Commits, open_commits
from lake.devices.erasure import count_device_rows, erase_device, find_unerasable_tables
from lake.tables.minute_view import is_automatic_view, is_view
from lake.user_transactions import new_lake
from lake.user_transactions.new_lake import open_worker_lake
from tests.support.data.lake_rows import readings
from tests.support.data.minutes import assert_minutes_match_readings, ingest, list_minutes


@pytest.fixture
def here(tmp_path: Path):
    with lake.Lake(open_worker_lake(tmp_path / "lake")) as here:
        ingest(here, readings(200))
        yield here


def run(here: lake.Lake, capsys: pytest.CaptureFixture[str], *words: str) -> str:
    here.close()
    assert main(["lake", *words, "--dir", here.location]) == 0
    return capsys.readouterr().out


def test_view_is_listed_and_queried_but_delta_readers_fail(here: lake.Lake) -> None:
    here.maintain()

    assert_minutes_match_readings(here)
    assert here.snapshot().tables == ("readings", "readings_1m")
    assert list(here.snapshot().versions) == ["readings"]
    assert not Path(here.location, "tables/readings_1m").exists()
    with pytest.raises(TableNotFoundError):
        DeltaTable(f"{here.location}/tables/readings_1m")
    assert not here._commits.examine(deep=True).findings


def test_commands_describe_the_view(here: lake.Lake, capsys: pytest.CaptureFixture[str]) -> None:
    listed = [json.loads(line) for line in run(here, capsys, "tables", "--json").splitlines()]

    assert [(row["table"], row["files"], row["version"]) for row in listed][1:] == [("readings_1m", 0, None)]
    assert "readings_1m: view over readings" in run(here, capsys, "tables")
    assert "is a view over readings" in run(here, capsys, "schema", "readings_1m")
    assert "until a worker needs to store the minutes" in run(here, capsys, "minutes")


def test_deletion_and_erasure_reach_the_view(here: lake.Lake) -> None:
    ingest(here, readings(2, device="other"))
    here.transact(lambda transaction: transaction.delete("readings", "value >= 2"))
    assert count_device_rows(here._commits.snapshot(), "other") == {"readings": 2, "readings_1m": 2}
    assert find_unerasable_tables(here._commits.snapshot()) == []

    erase_device(here._commits, "other", SystemClock())

    assert sorted(list_minutes(here)) == [(1, 0), (1, 1)]


def test_command_creates_the_delta_table(here: lake.Lake, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(RejectError, match="edgewater lake minutes table"):
        here.maintain({"readings": 3600})

    assert "is a table" in run(here, capsys, "minutes", "table")

    stored = DeltaTable(f"{here.location}/tables/readings_1m").to_pyarrow_table()
    assert sum(stored["count"].to_pylist()) == 200
    assert_minutes_match_readings(here)


def test_choosing_the_view_ends_the_automatic_one(here: lake.Lake, capsys: pytest.CaptureFixture[str]) -> None:
    before = here.snapshot().transaction

    assert run(here, capsys, "minutes", "view") == "readings_1m is a view over readings\n"

    assert not is_automatic_view(here._commits.list_positions())
    assert here._commits.snapshot(before).minutes_are_view
    assert not Path(here.location, "tables/readings_1m").exists()


def test_empty_lake_that_python_has_created_keeps_the_table(tmp_path: Path) -> None:
    lake.open(tmp_path, create=True).close()

    with open_worker_lake(tmp_path) as commits:
        assert not is_view(commits.list_positions())


@pytest.mark.parametrize("is_worker", [False, True])
def test_mode_of_a_faster_creator_stands(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_worker: bool) -> None:
    def open_after_another(path: Path, **options) -> Commits:
        monkeypatch.undo()
        with lake.Lake(open_worker_lake(path) if is_worker else open_commits(path, create=True)) as faster:
            ingest(faster, readings(10))
        return open_commits(path, **options)

    monkeypatch.setattr(new_lake, "open_commits", open_after_another)

    with open_worker_lake(tmp_path) as commits:
        assert is_view(commits.list_positions()) == is_automatic_view(commits.list_positions()) == is_worker
        assert_minutes_match_readings(lake.Lake(commits))

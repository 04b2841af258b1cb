"""Real plain Parquet readers fail on a table's folder, and Delta readers do not, wherever the folder comes from."""

import functools
import secrets
from pathlib import Path

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

import lake
from edgewater.errors import RetryError
from lake.commits import open_commits
from lake.maintenance.scheduler import Maintenance
from lake.stores.paths import GUARD
from lake.stores.storage import DirectoryStorage
from tests.support.data.backups import DATA, back_up, make_stack, old_backup, run_command
from tests.support.data.data_files import list_data_files
from tests.support.data.plain_readers import READERS
from tests.support.faults.lake_keeper import ClockAhead, run_maintenance
from tests.support.services.moto_server import Moto

PLAIN_READS = {
    "pandas": pd.read_parquet,
    "pandas, filtered": lambda folder: pd.read_parquet(folder, filters=[("x", "=", 1)]),
    "pandas, file by file": lambda folder: pd.concat(map(pd.read_parquet, folder.glob("*.parquet"))),
    "pyarrow": pq.read_table,
    "pyarrow, counting": lambda folder: ds.dataset(folder).count_rows(),
    "pyarrow, with a schema": lambda folder: ds.dataset(folder, pa.schema({"x": pa.int64()})).to_table(),
    "Polars": lambda folder: pl.read_parquet(folder / "*.parquet"),
    "Polars, one row": lambda folder: pl.scan_parquet(folder / "*.parquet").head(1).collect(),
    "DuckDB": lambda folder: duckdb.connect().sql(f"FROM '{folder}/*.parquet' LIMIT 1").fetchall(),
    "DuckDB, counting": lambda folder: duckdb.connect().sql(f"SELECT count(*) FROM '{folder}/**/*.parquet'").fetchall(),
}
REFUSALS = (pa.ArrowInvalid, duckdb.InvalidInputException, pl.exceptions.ComputeError)


def assert_guarded(folder: Path) -> None:
    with pytest.raises(pa.ArrowInvalid, match=GUARD):
        pd.read_parquet(folder)


def maintain(location: str | Path, hours_later: float = 0) -> None:
    with open_commits(location, clock=ClockAhead(hours_later)) as commits:
        run_maintenance(Maintenance(commits))


def write_and_delete(location: str | Path) -> None:
    """Leave the rows 1 and 2 in the table `t`, and the replaced file of the rows 1 to 3 in its folder."""
    with lake.open(location, create=True) as opened:
        opened.commit({"t": pa.table({"x": [1, 2, 3]})})
        with opened.transaction() as change:
            change.delete("t", where="x = 3")


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    write_and_delete(tmp_path / "lake")
    return tmp_path / "lake/tables/t"


@pytest.mark.parametrize("name", PLAIN_READS)
def test_plain_read_fails(folder: Path, name: str) -> None:
    with pytest.raises(REFUSALS, match=r"(?i)magic bytes|PAR1"):
        PLAIN_READS[name](folder)


@pytest.mark.parametrize("name", READERS)
def test_delta_reader_has_each_row_once(folder: Path, name: str) -> None:
    assert len(list_data_files(folder)) == 2
    assert sorted(row["x"] for row in READERS[name](folder, None)) == [1, 2]


def test_guard_outlasts_vacuum_and_is_no_finding(folder: Path, tmp_path: Path) -> None:
    written_ns = (folder / GUARD).stat().st_mtime_ns
    for hours in (2, 4):
        maintain(tmp_path / "lake", hours)

    assert len(list_data_files(folder)) == 1
    assert (folder / GUARD).stat().st_mtime_ns == written_ns
    with open_commits(tmp_path / "lake", clock=ClockAhead(4)) as commits:
        assert commits.examine(deep=True).findings == []


def test_lake_without_guards_gets_them_from_maintenance_and_not_from_a_reader(folder: Path, tmp_path: Path) -> None:
    (folder / GUARD).unlink()
    with lake.open(tmp_path / "lake") as opened:
        assert len(opened.query("FROM t")) == 2
    assert pd.read_parquet(folder)["x"].sum() == 9

    maintain(tmp_path / "lake")
    assert_guarded(folder)


def test_maintenance_guards_uncommitted_files_of_a_new_table_but_no_foreign_folder(tmp_path: Path) -> None:
    with open_commits(tmp_path, create=True) as commits:
        commits.prepare({"t": pa.table({"x": [1]})})
    (tmp_path / "tables/mine").mkdir()
    (tmp_path / "tables/mine/notes.txt").touch()

    maintain(tmp_path)
    assert_guarded(tmp_path / "tables/t")
    assert not (tmp_path / "tables/mine" / GUARD).exists()


def test_guard_that_cannot_be_written_stops_neither_commits_nor_deletions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = DirectoryStorage.create
    folder = tmp_path / "tables/t"

    def refuse_guards(storage: DirectoryStorage, path: str, content: bytes, point: str) -> bool:
        if path.endswith(GUARD):
            raise RetryError("no space left")
        return create(storage, path, content, point)

    with monkeypatch.context() as patch:
        patch.setattr(DirectoryStorage, "create", refuse_guards)
        write_and_delete(tmp_path)
        for hours in (2, 4):
            maintain(tmp_path, hours)
    assert list(folder.glob("*.parquet")) == [*map(Path, DeltaTable(folder).file_uris())]

    maintain(tmp_path, 5)
    assert_guarded(folder)


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]):
    monkeypatch.chdir(tmp_path)
    return functools.partial(run_command, capsys)


def test_backup_of_a_lake_without_guards_has_them_and_so_has_its_restore(run) -> None:
    (make_stack(DATA) / "lake/tables/t" / GUARD).unlink()
    for _ in range(2):  # The second backup links to the first.
        backup = back_up(run)
        assert_guarded(backup / "lake/tables/t")

    assert run("backup", "--verify", backup).err == ""
    run("restore", backup, "--dir", "new")
    assert_guarded(Path("new/lake/tables/t"))


def test_restored_backup_of_an_older_release_gets_guards_from_maintenance(run) -> None:
    run("restore", old_backup(), "--dir", "new")
    maintain("new/lake")
    assert_guarded(Path("new/lake/tables/readings"))
    assert all((folder / GUARD).exists() for folder in Path("new/lake/tables").iterdir())


@pytest.fixture
def bucket(moto: Moto, monkeypatch: pytest.MonkeyPatch) -> str:
    for name, value in moto.environment().items():
        monkeypatch.setenv(name, value)
    name = f"guard-{secrets.token_hex(4)}"
    moto.make_bucket(name)
    return name


def test_new_and_existing_tables_in_an_object_store_are_guarded(bucket: str) -> None:
    url = f"s3://{bucket}/lake"
    write_and_delete(url)
    with open_commits(url) as commits:
        storage = commits.storage

    def read_plainly() -> pa.Table:
        files = [f"{bucket}/lake/tables/t/{name}" for name in storage.list("tables/t") if name.endswith(".parquet")]
        return ds.dataset(files, filesystem=storage.filesystem()).to_table()

    with pytest.raises(pa.ArrowInvalid, match=GUARD):
        read_plainly()
    storage.delete(f"tables/t/{GUARD}")
    assert len(read_plainly()) == 5

    maintain(url)
    with pytest.raises(pa.ArrowInvalid, match=GUARD):
        read_plainly()
    table = DeltaTable(f"{url}/tables/t", storage_options=storage.options())
    assert sorted(table.to_pyarrow_table()["x"].to_pylist()) == [1, 2]

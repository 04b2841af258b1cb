"""Tests of writing a table's Delta log: recovery after a power loss, direct commits and cleanup."""

import os
from pathlib import Path

import pyarrow as pa
import pytest
from deltalake import DeltaTable

from edgewater.errors import RetryError
from lake.stores.storage import DirectoryStorage
from lake.tables.delta import DeltaLog
from lake.tables.delta_files import read_file_list
from lake.tables.schema import columns_from_schema
from lake.transaction_log.records import File, RemovedFile, TableChange

FOLDER = "tables/t"
COLUMNS = columns_from_schema(pa.schema([("a", pa.int64())]), "t")
CHANGES = {number: TableChange(adds=(File(f"f{number}", 1, {"numRecords": 1}),)) for number in (1, 2, 3, 4)}


def _log(storage: DirectoryStorage, published: int) -> DeltaLog:
    opened = DeltaLog(storage, FOLDER, "id", 3600)
    opened.start_from(published)
    return opened


@pytest.fixture
def storage(tmp_path: Path) -> DirectoryStorage:
    """A lake whose table has the versions 0 (its creation) to 4."""
    made = DirectoryStorage(tmp_path)
    made.make_folders()
    log = _log(made, -1)
    for number, change in CHANGES.items():
        assert log.commit(COLUMNS, {number: change}, number, 0) == number
    return made


def _path(storage: DirectoryStorage, version: int) -> Path:
    return Path(storage.location(f"{FOLDER}/_delta_log/{version:020d}.json"))


def _versions(storage: DirectoryStorage) -> list[int]:
    return sorted(int(name[:20]) for name in storage.list(f"{FOLDER}/_delta_log") if name[:20].isdecimal())


@pytest.mark.parametrize("torn", [b"", b'{"commitInfo":', None])
@pytest.mark.parametrize("version", [0, 2, 3, 4])
def test_versions_from_the_first_damaged_one_are_removed_and_applied_again(
    storage: DirectoryStorage, version: int, torn: bytes | None
) -> None:
    path = _path(storage, version)
    path.unlink() if torn is None else path.write_bytes(torn)
    log = _log(storage, version - 1)
    assert _versions(storage) == list(range(version))
    assert log.commit(COLUMNS, CHANGES, 4, 0) == max(1, version)
    found = read_file_list(storage, FOLDER, max(1, version))["path"].to_pylist()
    assert sorted(found) == ["f1", "f2", "f3", "f4"]


def test_intact_unpublished_versions_are_not_written_again(storage: DirectoryStorage) -> None:
    log = _log(storage, 2)
    assert log.commit(COLUMNS, CHANGES, 4, 0) == 4
    assert _versions(storage) == [0, 1, 2, 3, 4]


def test_only_one_process_repairs_the_log(storage: DirectoryStorage) -> None:
    _path(storage, 3).write_bytes(b"")
    slow = DeltaLog(storage, FOLDER, "id", 3600)
    with (
        storage.lock_exclusively(f"{FOLDER}/_delta_log"),
        pytest.raises(RetryError, match="another process is repairing"),
    ):
        slow.start_from(2)
    assert _versions(storage) == [0, 1, 2, 3, 4]
    quick = _log(storage, 2)
    assert quick.commit(COLUMNS, CHANGES, 4, 0) == 3
    slow.start_from(2)
    assert slow.commit(COLUMNS, CHANGES, 4, 0) == 3
    assert sorted(read_file_list(storage, FOLDER, 3)["path"].to_pylist()) == ["f1", "f2", "f3", "f4"]


def _never(*arguments: object, **options: object) -> None:
    raise AssertionError("deltalake is asked")


def test_version_after_a_cached_one_is_written_without_deltalake(
    storage: DirectoryStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = _log(storage, 4)
    assert log.commit(COLUMNS, CHANGES, 4, 0) == 4
    gone = TableChange(
        adds=(File("é", 7, {"numRecords": 1, "minValues": {"a": 1}, "maxValues": {"a": 1}}),),
        removes=(RemovedFile("f2", 1),),
        data_change=False,
    )
    with monkeypatch.context() as without:
        without.setattr("lake.tables.delta_handle.DeltaTable", _never)
        for number in (5, 6):
            log.start_from(number - 1)
            assert log.can_commit_directly(COLUMNS)
            change = gone if number == 6 else TableChange(adds=(File("f5", 1, {"numRecords": 1}),))
            assert log.commit(COLUMNS, {**CHANGES, number: change}, number, 1_790_000_000_000) == number
    assert _path(storage, 5).read_bytes().count(b'"add":') == 1, "what the table has is not added again"
    table = DeltaTable(storage.location(FOLDER))
    assert (table.version(), table.transaction_version("edgewater/id")) == (6, 6)
    files = {row["path"]: row for row in pa.table(table.get_add_actions(flatten=True)).to_pylist()}
    assert sorted(files) == ["f1", "f3", "f4", "f5", "é"]
    assert (files["é"]["size_bytes"], files["é"]["num_records"], files["é"]["min.a"]) == (7, 1, 1)
    assert _path(storage, 6).read_bytes().count(b'"dataChange":false') == 2
    assert _log(storage, 3).commit(COLUMNS, CHANGES, 4, 0) == 6, "what is whole stays"


@pytest.mark.parametrize(("is_new", "word"), [(True, b"true"), (False, b"false")])
def test_data_change_flag_is_false_only_for_moved_rows(storage: DirectoryStorage, is_new: bool, word: bytes) -> None:
    change = TableChange(adds=(File("f5", 1, {"numRecords": 1}),), removes=(RemovedFile("f2", 1),), data_change=is_new)
    assert _log(storage, 4).commit(COLUMNS, {5: change}, 5, 0) == 5
    assert _path(storage, 5).read_bytes().count(b'"dataChange":' + word) == 2


def test_direct_commit_falls_back_if_another_process_wrote_the_version(storage: DirectoryStorage) -> None:
    log, other = _log(storage, 4), _log(storage, 4)
    assert log.commit(COLUMNS, CHANGES, 4, 0) == other.commit(COLUMNS, CHANGES, 4, 0) == 4
    more = {number: TableChange(adds=(File(f"f{number}", 1, {"numRecords": 1}),)) for number in (5, 6)}
    other.start_from(4)
    assert other.commit(COLUMNS, {5: more[5]}, 5, 0) == 5
    log.start_from(4)
    assert log.can_commit_directly(COLUMNS)
    assert log.commit(COLUMNS, more, 6, 0) == 6
    assert sorted(read_file_list(storage, FOLDER, 6)["path"].to_pylist()) == ["f1", "f2", "f3", "f4", "f5", "f6"]
    assert DeltaTable(storage.location(FOLDER)).transaction_version("edgewater/id") == 6


def test_direct_commit_does_not_reuse_a_cleaned_up_version(storage: DirectoryStorage) -> None:
    """A paused process finds its next file name free after others have cleaned the log."""
    log, other = _log(storage, 4), _log(storage, 4)
    assert log.commit(COLUMNS, CHANGES, 4, 0) == other.commit(COLUMNS, CHANGES, 4, 0) == 4
    for number in (5, 6):
        other.start_from(number - 1)
        change = TableChange(adds=(File(f"f{number}", 1, {"numRecords": 1}),))
        assert other.commit(COLUMNS, {number: change}, number, 0) == number
    DeltaTable(storage.location(FOLDER)).create_checkpoint()
    for number in range(6):
        _path(storage, number).unlink()
    log.start_from(6)
    assert not log.can_commit_directly(COLUMNS)
    assert log.commit(COLUMNS, {7: TableChange(adds=(File("f7", 1, {"numRecords": 1}),))}, 7, 0) == 7
    assert not _path(storage, 5).exists()


def test_table_with_a_delta_feature_is_always_committed_through_deltalake(storage: DirectoryStorage) -> None:
    DeltaTable(storage.location(FOLDER)).alter.set_table_properties({"delta.appendOnly": "true"})
    log = _log(storage, 4)
    assert log.commit(COLUMNS, CHANGES, 4, 0) == 5
    log.start_from(5)
    assert not log.can_commit_directly(COLUMNS)


def _aged(storage: DirectoryStorage, age_s: int) -> None:
    """Backdate all files of the Delta log."""
    for path in Path(storage.location(f"{FOLDER}/_delta_log")).iterdir():
        then_ns = path.stat().st_mtime_ns - age_s * 1_000_000_000
        os.utime(path, ns=(then_ns, then_ns))


def _go_on(log: DeltaLog, through: int) -> None:
    """Commit and publish one version after another, up to `through`."""
    for number in range(log._published + 1, through + 1):
        change = TableChange(adds=(File(f"f{number}", 1, {"numRecords": 1}),))
        assert log.commit(COLUMNS, {number: change}, number, 0) == number
        log.start_from(number)
        log.checkpoint_if_due()


def test_version_is_retained_from_the_time_its_successor_was_written(
    storage: DirectoryStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lake.tables.delta.COMMITS_BETWEEN_CHECKPOINTS", 10)
    log = _log(storage, 4)
    _go_on(log, 19)
    _aged(storage, 4200)
    _go_on(log, 20)
    assert _versions(storage)[0] == 10, "the checkpoint that version 19 is read from"
    assert len(read_file_list(storage, FOLDER, 19)) == 19
    _aged(storage, 4200)
    _go_on(log, 30)
    assert _versions(storage)[0] == 20
    assert len(read_file_list(storage, FOLDER, 30)) == 30


def test_cleaned_up_versions_are_not_mistaken_for_damage(
    storage: DirectoryStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lake.tables.delta.COMMITS_BETWEEN_CHECKPOINTS", 10)
    log = _log(storage, 4)
    _go_on(log, 19)
    _aged(storage, 4200)
    _go_on(log, 30)
    present = _versions(storage)
    assert present[0] == 10
    slept = DeltaLog(storage, FOLDER, "id", 3600)
    with monkeypatch.context() as without:
        without.setattr("lake.stores.storage.DirectoryStorage.lock_exclusively", _never)
        with pytest.raises(RetryError, match="other processes advanced tables/t"):
            slept.start_from(4)
    assert _versions(storage) == present
    slept.start_from(30)
    assert slept.commit(COLUMNS, {31: CHANGES[1]}, 31, 0) == 31


def test_new_table_that_is_widened_at_once_has_no_version_with_the_narrow_files(tmp_path: Path) -> None:
    storage = DirectoryStorage(tmp_path)
    storage.make_folders()
    narrow = columns_from_schema(pa.schema([("a", pa.int32())]), "t")
    changes = {
        1: TableChange(narrow, CHANGES[1].adds),
        2: TableChange(COLUMNS, CHANGES[2].adds, (RemovedFile("f1", 1),)),
    }
    assert _log(storage, -1).commit(COLUMNS, changes, 2, 0) == 1
    assert read_file_list(storage, FOLDER, 1)["path"].to_pylist() == ["f2"]


def test_direct_commit_continues_after_the_part_that_another_process_wrote(storage: DirectoryStorage) -> None:
    log, other = _log(storage, 4), _log(storage, 4)
    assert log.commit(COLUMNS, CHANGES, 4, 0) == 4
    changes = {
        5: TableChange(removes=(RemovedFile("f1", 1),)),
        6: TableChange(adds=(File("f6", 1, {"numRecords": 1}),)),
        7: TableChange(removes=(RemovedFile("f6", 1),)),
    }
    assert other.commit(COLUMNS, {5: changes[5]}, 5, 0) == 5
    assert log.commit(COLUMNS, changes, 7, 0) == 7
    for version in changes:
        assert DeltaTable(storage.location(FOLDER), version=version).transaction_version("edgewater/id") == version

"""Tests of writing and reading a Delta log through local copies, as is done for an object store."""

import os
import tempfile
from pathlib import Path
from typing import BinaryIO

import pyarrow as pa
import pytest
from deltalake import DeltaTable

from lake.stores.storage import DirectoryStorage
from lake.tables.delta import DeltaLog
from lake.tables.delta_checkpoint import delete_versions_before
from lake.tables.delta_files import read_file_list
from lake.tables.delta_log_cache import COMMITS_BETWEEN_CHECKPOINTS_REMOTE
from lake.tables.schema import columns_from_schema
from lake.transaction_log.records import File, TableChange

FOLDER = "tables/t"
COLUMNS = columns_from_schema(pa.schema([("a", pa.int64())]), "t")


class RemoteStorage(DirectoryStorage):
    """A directory that passes for an object store."""

    def options(self) -> dict[str, str]:  # type: ignore[override]  # Only an object store has options.
        return {}

    def open_output(self, path: str) -> BinaryIO:
        self.delete(path)
        return super().open_output(path)


class Leader:
    """One process. Transaction N adds the file fN."""

    def __init__(self, folder: Path) -> None:
        self.storage = RemoteStorage(folder)
        self.storage.make_folders()
        self.log = DeltaLog(self.storage, FOLDER, "id", 3600)

    def apply(self, published: int, *numbers: int) -> int:
        self.log.start_from(published)
        changes = {number: TableChange(adds=(File(f"f{number}", 1, {"numRecords": 1}),)) for number in numbers}
        return self.log.commit(COLUMNS, changes, max(numbers), 0)

    def publish_each(self, published: int, numbers: range) -> int:
        for number in numbers:
            published = self.apply(published, number)
            self.log.checkpoint_if_due()
        return published

    def list_files(self, version: int) -> set[str]:
        return set(read_file_list(self.storage, FOLDER, version)["path"].to_pylist())


def name_files(last: int) -> set[str]:
    return {f"f{number}" for number in range(1, last + 1)}


def list_stored_files(folder: Path) -> set[str]:
    return set(pa.table(DeltaTable(folder / FOLDER).get_add_actions())["path"].to_pylist())


@pytest.mark.parametrize(("last", "first_kept"), [(1, 1), (5, 2), (5, 4), (5, 5)])
def test_leaders_and_readers_continue_after_early_versions_are_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, last: int, first_kept: int
) -> None:
    monkeypatch.setattr("lake.tables.delta.COMMITS_BETWEEN_CHECKPOINTS_REMOTE", 4)
    leader = Leader(tmp_path)
    published = leader.publish_each(-1, range(1, last + 1))
    delete_versions_before(RemoteStorage(tmp_path), FOLDER, first_kept)
    assert int(min(os.listdir(tmp_path / FOLDER / "_delta_log"))[:20]) == first_kept
    assert Leader(tmp_path).list_files(first_kept) == name_files(first_kept)
    published = Leader(tmp_path).publish_each(published, range(last + 1, last + 2))
    published = leader.publish_each(published, range(last + 2, last + 4))
    assert leader.list_files(published) == list_stored_files(tmp_path) == name_files(last + 3)


def test_version_that_a_paused_leader_wrote_into_the_cleaned_range_is_never_used(tmp_path: Path) -> None:
    paused, other = Leader(tmp_path), Leader(tmp_path)
    interval = COMMITS_BETWEEN_CHECKPOINTS_REMOTE
    seen = paused.publish_each(-1, range(1, interval - 1))
    assert paused.list_files(seen) == name_files(interval - 2)
    # The leader is suspended with one transaction to apply. Its successor puts two into that version.
    published = other.publish_each(other.apply(seen, interval - 1, interval), range(interval + 1, interval + 4))
    for file in (tmp_path / FOLDER / "_delta_log").iterdir():
        yesterday_s = file.stat().st_mtime - 86_400
        os.utime(file, (yesterday_s, yesterday_s))
    last = 2 * interval + 1
    published = other.publish_each(published, range(interval + 4, last + 1))
    assert other.storage.read(f"{FOLDER}/_delta_log/{seen + 1:020d}.json") is None
    assert paused.apply(seen, interval - 1) == seen + 1  # Its publication is rejected.

    paused.publish_each(published, range(last + 1, last + interval + 1))
    assert list_stored_files(tmp_path) == name_files(last + interval)


def test_table_is_written_and_read_while_the_temporary_folder_is_unusable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    published = Leader(tmp_path).publish_each(-1, range(1, 2))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    leader, last = Leader(tmp_path), COMMITS_BETWEEN_CHECKPOINTS_REMOTE
    published = leader.publish_each(published, range(2, last + 1))
    assert leader.list_files(published) == name_files(last)
    assert (tmp_path / FOLDER / "_delta_log" / "_last_checkpoint").exists()

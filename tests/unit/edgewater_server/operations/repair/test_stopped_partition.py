"""Tests for rewriting a damaged partition, with and without a backup."""

import errno
import itertools
import os
from pathlib import Path

import pytest

from edgewater_server.brokers.log_server.batches import validate_batch
from edgewater_server.operations.repair.stopped_partition import StoppedPartition
from edgewater_server.stack_files.damage.set_aside import SetAsideFolder
from tests.support.faults.bad_disk import flip
from tests.unit.edgewater_server.brokers.log_server.log_records import make_batch, make_partition, sync


def write_partition(folder: Path, letters: str, *, damaged: tuple[int, ...] = ()) -> Path:
    """Write a segment for each letter."""
    partition = make_partition(folder, segment_bytes=1)
    for letter in letters:
        batch = make_batch([letter.encode()], producer=1, epoch=0, sequence=partition.next_offset)
        partition.append(validate_batch(batch), batch, None)
        sync(partition)
    partition.close()
    for number in damaged:
        flip(partition.segments[number].path)
    return folder


def repair(folder: Path, copy: Path) -> dict[int, bytes]:
    partition = StoppedPartition(folder, 0)
    partition.replace_from_copy(copy)
    partition.rewrite(SetAsideFolder(folder.parent))

    repaired = StoppedPartition(folder, 0)
    assert (repaired.damaged, repaired.end) == ([], partition.end)
    return {record.offset: record.value for record in repaired.iter_records()}


def test_backup_supplies_only_the_batches_that_it_has_intact(tmp_path: Path) -> None:
    folder = write_partition(tmp_path / "t-0", "abcde", damaged=(1, 2, 3))
    copy = write_partition(tmp_path / "copy", "abc", damaged=(1,))

    assert repair(folder, copy) == {0: b"a", 2: b"c", 4: b"e"}


def test_backup_with_another_history_is_not_used(tmp_path: Path) -> None:
    folder = write_partition(tmp_path / "t-0", "abc", damaged=(1,))

    assert repair(folder, write_partition(tmp_path / "copy", "axy")) == {0: b"a", 2: b"c"}


@pytest.mark.parametrize("failing_call", range(10))
def test_repair_that_meets_a_full_disk_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing_call: int
) -> None:
    folder = write_partition(tmp_path / "t-0", "abc", damaged=(0, 2))
    copy = write_partition(tmp_path / "copy", "abc")
    calls = itertools.count()

    def fsync(_: int) -> None:
        if next(calls) == failing_call:
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", fsync)
    with pytest.raises(OSError, match="No space"):
        repair(folder, copy)
    assert repair(folder, copy) == {0: b"a", 1: b"b", 2: b"c"}

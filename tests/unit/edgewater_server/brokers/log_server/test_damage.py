"""Damage to synced batches is reported, fails only their own reads, and never frees an offset."""

import errno
import os
import shutil
from pathlib import Path

import pytest

from edgewater_server.brokers.log_server.batches import parse_header, validate_batch
from edgewater_server.brokers.log_server.damage import read_segment_file
from edgewater_server.brokers.log_server.error_codes import ProtocolError
from edgewater_server.brokers.log_server.partition import LogPartition
from tests.support.faults.bad_disk import delete, flip, truncate

from .log_records import make_batch, make_partition, sync

BATCHES = [make_batch([b"%d" % number] * 3, base_offset=3 * number) for number in range(9)]
SIZE = len(BATCHES[0])
END = 27


def append(partition: LogPartition, batch: bytes) -> int:
    offset = partition.append(validate_batch(batch), batch, None).base_offset
    sync(partition)
    return offset


def write_three_segments(folder: Path) -> LogPartition:
    partition = make_partition(folder, segment_bytes=3 * SIZE)
    for batch in BATCHES:
        append(partition, batch)
    partition.segments[-1].trim_preallocation()
    return partition


def go_on(partition: LogPartition, after: str) -> LogPartition:
    if after == "nothing":
        return partition
    if after == "stop":
        partition.checkpoint()
    partition.close()
    return make_partition(partition.directory)


def check_only_damaged(partition: LogPartition, damaged: range) -> None:
    for offset in range(END):
        for bytes_max in (1, 1 << 20):
            if offset in damaged:
                with pytest.raises(ProtocolError, match="damaged or missing"):
                    partition.read(offset, bytes_max, whole_first=True)
            else:
                data = partition.read(offset, bytes_max, whole_first=True)
                assert data
                assert b"".join(BATCHES[offset // 3 :]).startswith(data)

    assert partition.damaged_offsets == [damaged]
    assert append(partition, make_batch([b"next"])) == END
    assert partition.read(END, 1, whole_first=True) == make_batch([b"next"], base_offset=END)
    restarted = go_on(partition, "stop")
    assert (restarted.next_offset, restarted.damaged_offsets) == (END + 1, [damaged])
    restarted.close()


@pytest.mark.parametrize("after", ["nothing", "kill", "stop"])
@pytest.mark.parametrize("number", [3, pytest.param(7, marks=pytest.mark.extended), 8])
def test_flip_in_any_byte_of_a_batch_fails_only_that_batch(tmp_path: Path, after: str, number: int) -> None:
    leader_epoch = range(12, 16)  # No checksum covers it, and it means nothing with one node.
    for position in sorted(set(range(SIZE)) - set(leader_epoch)):
        partition = write_three_segments(tmp_path / "t-0")
        flip(partition.segments[number // 3].path, number % 3 * SIZE + position)

        check_only_damaged(go_on(partition, after), range(3 * number, 3 * number + 3))
        shutil.rmtree(tmp_path / "t-0")


@pytest.mark.parametrize("after", ["nothing", "kill", "stop"])
@pytest.mark.parametrize("number", [0, 1, 2])
def test_truncated_segment_keeps_its_offsets(tmp_path: Path, after: str, number: int) -> None:
    partition = write_three_segments(tmp_path)
    truncate(partition.segments[number].path)

    check_only_damaged(go_on(partition, after), range(9 * number + 3, 9 * number + 9))


@pytest.mark.parametrize(("after", "number"), [("nothing", 1), ("kill", 0), ("kill", 1), ("kill", 2)])
def test_missing_segment_keeps_its_offsets(tmp_path: Path, after: str, number: int) -> None:
    partition = write_three_segments(tmp_path)
    delete(partition.segments[number].path)
    delete(partition.segments[number].summary_path)

    check_only_damaged(go_on(partition, after), range(9 * number, 9 * number + 9))


def test_torn_batch_before_an_intact_unsynced_one_is_truncated(tmp_path: Path) -> None:
    partition = make_partition(tmp_path)
    append(partition, BATCHES[0])
    for batch in BATCHES[1:3]:
        partition.append(validate_batch(batch), batch, None)
    flip(partition.segments[0].path, 2 * SIZE - 1)

    restarted = go_on(partition, "kill")
    assert (restarted.next_offset, restarted.damaged_offsets, restarted.bytes_cut) == (3, [], 2 * SIZE)


def test_value_that_looks_like_a_batch_is_not_served_as_one(tmp_path: Path) -> None:
    partition = make_partition(tmp_path)
    append(partition, make_batch([make_batch([b"inner"], base_offset=1)]))
    append(partition, make_batch([b"real"]))
    flip(partition.segments[0].path, 30)

    assert go_on(partition, "kill").read(1, 1, whole_first=True) == make_batch([b"real"], base_offset=1)


def test_damaged_records_can_be_searched_past_and_deleted(tmp_path: Path) -> None:
    partition = write_three_segments(tmp_path)
    flip(partition.segments[0].path, 16)

    assert partition.find_offset_by_time(0) == (3, 1000)
    partition.delete_before(3)
    assert partition.damaged_offsets == []
    assert parse_header(partition.read(3, 1, whole_first=True)).base_offset == 3


def test_unreadable_block_is_read_as_zeros(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").write_bytes(b"x" * 9000)
    pread = os.pread

    def fail(*_: object) -> bytes:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", fail)
        patch.setattr(os, "pread", lambda file, size, start: fail() if start == 4096 else pread(file, size, start))
        data = read_segment_file(tmp_path / "file")
    assert data == b"x" * 4096 + bytes(4096) + b"x" * 808

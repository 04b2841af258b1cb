"""Tests for a partition: appends, sync rounds, reads, deletion and disk failures."""

import errno
import os
from pathlib import Path

import pytest

from edgewater_server.brokers.log_server.batches import parse_header, validate_batch
from edgewater_server.brokers.log_server.error_codes import ErrorCode, ProtocolError
from edgewater_server.brokers.log_server.partition import LogPartition
from edgewater_server.brokers.log_server.producers import AppendedBatch
from edgewater_server.brokers.log_server.segment import LogSegment

from .log_records import make_batch, make_partition, sync


def append(partition: LogPartition, batch: bytes, time_ms: int | None = None) -> AppendedBatch:
    """Append one batch as the store does."""
    return partition.append(validate_batch(batch), batch, time_ms)


def offsets(data: bytes) -> list[int]:
    """Return the base offsets of the complete batches in a read result."""
    found, position = [], 0
    while position < len(data):
        header = parse_header(data, position)
        found.append(header.base_offset)
        position += header.size
    assert position == len(data), "a fetch gives whole batches"
    return found


def test_appends_get_consecutive_offsets(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    assert [append(partition, make_batch([b"x"] * 3)).base_offset for _ in range(3)] == [0, 3, 6]
    assert partition.next_offset == 9


def test_read_returns_only_synced_records(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    append(partition, make_batch([b"a"]))
    held = partition.begin_sync()
    assert held is not None
    append(partition, make_batch([b"b"]))
    assert partition.read(0, 1000, whole_first=True) == b""
    assert partition.synced_offset == 0
    partition.finish_sync(held, None)
    assert offsets(partition.read(0, 1000, whole_first=True)) == [0]
    assert partition.read(1, 1000, whole_first=True) == b""
    sync(partition)
    assert offsets(partition.read(0, 1000, whole_first=True)) == [0, 1]
    assert offsets(partition.read(1, 1000, whole_first=True)) == [1]


def test_waiter_is_notified_by_the_round_that_covers_its_append(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    told: list[tuple[str, ErrorCode]] = []
    partition.when_synced(append(partition, make_batch([b"a"])).next_offset, lambda code: told.append(("a", code)))
    held = partition.begin_sync()
    assert held is not None
    partition.when_synced(append(partition, make_batch([b"b"])).next_offset, lambda code: told.append(("b", code)))
    assert partition.begin_sync() is None
    partition.finish_sync(held, None)
    assert told == [("a", ErrorCode.NONE)]
    sync(partition)
    assert told == [("a", ErrorCode.NONE), ("b", ErrorCode.NONE)]


def test_duplicate_is_not_acknowledged_before_the_original_is_synced(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    batch = make_batch([b"a"], producer=1, epoch=0, sequence=0)
    first, second = append(partition, batch), append(partition, batch)
    assert first == second
    assert partition.next_offset == 1
    told: list[ErrorCode] = []
    partition.when_synced(second.next_offset, told.append)
    assert told == []
    sync(partition)
    assert told == [ErrorCode.NONE]


def test_failed_sync_rejects_appends_but_still_serves_synced_records(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    append(partition, make_batch([b"a"]))
    sync(partition)
    told: list[ErrorCode] = []
    partition.when_synced(append(partition, make_batch([b"b"])).next_offset, told.append)
    sync(partition, OSError(errno.EIO, "Input/output error"))
    assert told == [ErrorCode.KAFKA_STORAGE_ERROR]
    with pytest.raises(ProtocolError) as caught:
        append(partition, make_batch([b"c"]))
    assert caught.value.code is ErrorCode.KAFKA_STORAGE_ERROR
    assert "fdatasync of t-0 failed" in partition.failure
    partition.when_synced(2, told.append)
    assert told == [ErrorCode.KAFKA_STORAGE_ERROR] * 2
    assert partition.begin_sync() is None
    assert offsets(partition.read(0, 1000, whole_first=True)) == [0]


def test_append_that_fails_on_a_full_disk_is_rolled_back_and_can_be_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    partition = make_partition(tmp_path / "t-0")
    append(partition, make_batch([b"a"]))
    write = os.pwritev
    batch = make_batch([b"b" * 100], producer=1, epoch=0, sequence=0)

    def half(descriptor: int, parts: list[bytes], position: int) -> int:
        os.pwrite(descriptor, parts[0][:30], position)
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwritev", half)
    with pytest.raises(ProtocolError) as caught:
        append(partition, batch)
    assert caught.value.code is ErrorCode.KAFKA_STORAGE_ERROR
    assert not partition.failure
    monkeypatch.setattr(os, "pwritev", write)
    assert append(partition, batch).base_offset == 1
    sync(partition)
    assert offsets(partition.read(0, 1000, whole_first=True)) == [0, 1]


def test_append_that_cannot_be_rolled_back_fails_the_partition(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    partition = make_partition(tmp_path / "t-0")

    def half(descriptor: int, parts: list[bytes], position: int) -> int:
        os.pwrite(descriptor, parts[0][:30], position)
        raise OSError(errno.EIO, "Input/output error")

    def no_truncate(descriptor: int, length: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "pwritev", half)
    monkeypatch.setattr(os, "ftruncate", no_truncate)
    with pytest.raises(ProtocolError):
        append(partition, make_batch([b"a"]))
    assert partition.failure


def test_append_continues_after_short_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    partition = make_partition(tmp_path / "t-0")

    def few(descriptor: int, parts: list[bytes], position: int) -> int:
        return os.pwrite(descriptor, b"".join(parts)[:17], position)

    monkeypatch.setattr(os, "pwritev", few)
    batch = make_batch([b"abc" * 40])
    append(partition, batch)
    sync(partition)
    assert partition.read(0, 1000, whole_first=True) == batch


def test_rolled_segments_are_summarized_closed_and_readable(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=4096)
    for number in range(20):
        append(partition, make_batch([b"%d" % number * 1000]))
        sync(partition)
    assert len(partition.segments) > 3
    assert all(each.summary_path.exists() for each in partition.segments[:-1])
    assert [each.descriptor >= 0 for each in partition.segments] == [False] * (len(partition.segments) - 1) + [True]
    seen: list[int] = []
    while len(seen) < 20:
        seen += offsets(partition.read(seen[-1] + 1 if seen else 0, 100_000, whole_first=True))
    assert seen == list(range(20))


def test_consumer_at_the_end_continues_in_the_next_segment(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=4096)
    append(partition, make_batch([b"a" * 4000]))
    sync(partition)
    assert offsets(partition.read(0, 10_000, whole_first=True)) == [0]
    append(partition, make_batch([b"b" * 4000]))
    sync(partition)
    assert offsets(partition.read(1, 10_000, whole_first=True)) == [1]


def test_read_returns_only_complete_batches_within_the_limit(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=10 << 20)
    batch = make_batch([b"x" * 1000])
    for _ in range(100):
        append(partition, batch)
    sync(partition)
    assert offsets(partition.read(0, 3 * len(batch) + 5, whole_first=False)) == [0, 1, 2]
    assert offsets(partition.read(50, 10, whole_first=True)) == [50]
    assert partition.read(50, 10, whole_first=False) == b""
    big = partition.read(0, 80 * len(batch), whole_first=False)
    assert 40 < len(offsets(big)) <= 80


def test_read_outside_the_log_raises_offset_out_of_range(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", log_start_offset=5)
    append(partition, make_batch([b"x"]))
    sync(partition)
    for offset in (4, 7, -1):
        with pytest.raises(ProtocolError) as caught:
            partition.read(offset, 100, whole_first=True)
        assert caught.value.code is ErrorCode.OFFSET_OUT_OF_RANGE
    assert partition.read(6, 100, whole_first=True) == b""


def test_delete_before_removes_only_segments_entirely_below_the_offset(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=4096)
    for _ in range(20):
        append(partition, make_batch([b"x" * 1000]))
        sync(partition)
    before = len(list((tmp_path / "t-0").glob("*.log")))
    partition.delete_before(10)
    after = sorted(int(path.stem) for path in (tmp_path / "t-0").glob("*.log"))
    assert len(after) < before
    assert after[0] <= 10 < after[1]
    assert offsets(partition.read(10, 100_000, whole_first=True))[0] == 10


def test_segment_is_not_deleted_before_its_successor_is_durable(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    append(partition, make_batch([b"x"]))
    job = partition.begin_sync()
    assert job is not None
    partition.delete_before(1)
    partition.finish_sync(job, None)
    assert len(list((tmp_path / "t-0").glob("*.log"))) == 2
    sync(partition)
    assert [path.name for path in (tmp_path / "t-0").glob("*.log")] == [f"{1:020d}.log"]


def test_deleting_all_records_preserves_the_next_offset(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=4096)
    for _ in range(7):
        append(partition, make_batch([b"x" * 1000], producer=4, epoch=0, sequence=partition.next_offset))
    sync(partition)
    partition.delete_before(7)
    sync(partition)
    sync(partition)
    assert [path.name for path in (tmp_path / "t-0").glob("*.log")] == [f"{7:020d}.log"]
    partition.close()
    again = make_partition(tmp_path / "t-0", log_start_offset=7)
    assert (again.log_start_offset, again.next_offset) == (7, 7)
    repeated = append(again, make_batch([b"x" * 1000], producer=4, epoch=0, sequence=6))
    assert repeated.base_offset == 6, "the producer's state outlives its records"


def test_close_keeps_files_open_until_the_running_sync_finishes(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    told: list[ErrorCode] = []
    partition.when_synced(append(partition, make_batch([b"x"])).next_offset, told.append)
    job = partition.begin_sync()
    assert job is not None
    partition.close()
    assert told == [ErrorCode.KAFKA_STORAGE_ERROR]
    os.fdatasync(job.files[0])
    partition.finish_sync(job, None)
    assert partition.segments[-1].descriptor == -1


def test_search_by_time_finds_the_first_record_across_segments(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=4096)
    for number in range(20):
        append(partition, make_batch([b"x" * 1000]), 1000 + number * 10)
    sync(partition)
    assert partition.find_offset_by_time(0) == (0, 1000)
    assert partition.find_offset_by_time(1101) == (11, 1110)
    assert partition.find_offset_by_time(1190) == (19, 1190)
    assert partition.find_offset_by_time(1191) is None


def test_dropped_index_is_reloaded_from_the_summary_or_by_a_scan(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=200_000)
    for _ in range(250):
        append(partition, make_batch([b"x" * 1000]))
    sync(partition)
    segment: LogSegment = partition.segments[0]
    expected = partition.read(100, 5000, whole_first=True)
    segment.drop_index()
    assert partition.read(100, 5000, whole_first=True) == expected
    segment.drop_index()
    segment.summary_path.unlink()
    assert partition.read(100, 5000, whole_first=True) == expected


def test_only_the_first_round_syncs_an_unchanged_directory(tmp_path: Path) -> None:
    """A killed process may have left directory entries that it never synced."""
    for _ in range(2):
        partition = make_partition(tmp_path / "t-0")
        for expected in (partition.directory, None):
            append(partition, make_batch([b"x"]))
            job = sync(partition)
            assert job is not None
            assert job.directory == expected
        partition.close()


def test_consumers_that_keep_up_read_without_searching_the_segment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    partition = make_partition(tmp_path / "t-0")
    for _ in range(40):
        append(partition, make_batch([b"synced"]))
        job = partition.begin_sync()
        assert job is not None
        append(partition, make_batch([b"appended during the sync"]))
        partition.finish_sync(job, None)

    monkeypatch.delattr(LogSegment, "locate")
    for position in (77, 77, 71):
        assert offsets(partition.read(position, 10_000, whole_first=True)) == list(range(position, 79))

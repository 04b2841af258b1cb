"""Tests for crash recovery: intact batches stay, torn ones are truncated, and nothing acknowledged is lost."""

from pathlib import Path

import pytest

from edgewater_server.brokers.log_server.batches import validate_batch
from edgewater_server.brokers.log_server.partition import LogPartition
from edgewater_server.brokers.log_server.segment import PREALLOCATE_BYTES, segment_path

from .log_records import make_batch, make_partition, sync


def fill(partition: LogPartition, count: int, *, size: int = 100, synced: bool = True) -> None:
    """Append `count` batches of one record."""
    for _ in range(count):
        batch = make_batch([b"x" * size], producer=1, epoch=0, sequence=partition.next_offset)
        partition.append(validate_batch(batch), batch, None)
    if synced:
        sync(partition)


def crash(partition: LogPartition) -> None:
    """Simulate kill -9 by closing the files without writing a summary of the active segment."""
    partition.close()


def test_last_batch_torn_at_any_byte_is_truncated(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    fill(partition, 2)
    fill(partition, 1, synced=False)
    crash(partition)
    path = segment_path(tmp_path / "t-0", 0)
    whole = path.read_bytes()[: partition.segments[-1].size]
    size = len(whole) // 3
    for length in range(2 * size, len(whole)):
        path.write_bytes(whole[:length])
        again = make_partition(tmp_path / "t-0")
        assert again.next_offset == again.synced_offset == 2
        torn = whole[2 * size : length]
        assert again.bytes_cut == (len(torn) if any(torn) else 0)
        assert path.stat().st_size == 2 * size
        crash(again)


def test_unsynced_batch_with_a_flipped_bit_is_truncated(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    fill(partition, 1, size=20)
    fill(partition, 1, size=20, synced=False)
    crash(partition)
    path = segment_path(tmp_path / "t-0", 0)
    whole = path.read_bytes()
    half = len(whole) // 2
    leader_epoch = range(half + 12, half + 16)
    for position in range(half, len(whole)):
        if position in leader_epoch:
            continue  # outside of the checksum by the protocol's design, and of no meaning with one node
        path.write_bytes(whole[:position] + bytes([whole[position] ^ 0x40]) + whole[position + 1 :])
        again = make_partition(tmp_path / "t-0")
        assert again.next_offset == 1, position
        crash(again)


def test_complete_unsynced_batch_is_recovered_and_served(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    batch = make_batch([b"x"])
    partition.append(validate_batch(batch), batch, None)
    crash(partition)
    again = make_partition(tmp_path / "t-0")
    assert again.synced_offset == 1
    assert again.read(0, 1000, whole_first=True) == batch


def test_duplicate_gets_its_original_offset_after_a_restart(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=4096)
    fill(partition, 30, size=500)
    crash(partition)
    for seals in (True, False):
        if not seals:
            for path in (tmp_path / "t-0").glob("*.seal"):
                path.unlink()
        again = make_partition(tmp_path / "t-0", segment_bytes=4096)
        repeated = make_batch([b"x" * 500], producer=1, epoch=0, sequence=29)
        assert again.append(validate_batch(repeated), repeated, None).base_offset == 29
        assert again.next_offset == 30
        crash(again)


def test_checkpoint_spares_the_next_start_its_scan(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    partition = make_partition(tmp_path / "t-0")
    fill(partition, 10)
    partition.checkpoint()
    partition.close()
    scanned: list[int] = []
    monkeypatch.setattr(
        "edgewater_server.brokers.log_server.segment.scan_batches",
        lambda *arguments, gaps: scanned.append(arguments[1]) or iter(()),
    )
    again = make_partition(tmp_path / "t-0")
    assert (again.next_offset, scanned) == (10, [])
    monkeypatch.undo()
    fill(again, 1)
    crash(again)
    assert make_partition(tmp_path / "t-0").next_offset == 11


def test_corrupt_summary_is_ignored_and_an_oversized_one_proves_damage(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    fill(partition, 10)
    partition.checkpoint()
    partition.close()
    seal = next((tmp_path / "t-0").glob("*.seal"))
    data = seal.read_bytes()
    for position in range(0, len(data), 7):
        seal.write_bytes(data[:position] + bytes([data[position] ^ 1]) + data[position + 1 :])
        again = make_partition(tmp_path / "t-0")
        assert again.next_offset == 10
        crash(again)
    seal.write_bytes(data)
    path = segment_path(tmp_path / "t-0", 0)
    path.write_bytes(path.read_bytes()[:-1])
    (tmp_path / "t-0" / "synced").unlink()  # as in the log of an earlier release
    again = make_partition(tmp_path / "t-0")
    assert (again.next_offset, again.damaged_offsets) == (10, [range(9, 10)])


def test_unsynced_segments_after_a_torn_one_are_renamed_to_cut(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=4096)
    fill(partition, 30, size=500, synced=False)
    bases = [segment.base_offset for segment in partition.segments]
    crash(partition)
    damaged = segment_path(tmp_path / "t-0", bases[1])
    data = damaged.read_bytes()
    damaged.write_bytes(data[:-1] + b"?")
    again = make_partition(tmp_path / "t-0", segment_bytes=4096)
    assert again.next_offset == bases[2] - 1
    assert again.set_aside == len(bases) - 2
    assert len(list((tmp_path / "t-0").glob("*.cut"))) == len(bases) - 2
    fill(again, 1)
    crash(again)
    assert make_partition(tmp_path / "t-0", segment_bytes=4096).next_offset == bases[2]


def test_log_resumes_at_the_log_start_offset_if_segments_were_lost(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    fill(partition, 3)
    crash(partition)
    again = make_partition(tmp_path / "t-0", log_start_offset=50)
    assert (again.next_offset, again.set_aside) == (50, 1)
    crash(again)
    assert make_partition(tmp_path / "t-0", log_start_offset=50).next_offset == 50


def test_new_segment_does_not_inherit_a_stale_summary(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=4096)
    fill(partition, 30, size=500)
    second = partition.segments[1]
    stale = second.summary_path.read_bytes()
    crash(partition)
    for path in (tmp_path / "t-0").glob("*"):
        if path.stem != f"{0:020d}":
            path.unlink()
    again = make_partition(tmp_path / "t-0", segment_bytes=4096)
    second.summary_path.write_bytes(stale)
    fill(again, 4, size=700)
    end = again.next_offset
    crash(again)
    found = make_partition(tmp_path / "t-0", segment_bytes=4096)
    assert found.next_offset == end
    assert found.segments[1].next_offset == end


def test_deleted_segments_that_reappear_after_a_power_loss_are_removed(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=100)
    for number in range(5):
        batch = make_batch([b"%d" % number * 50])
        partition.append(validate_batch(batch), batch, None)
        sync(partition)
    brought_back = partition.segments[0].path.read_bytes()
    partition.delete_before(3)
    partition.close()
    (tmp_path / "t-0" / "00000000000000000000.log").write_bytes(brought_back)
    partition = make_partition(tmp_path / "t-0", segment_bytes=100, log_start_offset=3)
    assert (partition.log_start_offset, partition.next_offset, partition.set_aside) == (3, 5, 0)
    assert partition.read(3, 1 << 20, whole_first=True)
    assert not (tmp_path / "t-0" / "00000000000000000000.log").exists()
    partition.close()


def test_preallocated_zeros_are_trimmed_and_not_counted_as_damage(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    fill(partition, 2)
    path, size = segment_path(tmp_path / "t-0", 0), partition.segments[-1].size
    assert path.stat().st_size == size // 2 + PREALLOCATE_BYTES
    crash(partition)
    again = make_partition(tmp_path / "t-0")
    assert (again.next_offset, again.bytes_cut, path.stat().st_size) == (2, 0, size)
    fill(again, 1)
    again.roll()
    assert path.stat().st_size == again.segments[0].size

"""Tests for restoring a partition from the lake's position and the state of the message log."""

from dataclasses import dataclass

import pytest

from edgewater.errors import DecodeError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.wire import Kind, decode_header, encode_marker
from stream_jobs.worker.positions.resume_position import (
    BridgeCheckpointState,
    PartitionLogInfo,
    choose_resume_offset,
    fetch_partition_info,
    restore_assigned_partition,
)
from tests.support.fakes.worker_fakes import ALL_MINE, MemoryLog, epoch, readings_message


@dataclass(frozen=True)
class Head:
    """A fake committed position."""

    transaction: int = 7
    offset: int = 100
    topic_id: str = "t"
    last_record_crc: int | None = 5
    state: bytes = b"state"


@pytest.mark.parametrize(
    ("head", "facts", "offset", "problem"),
    [
        (None, PartitionLogInfo("t", 0, 0, None), 0, ""),
        (None, PartitionLogInfo("t", 0, 50, None), 0, ""),
        (None, PartitionLogInfo("t", 30, 50, None), 30, "begins at 30"),
        (Head(), PartitionLogInfo("t", 0, 200, 5), 100, ""),
        (Head(), PartitionLogInfo("t", 0, 100, 5), 100, ""),
        (Head(), PartitionLogInfo("t", 100, 100, None), 100, ""),
        (Head(), PartitionLogInfo("u", 0, 200, 5), 0, "made anew"),
        (Head(), PartitionLogInfo("t", 0, 99, None), 0, "rewound"),
        (Head(), PartitionLogInfo("t", 10, 200, 6), 10, "another record at 99"),
        (Head(), PartitionLogInfo("t", 120, 200, None), 120, "20 records were deleted before they were written"),
    ],
)
def test_resume_offset_is_the_lakes_unless_the_log_no_longer_matches(
    head: Head | None, facts: PartitionLogInfo, offset: int, problem: str
) -> None:
    found, text = choose_resume_offset(0, head, facts)
    assert found == offset
    assert problem in text
    assert bool(text) == bool(problem)


def test_partition_info_has_topic_id_offsets_and_last_checksum() -> None:
    log = MemoryLog()
    log.append(0, b"a", b"b", b"c")
    second = log.records(0)[1]
    assert fetch_partition_info(log, 0, Head(offset=2)) == PartitionLogInfo(log.id, 0, 3, second.crc32)
    assert fetch_partition_info(log, 0, None).last_crc is None
    log.delete_before(0, 2)
    assert fetch_partition_info(log, 0, Head(offset=2)) == PartitionLogInfo(log.id, 2, 3, None)
    assert fetch_partition_info(log, 0, Head(offset=9)) == PartitionLogInfo(log.id, 2, 3, None)


def test_dedup_state_is_restored_and_drops_duplicates_after_a_rewind() -> None:
    dedup = PartitionDedup(0, ALL_MINE)
    header, _ = decode_header(readings_message("pi", 1))
    dedup.apply(99, 0, header)
    head = Head(state=dedup.to_bytes())
    partition, problem = restore_assigned_partition(0, head, PartitionLogInfo("t", 0, 200, 5), ALL_MINE)
    assert (partition.offset, partition.transaction, problem) == (100, 7, "")
    assert partition.dedup.to_bytes() == dedup.to_bytes()
    partition, problem = restore_assigned_partition(0, head, PartitionLogInfo("t", 0, 60, None), ALL_MINE)
    assert (partition.offset, partition.transaction) == (0, 7)
    assert "rewound" in problem
    assert partition.dedup.apply(0, 0, header).outcome.value == "duplicate"
    assert partition.dedup.acknowledged("pi", epoch()) == 1


def test_marker_lost_from_the_log_is_ignored_when_rereading() -> None:
    """The IN marker that returned the shard was truncated, and the OUT marker was deleted with the start of the log.

    Only the bridges' checkpoint shows that the shard's records in this partition must be ignored.
    """
    given_up, _ = decode_header(encode_marker(Kind.OUT, shard=shard_of("pi"), table_number=2))
    back = encode_marker(Kind.IN, shard=shard_of("pi"), table_number=3, out_partition=1, out_offset=9, state=b"\x90")
    bridges, lake = PartitionDedup(0, ALL_MINE), PartitionDedup(0, ALL_MINE)
    for dedup in (bridges, lake):
        dedup.apply(0, 0, decode_header(readings_message("pi", 1))[0])
        dedup.apply(1, 0, given_up)
    lake.apply(4, 0, decode_header(back)[0], b"\x90")
    assert lake.owns("pi")
    head, facts = Head(offset=5, state=lake.to_bytes()), PartitionLogInfo("t", 2, 5, 6)
    partition, problem = restore_assigned_partition(
        0, head, facts, ALL_MINE, later=lambda _: BridgeCheckpointState(bridges, [], None)
    )
    assert "read again from 2" in problem
    assert partition.offset == 2
    assert not partition.dedup.owns("pi")
    assert partition.dedup.acknowledged("pi", epoch()) == 1


def test_new_partition_owns_the_shards_of_the_first_table() -> None:
    partition, problem = restore_assigned_partition(
        3, Head(0, 0, "", None, b""), PartitionLogInfo("t", 0, 0, None), tuple(3 for _ in range(256))
    )
    assert (partition.offset, partition.transaction, problem) == (0, 0, "")
    assert partition.dedup.owns("pi")


def test_damaged_dedup_state_raises_decode_error() -> None:
    with pytest.raises(DecodeError, match="damaged"):
        restore_assigned_partition(0, Head(), PartitionLogInfo("t", 0, 200, 5), ALL_MINE)

"""Test checkpoints and restoring a partition, against a model of the message log."""

import pytest

from edgewater.errors import DecodeError, LimitError, StopError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.protocol.wire import encode_batch
from edgewater.system.clock import ManualClock
from stream_jobs.checkpoints.records import (
    END,
    Checkpoint,
    StoredCheckpoint,
    decode_checkpoint,
    encode_checkpoint,
    highest_checkpoint,
)
from stream_jobs.checkpoints.restore import restore_partition
from stream_jobs.checkpoints.truncation_check import read_verified
from stream_jobs.kafka.client import LogChangedError
from tests.support.fakes.fake_log import FakeLog, FakeLogClient

EPOCH = (200_000_000 << 32) | 7
TABLE = first_table(1)


def _log(batches: int) -> FakeLog:
    log = FakeLog(ManualClock())
    log.clock.advance(1)
    for seq in range(1, batches + 1):
        log.clock.advance(0.001)
        log.append(
            LOG_BATCHES, 0, b"a", encode_batch(b"x", device="a", epoch=EPOCH, seq=seq, rows=1, stream="readings")
        )
    return log


def _last(log: FakeLog, until: int) -> int | None:
    return log.part(LOG_BATCHES).records[until - 1].crc32 if until else None


def _checkpoint(log: FakeLog, until: int, topic_id: str = "topic-1") -> None:
    log.append(LOG_CHECKPOINTS, 0, None, encode_checkpoint(topic_id, log.deduplicate(0, until), _last(log, until)))


def test_restore_without_a_checkpoint_reads_from_the_start() -> None:
    log = _log(5)
    found = restore_partition(FakeLogClient(log), 0, TABLE)
    assert (found.dedup.acknowledged("a", EPOCH), found.records_read, found.alarms) == (5, 5, ())


def test_restore_uses_the_highest_checkpoint_not_the_last_written() -> None:
    log = _log(5)
    _checkpoint(log, 4)
    _checkpoint(log, 2)
    found = restore_partition(FakeLogClient(log), 0, TABLE)
    assert found.records_read == 1
    assert found.dedup.to_bytes() == log.deduplicate(0, 5).to_bytes()


def test_restore_stops_if_deleted_records_are_not_covered_by_a_checkpoint() -> None:
    log = _log(5)
    log.delete_before(LOG_BATCHES, 0, 3)
    with pytest.raises(StopError, match="records 0 to 2 are deleted"):
        restore_partition(FakeLogClient(log), 0, TABLE)
    _checkpoint(log, 2)
    with pytest.raises(StopError, match="records 2 to 2 are deleted"):
        restore_partition(FakeLogClient(log), 0, TABLE)
    _checkpoint(log, 3)
    assert restore_partition(FakeLogClient(log), 0, TABLE).dedup.next_offset == 5


def test_truncated_log_is_reported_and_restored_from_its_records() -> None:
    log = _log(5)
    _checkpoint(log, 2)
    _checkpoint(log, 5)
    log.truncate(LOG_BATCHES, 0, 3)
    found = restore_partition(FakeLogClient(log), 0, TABLE)
    assert found.dedup.next_offset == 3
    assert "rewound" in found.alarms[0]
    assert found.replace


def _rewound(log: FakeLog, offset: int) -> None:
    """Truncate the log at `offset`. The device has deleted one of the lost batches, and resends the rest."""
    log.truncate(LOG_BATCHES, 0, offset)
    log.clock.advance(1)


def test_truncated_and_regrown_log_is_detected_by_the_last_record() -> None:
    log = _log(5)
    for until in (2, 4, 5):
        _checkpoint(log, until)
    _rewound(log, 3)
    for seq in (5, 6, 7):
        message = encode_batch(b"x", device="a", epoch=EPOCH, seq=seq, rows=1, stream="readings")
        log.append(LOG_BATCHES, 0, b"a", message)
    found = restore_partition(FakeLogClient(log), 0, TABLE)
    assert found.dedup.to_bytes() == log.deduplicate(0, 6).to_bytes()
    assert (found.dedup.acknowledged("a", EPOCH), found.records_read) == (3, 4)
    assert found.alarms == (
        (
            "edgewater.batches/0 was rewound: it has another record at 4, a checkpoint is at 5; "
            "rebuilding the deduplication state from its records"
        ),
    )
    assert found.replace


def test_resent_batch_at_the_same_offset_counts_as_a_different_record() -> None:
    """The records before it may differ, although its value is the same."""
    log = _log(5)
    _checkpoint(log, 5)
    values = [record.value for record in log.part(LOG_BATCHES).records]
    _rewound(log, 3)
    log.append(LOG_BATCHES, 0, b"b", b"nonsense")
    log.append(LOG_BATCHES, 0, b"a", values[4])
    found = restore_partition(FakeLogClient(log), 0, TABLE)
    assert (found.dedup.acknowledged("a", EPOCH), found.replace) == (3, True)


def test_checkpoint_is_valid_if_its_last_record_is_deleted() -> None:
    log = _log(5)
    _checkpoint(log, 4)
    log.delete_before(LOG_BATCHES, 0, 4)
    found = restore_partition(FakeLogClient(log), 0, TABLE)
    assert (found.records_read, found.replace) == (1, False)
    assert found.last_crc == _last(log, 5)


def test_resumed_read_verifies_the_preceding_record() -> None:
    log = _log(4)
    client = FakeLogClient(log)
    last = _last(log, 3)
    assert [record.offset for record in read_verified(client, 0, 3, last, END)] == [3]
    assert list(read_verified(client, 0, 3, last, 3)) == []
    assert [record.offset for record in read_verified(client, 0, 3, None, END)] == [3]
    with pytest.raises(LogChangedError, match="has another record at 2 than was deduplicated: it was rewound"):
        list(read_verified(client, 0, 3, _last(log, 2), 3))
    with pytest.raises(LogChangedError, match="ends at 4, it had reached 6: it was rewound"):
        list(read_verified(client, 0, 3, last, 6))
    log.delete_before(LOG_BATCHES, 0, 3)
    assert [record.offset for record in read_verified(client, 0, 3, _last(log, 2), END)] == [3]
    log.delete_before(LOG_BATCHES, 0, 4)
    with pytest.raises(LogChangedError, match="records 3 to 3 are deleted already"):
        list(read_verified(client, 0, 3, last, END))


def test_recreated_topic_is_reported_and_its_old_checkpoints_are_ignored() -> None:
    log = _log(5)
    _checkpoint(log, 5, topic_id="topic-0")
    found = restore_partition(FakeLogClient(log), 0, TABLE)
    assert found.dedup.next_offset == 5
    assert found.records_read == 5
    assert "was recreated" in found.alarms[0]
    assert found.replace


def test_corrupt_checkpoint_is_reported_and_skipped() -> None:
    log = _log(3)
    _checkpoint(log, 2)
    log.append(LOG_CHECKPOINTS, 0, None, b"nonsense")
    found = restore_partition(FakeLogClient(log), 0, TABLE)
    assert found.records_read == 1
    assert "not a checkpoint" in found.alarms[0]


def test_checkpoint_of_another_partition_stops_the_bridge() -> None:
    log = _log(1)
    dedup = PartitionDedup(3, first_table(4).partitions)
    log.append(LOG_CHECKPOINTS, 0, None, encode_checkpoint("topic-1", dedup, None))
    with pytest.raises(StopError, match="different partition or offset"):
        restore_partition(FakeLogClient(log), 0, TABLE)


def test_first_of_two_checkpoints_at_the_same_offset_wins() -> None:
    kept = [StoredCheckpoint(position, Checkpoint(1, "t", 7, b"")) for position in (3, 4)]
    found = highest_checkpoint(kept, "t", 100)
    assert found is not None
    assert found.position == 3
    assert highest_checkpoint(kept, "t", 6) is None


def test_checkpoint_round_trips_and_invalid_ones_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    dedup = _log(3).deduplicate(0, 3)
    data = encode_checkpoint("t", dedup, 6)
    found = decode_checkpoint(data)
    assert (found.topic_id, found.offset, found.state, found.last_record_crc) == ("t", 3, dedup.to_bytes(), 6)
    assert decode_checkpoint(encode_checkpoint("t", dedup, None)).last_record_crc is None
    with pytest.raises(DecodeError):
        decode_checkpoint(data[:-1])
    with pytest.raises(StopError, match=r"version 9.*upgrade this part"):
        decode_checkpoint(b"\x94\x09\xa1t\x03\xc4\x00")
    monkeypatch.setattr("edgewater.limits.CHECKPOINT_BYTES_MAX", 10)
    with pytest.raises(LimitError):
        encode_checkpoint("t", dedup, None)

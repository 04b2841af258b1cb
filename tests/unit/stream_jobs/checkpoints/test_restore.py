"""Checkpoints and taking up a partition, on a model of the log."""

from __future__ import annotations

import pytest

from edgewater.errors import DecodeError, LimitError, StopError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.protocol.wire import encode_batch
from edgewater.system.clock import ManualClock
from stream_jobs.checkpoints.records import END, Checkpoint, Kept, decode_checkpoint, encode_checkpoint, highest
from stream_jobs.checkpoints.restore import header_of, restore
from stream_jobs.checkpoints.truncation_check import read_on
from stream_jobs.kafka_client import LogChangedError
from tests.kit.bridge_world import ModelClient, ModelLog

EPOCH = (200_000_000 << 32) | 7
TABLE = first_table(1)


def _log(batches: int) -> ModelLog:
    log = ModelLog(ManualClock())
    log.clock.advance(1)
    for seq in range(1, batches + 1):
        log.clock.advance(0.001)
        log.append(LOG_BATCHES, b"a", encode_batch(b"x", device="a", epoch=EPOCH, seq=seq, rows=1, stream="readings"))
    return log


def _dedup(log: ModelLog, until: int) -> PartitionDedup:
    dedup = PartitionDedup(0, TABLE.partitions)
    for record in log.records[LOG_BATCHES][:until]:
        dedup.apply(record.offset, record.append_time_ms, header_of(record.value)[0])
    return dedup


def _last(log: ModelLog, until: int) -> int | None:
    return log.records[LOG_BATCHES][until - 1].crc32 if until else None


def _checkpoint(log: ModelLog, until: int, topic_id: str = "topic-1") -> None:
    log.append(LOG_CHECKPOINTS, None, encode_checkpoint(topic_id, _dedup(log, until), _last(log, until)))


def test_without_a_checkpoint_the_log_is_folded_from_its_start() -> None:
    """All records, from offset 0."""
    log = _log(5)
    found = restore(ModelClient(log), 0, TABLE)
    assert (found.dedup.acknowledged("a", EPOCH), found.records_read, found.alarms) == (5, 5, ())


def test_the_highest_checkpoint_counts_not_the_last_written() -> None:
    """A paused bridge writes an old one late: it is passed over."""
    log = _log(5)
    _checkpoint(log, 4)
    _checkpoint(log, 2)
    found = restore(ModelClient(log), 0, TABLE)
    assert found.records_read == 1
    assert found.dedup.to_bytes() == _dedup(log, 5).to_bytes()


def test_records_that_are_deleted_and_not_covered_stop_the_bridge() -> None:
    """It says which are missing."""
    log = _log(5)
    log.delete_before(LOG_BATCHES, 3)
    with pytest.raises(StopError, match="records 0 to 2 are deleted"):
        restore(ModelClient(log), 0, TABLE)
    _checkpoint(log, 2)
    with pytest.raises(StopError, match="records 2 to 2 are deleted"):
        restore(ModelClient(log), 0, TABLE)
    _checkpoint(log, 3)
    assert restore(ModelClient(log), 0, TABLE).dedup.next_offset == 5


def test_a_rewound_log_is_reported_and_folded_as_it_is() -> None:
    """A checkpoint above the log's end is of another history: alarm, and it has to be replaced."""
    log = _log(5)
    _checkpoint(log, 2)
    _checkpoint(log, 5)
    del log.records[LOG_BATCHES][3:]
    found = restore(ModelClient(log), 0, TABLE)
    assert found.dedup.next_offset == 3
    assert "rewound" in found.alarms[0]
    assert found.replace


def _rewound(log: ModelLog, offset: int) -> None:
    """Power loss took the records from `offset` on, and the device, which has trimmed one of them, sends the rest."""
    del log.records[LOG_BATCHES][offset:]
    log.clock.advance(1)


def test_a_rewound_log_that_has_grown_again_is_told_by_the_last_record() -> None:
    """Lengths match, contents do not: the checkpoints of the other history are passed over, the one before counts."""
    log = _log(5)
    for until in (2, 4, 5):
        _checkpoint(log, until)
    _rewound(log, 3)
    for seq in (5, 6, 7):
        message = encode_batch(b"x", device="a", epoch=EPOCH, seq=seq, rows=1, stream="readings")
        log.append(LOG_BATCHES, b"a", message)
    found = restore(ModelClient(log), 0, TABLE)
    assert found.dedup.to_bytes() == _dedup(log, 6).to_bytes()
    assert (found.dedup.acknowledged("a", EPOCH), found.records_read) == (3, 4)
    assert found.alarms == (
        (
            "edgewater.batches/0 was rewound: it has another record at 4, a checkpoint is at 5; "
            "rebuilding the deduplication state from its records"
        ),
    )
    assert found.replace


def test_the_same_batch_at_the_same_place_is_another_record() -> None:
    """A device sent it again after the log was rewound; what is before it may be another."""
    log = _log(5)
    _checkpoint(log, 5)
    values = [record.value for record in log.records[LOG_BATCHES]]
    _rewound(log, 3)
    log.append(LOG_BATCHES, b"b", b"nonsense")
    log.append(LOG_BATCHES, b"a", values[4])
    found = restore(ModelClient(log), 0, TABLE)
    assert (found.dedup.acknowledged("a", EPOCH), found.replace) == (3, True)


def test_a_checkpoint_whose_last_record_is_deleted_counts() -> None:
    """There is nothing left to compare with."""
    log = _log(5)
    _checkpoint(log, 4)
    log.delete_before(LOG_BATCHES, 4)
    found = restore(ModelClient(log), 0, TABLE)
    assert (found.records_read, found.replace) == (1, False)
    assert found.last_crc == _last(log, 5)


def test_reading_on_begins_with_the_record_before() -> None:
    """Another one there, an end before, deleted records: a changed log. Without its checksum nothing is compared."""
    log = _log(4)
    client = ModelClient(log)
    last = _last(log, 3)
    assert [record.offset for record in read_on(client, 0, 3, last, END)] == [3]
    assert list(read_on(client, 0, 3, last, 3)) == []
    assert [record.offset for record in read_on(client, 0, 3, None, END)] == [3]
    with pytest.raises(LogChangedError, match="has another record at 2 than was deduplicated: it was rewound"):
        list(read_on(client, 0, 3, _last(log, 2), 3))
    with pytest.raises(LogChangedError, match="ends at 4, it had reached 6: it was rewound"):
        list(read_on(client, 0, 3, last, 6))
    log.delete_before(LOG_BATCHES, 3)
    assert [record.offset for record in read_on(client, 0, 3, _last(log, 2), END)] == [3]
    log.delete_before(LOG_BATCHES, 4)
    with pytest.raises(LogChangedError, match="records 3 to 3 are deleted already"):
        list(read_on(client, 0, 3, last, END))


def test_a_topic_made_anew_is_reported_and_folded_as_it_is() -> None:
    """A checkpoint of another topic id does not count, however high it is."""
    log = _log(5)
    _checkpoint(log, 5, topic_id="topic-0")
    found = restore(ModelClient(log), 0, TABLE)
    assert found.dedup.next_offset == 5
    assert found.records_read == 5
    assert "was recreated" in found.alarms[0]
    assert found.replace


def test_a_damaged_checkpoint_is_reported_and_passed_over() -> None:
    """An unreadable record in the checkpoint topic is an alarm, not an end."""
    log = _log(3)
    _checkpoint(log, 2)
    log.append(LOG_CHECKPOINTS, None, b"nonsense")
    found = restore(ModelClient(log), 0, TABLE)
    assert found.records_read == 1
    assert "not a checkpoint" in found.alarms[0]


def test_a_checkpoint_of_another_place_stops_the_bridge() -> None:
    """Its dedup state says another partition than the record does."""
    log = _log(1)
    dedup = PartitionDedup(3, first_table(4).partitions)
    log.append(LOG_CHECKPOINTS, None, encode_checkpoint("topic-1", dedup, None))
    with pytest.raises(StopError, match="different partition or offset"):
        restore(ModelClient(log), 0, TABLE)


def test_of_equal_checkpoints_the_first_counts() -> None:
    """Two bridges at the same offset: whichever position, nothing below it is needed."""
    kept = [Kept(position, Checkpoint(1, "t", 7, b"")) for position in (3, 4)]
    found = highest(kept, "t", 100)
    assert found is not None
    assert found.position == 3
    assert highest(kept, "t", 6) is None


def test_a_checkpoint_survives_its_encoding(monkeypatch: pytest.MonkeyPatch) -> None:
    """Encoded and decoded it is the same; damaged, of another version or too large it is refused."""
    dedup = _dedup(_log(3), 3)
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

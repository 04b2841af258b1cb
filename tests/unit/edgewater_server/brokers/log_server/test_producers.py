"""Tests for the idempotent producer table: duplicates, gaps, epochs and serialization."""

import pytest

from edgewater.errors import DecodeError
from edgewater_server.brokers.log_server.batches import BatchHeader, validate_batch
from edgewater_server.brokers.log_server.error_codes import ErrorCode, ProtocolError
from edgewater_server.brokers.log_server.producers import AppendedBatch, ProducerTable

from .log_records import make_batch


def header(sequence: int, *, records: int = 1, epoch: int = 0, producer: int = 1, offset: int = 0) -> BatchHeader:
    """Build the header of a batch stored at `offset`."""
    batch = make_batch([b"x"] * records, producer=producer, epoch=epoch, sequence=sequence)
    return validate_batch(batch)._replace(base_offset=offset)


def refused(table: ProducerTable, batch: BatchHeader) -> ErrorCode:
    """Return the error code with which the batch is rejected."""
    with pytest.raises(ProtocolError) as caught:
        table.check(batch)
    return caught.value.code


def test_duplicate_of_the_last_five_batches_returns_the_original_offset() -> None:
    table = ProducerTable()
    for number in range(6):
        assert table.check(header(number * 2, records=2)) is None
        table.record(header(number * 2, records=2, offset=100 + number * 2))
    for number in range(1, 6):
        assert table.check(header(number * 2, records=2)) == AppendedBatch(
            number * 2, number * 2 + 1, 100 + number * 2, 102 + number * 2, -1
        )
    assert refused(table, header(0, records=2)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_sequence_gap_or_overlap_is_rejected() -> None:
    table = ProducerTable()
    table.record(header(0, records=3))
    assert refused(table, header(4)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert refused(table, header(2)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert table.check(header(3)) is None


def test_new_epoch_starts_at_sequence_zero_and_fences_the_old_one() -> None:
    table = ProducerTable()
    table.record(header(0, epoch=3))
    assert refused(table, header(1, epoch=4)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert table.check(header(0, epoch=4)) is None
    table.record(header(0, epoch=4, offset=9))
    assert refused(table, header(1, epoch=3)) is ErrorCode.INVALID_PRODUCER_EPOCH


def test_unknown_producer_may_start_at_any_sequence() -> None:
    """Its earlier records may have been deleted (KIP-360)."""
    assert ProducerTable().check(header(77)) is None


def test_batches_without_a_producer_id_are_not_tracked() -> None:
    table = ProducerTable()
    plain = validate_batch(make_batch([b"x"]))
    table.record(plain)
    assert table.check(plain) is None
    assert len(table) == 0


def test_expected_sequence_wraps_to_zero() -> None:
    table = ProducerTable()
    table.record(header(2**31 - 1))
    assert table.check(header(0)) is None
    assert refused(table, header(1)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_least_recently_active_producer_is_evicted_first() -> None:
    table = ProducerTable(2)
    for producer in (1, 2, 1, 3):
        table.record(header(5, producer=producer))
    assert table.check(header(99, producer=2)) is None
    assert refused(table, header(99, producer=1)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_table_round_trips_and_rejects_a_wrong_length() -> None:
    table = ProducerTable()
    for producer in (1, 2):
        for number in range(7):
            table.record(header(number, producer=producer, offset=number))
    data = table.to_bytes()
    again = ProducerTable.from_bytes(data)
    assert again.to_bytes() == data
    assert again.check(header(6, producer=2)) == AppendedBatch(6, 6, 6, 7, -1)
    for wrong in (data[:-1], data + b"\0", b"", data[:4] + b"\xff" * 40):
        with pytest.raises(DecodeError):
            ProducerTable.from_bytes(wrong)

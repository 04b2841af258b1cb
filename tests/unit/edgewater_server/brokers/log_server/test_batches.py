"""Tests for parsing, validating and stamping record batch headers."""

import pytest

from edgewater.errors import DecodeError
from edgewater_server.brokers.log_server.batches import (
    HEADER_BYTES,
    compute_checksum,
    find_record_by_time,
    parse_header,
    stamp_header,
    validate_batch,
)
from edgewater_server.brokers.log_server.error_codes import ErrorCode, ProtocolError

from .log_records import make_batch

BATCH = make_batch([b"a", b"bc"], producer=7, epoch=1, sequence=5, timestamps=[1000, 1010])


def test_validate_returns_all_header_fields_of_a_valid_batch() -> None:
    header = validate_batch(BATCH)
    assert (header.size, header.next_offset, header.records, header.last_sequence) == (len(BATCH), 2, 2, 6)
    assert (header.producer_id, header.producer_epoch, header.base_sequence) == (7, 1, 5)
    assert (header.base_timestamp, header.max_timestamp, header.compression) == (1000, 1010, 0)


def test_last_sequence_wraps_to_zero() -> None:
    assert validate_batch(make_batch([b""] * 3, producer=1, epoch=0, sequence=2**31 - 2)).last_sequence == 0


def test_stamping_with_create_time_changes_only_offset_and_leader_epoch() -> None:
    header, packed = stamp_header(validate_batch(BATCH), BATCH, 900, None)
    assert header.base_offset == 900
    assert packed[:8] == (900).to_bytes(8, "big")
    assert packed[16:] == BATCH[16:HEADER_BYTES]


def test_stamping_with_log_append_time_sets_time_and_checksum() -> None:
    header, packed = stamp_header(validate_batch(BATCH), BATCH, 900, 5555)
    stored = packed + BATCH[HEADER_BYTES:]
    assert parse_header(stored) == header
    assert header.log_append_time
    assert header.max_timestamp == 5555
    assert compute_checksum(stored, 0, len(stored)) == header.crc != validate_batch(BATCH).crc


def test_stamping_clears_a_log_append_time_flag_set_by_the_producer() -> None:
    sent = make_batch([b"a"], attributes=0x08)
    header, packed = stamp_header(validate_batch(sent), sent, 0, None)
    assert not header.log_append_time
    stored = packed + sent[HEADER_BYTES:]
    assert compute_checksum(stored, 0, len(stored)) == header.crc


@pytest.mark.parametrize(
    ("batch", "code"),
    [
        (b"", ErrorCode.CORRUPT_MESSAGE),
        (BATCH[:-1], ErrorCode.CORRUPT_MESSAGE),
        (BATCH[:-1] + b"?", ErrorCode.CORRUPT_MESSAGE),
        (BATCH + BATCH, ErrorCode.INVALID_RECORD),
        (BATCH[:16] + b"\1" + BATCH[17:], ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT),
        (make_batch([b"a"], attributes=0x10), ErrorCode.INVALID_RECORD),
        (make_batch([b"a"], attributes=0x20), ErrorCode.INVALID_RECORD),
        (make_batch([b"a"], attributes=0x07), ErrorCode.UNSUPPORTED_COMPRESSION_TYPE),
        (make_batch([b"a"], producer=3, epoch=-1, sequence=0), ErrorCode.INVALID_RECORD),
        (make_batch([]), ErrorCode.CORRUPT_MESSAGE),
    ],
)
def test_validate_rejects_each_invalid_batch_with_its_error_code(batch: bytes, code: ErrorCode) -> None:
    with pytest.raises(ProtocolError) as caught:
        validate_batch(batch)
    assert caught.value.code is code


def test_truncated_header_raises_decode_error() -> None:
    with pytest.raises(DecodeError, match="60"):
        parse_header(BATCH[:60])


def test_search_by_time_finds_the_record_or_the_start_of_a_compressed_batch() -> None:
    header = validate_batch(BATCH)
    assert find_record_by_time(header, BATCH, 1000) == (0, 1000)
    assert find_record_by_time(header, BATCH, 1001) == (1, 1010)
    compressed = make_batch([b"a", b"bc"], timestamps=[1000, 1010], attributes=1)
    assert find_record_by_time(validate_batch(compressed), compressed, 1001) == (0, 1010)

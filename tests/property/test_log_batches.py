"""Property tests for Kafka record batches and the offset index, including corrupt batches."""

import contextlib

from hypothesis import given
from hypothesis import strategies as st

from edgewater.errors import DecodeError
from edgewater_server.brokers.log_server.batches import (
    HEADER_BYTES,
    compute_checksum,
    find_record_by_time,
    parse_header,
    stamp_header,
    validate_batch,
)
from edgewater_server.brokers.log_server.error_codes import ProtocolError
from edgewater_server.brokers.log_server.index import SparseIndex
from tests.unit.edgewater_server.brokers.log_server.log_records import make_batch

BATCH = make_batch([b"one", b"two", b"three"], producer=5, epoch=0, sequence=0, timestamps=[10, 30, 20])

mutations = st.lists(st.tuples(st.integers(0, len(BATCH) - 1), st.integers(0, 255)), max_size=4)


@given(mutations, st.integers(0, len(BATCH)), st.integers(-5, 50))
def test_corrupt_batch_is_rejected_or_has_the_original_records(
    changes: list[tuple[int, int]], length: int, time_ms: int
) -> None:
    data = bytearray(BATCH)
    for position, byte in changes:
        data[position] = byte
    del data[length:]
    try:
        header = validate_batch(data)
    except ProtocolError:
        header = validate_batch(BATCH)
        with contextlib.suppress(DecodeError):
            find_record_by_time(header, bytes(data).ljust(HEADER_BYTES, b"\0"), time_ms)
    else:
        assert data[17:] == BATCH[17:]
        # The offset comes first, outside of the checksum: the log itself puts it there.
        assert find_record_by_time(header, data, time_ms)[0] - header.base_offset in {0, 1, 2}


@given(
    st.lists(st.binary(max_size=50), min_size=1, max_size=20),
    st.integers(0, 2**62),
    st.none() | st.integers(0, 2**62),
)
def test_stamping_offset_and_time_keeps_checksum_valid_and_records_unchanged(
    values: list[bytes], offset: int, append_time_ms: int | None
) -> None:
    batch = make_batch(values)
    header, packed = stamp_header(validate_batch(batch), batch, offset, append_time_ms)
    stored = packed + batch[HEADER_BYTES:]
    assert parse_header(stored) == header
    assert compute_checksum(stored, 0, len(stored)) == header.crc
    assert (header.base_offset, header.next_offset) == (offset, offset + len(values))


@given(st.lists(st.tuples(st.integers(1, 90_000), st.integers(0, 1000)), min_size=1, max_size=60), st.data())
def test_index_points_at_or_before_the_batch_that_holds_the_offset(
    batches: list[tuple[int, int]], data: st.DataObject
) -> None:
    index, positions, position = SparseIndex(), [0], 0
    for offset, (size, timestamp) in enumerate(batches):
        index.add(offset, position, timestamp)
        position += size
        positions.append(position)
    index = SparseIndex.from_bytes(index.to_bytes())
    wanted = data.draw(st.integers(0, len(batches) - 1))
    found = index.position_before(wanted)
    assert found in positions
    assert found <= positions[wanted]
    assert index.boundary_at_or_before(positions[wanted]) <= positions[wanted]
    time_ms = data.draw(st.integers(0, 1000))
    start = index.position_before_time(time_ms)
    assert all(timestamp < time_ms for place, (_, timestamp) in zip(positions, batches, strict=False) if place < start)

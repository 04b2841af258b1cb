"""Property tests for the wire format: any columns survive a round trip, and any bytes are decoded or rejected."""

import itertools
import struct
import zlib
from array import array

import pytest
from hypothesis import given
from hypothesis import strategies as st

from edgewater import limits
from edgewater.errors import DecodeError
from edgewater.protocol import columns, wire

EPOCH = 911_234_005_414_707_205

names = st.text(min_size=1, max_size=20)
texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=40)
optional_columns = st.integers(1, 40).flatmap(
    lambda rows: st.tuples(
        st.lists(st.none() | st.integers(-(1 << 63), (1 << 63) - 1), min_size=rows, max_size=rows),
        st.lists(st.none() | st.floats(allow_nan=False), min_size=rows, max_size=rows),
        st.lists(st.none() | st.booleans(), min_size=rows, max_size=rows),
        st.lists(st.none() | texts, min_size=rows, max_size=rows),
    )
)


def values_of(column: columns.Column) -> list[object]:
    """A column's values, read back one by one, as a test may."""
    rows = column.rows
    found: list[object]
    if column.type in ("timestamp", "int64"):
        found = list(struct.unpack(f"<{rows}q", column.buffers[0]))
    elif column.type == "float64":
        found = list(struct.unpack(f"<{rows}d", column.buffers[0]))
    elif column.type == "bool":
        found = [bool(column.buffers[0][i >> 3] >> (i & 7) & 1) for i in range(rows)]
    elif column.type == "string":
        offsets = struct.unpack(f"<{rows + 1}i", column.buffers[0])
        found = [column.buffers[1][offsets[i] : offsets[i + 1]].decode() for i in range(rows)]
    else:
        code = {1: "B", 2: "h", 4: "i"}[column.width]
        found = [column.names[i] for i in struct.unpack(f"<{rows}{code}", column.buffers[0])]
    if column.validity is None:
        return found
    return [v if column.validity[i >> 3] >> (i & 7) & 1 else None for i, v in enumerate(found)]


@given(optional_columns, st.integers(1, 1 << 62), st.booleans())
def test_columns_with_nulls_survive_a_message_round_trip(values: tuple[list, ...], seq: int, compress: bool) -> None:
    integers, floats, booleans, texts_in = values
    made = [
        columns.integer_column("i", integers),
        columns.float_column("f", floats),
        columns.boolean_column("b", booleans),
        columns.string_column("s", texts_in),
    ]
    message = wire.encode_batch(
        wire.encode_columns(made), device="d", epoch=EPOCH, seq=seq, rows=len(integers), stream="s", compress=compress
    )
    header, body = wire.decode_header(message)
    assert (header.seq_first, header.seq_last, header.rows) == (seq, seq, len(integers))
    found = wire.decode_columns(header, body)
    assert [values_of(column) for column in found] == [integers, floats, booleans, texts_in]


def sample_message() -> bytes:
    """A batch of three rows."""
    body = wire.encode_columns(
        [
            columns.timestamp_column("ts", array("q", [1, 2, 3])),
            columns.string_column("name", ["a", "b", "a"]),
            columns.float_column("value", array("d", [1.0, 2.5, -3.0])),
        ]
    )
    return wire.encode_batch(body, device="dev-1", epoch=EPOCH, seq=7, rows=3, stream="readings", function="host")


@given(st.data())
def test_corrupt_message_is_rejected_or_decodes_to_the_original(data: st.DataObject) -> None:
    message = bytearray(sample_message())
    original = wire.decode_header(bytes(message))[0]
    for _ in range(data.draw(st.integers(1, 4))):
        message[data.draw(st.integers(0, len(message) - 1))] ^= data.draw(st.integers(1, 255))
    cut = data.draw(st.integers(0, len(message)))
    try:
        header, body = wire.decode_header(bytes(message[:cut]))
        assert header == original
        wire.decode_columns(header, body)
        assert bytes(message[:cut]) == sample_message()
    except DecodeError:
        pass


@given(
    st.integers(1, 1000), st.lists(st.tuples(st.sampled_from("abc"), st.integers(0, 70_000)), min_size=1, max_size=50)
)
def test_skip_record_round_trip_keeps_stream_and_row_count_of_each_seq(
    first: int, entries: list[tuple[str, int]]
) -> None:
    skipped = [wire.SkippedBatch(first + i, stream, rows) for i, (stream, rows) in enumerate(entries)]
    last = first + len(entries) - 1
    message = wire.encode_skip(
        device="d", epoch=EPOCH, seq_first=first, seq_last=last, reason=wire.GapReason.DROPPED, skipped=skipped
    )
    header, body = wire.decode_header(message)
    assert wire.decode_skipped(header, body) == skipped
    assert header.rows == sum(rows for _, rows in entries)


def test_header_with_the_longest_names_fits_the_size_limit() -> None:
    body = wire.encode_columns([columns.integer_column("i", [1])])
    message = wire.encode_batch(
        body,
        device="d" * limits.DEVICE_ID_CHARACTERS_MAX,
        epoch=EPOCH,
        seq=1,
        rows=1,
        stream="s" * limits.STREAM_NAME_CHARACTERS_MAX,
        function="f" * limits.FUNCTION_NAME_CHARACTERS_MAX,
        trace=bytes(limits.TRACE_BYTES),
    )
    header, _ = wire.decode_header(message)
    assert header.header_bytes <= limits.HEADER_BYTES_MAX


def test_batch_header_is_accepted_exactly_if_its_fields_are_within_their_limits() -> None:
    epochs, seqs = (0, 1, (1 << 63) - 1, 1 << 63), (0, 1, 1 << 62, (1 << 62) + 1)
    for device, epoch, first, last, trace in itertools.product((b"", b"d"), epochs, seqs, seqs, (0, 1, 24)):
        names = device + b"s" + bytes(trace)
        head = struct.pack("<2sH4B3Q24x", b"\xedG", 64 + len(names), 1, 1, 0, 0, epoch, first, last)
        head += bytes([len(device), 1, 0, trace]) + names
        message = head + struct.pack("<I", zlib.crc32(head))
        if device and epoch in epochs[1:3] and first == last and first in seqs[1:3] and trace != 1:
            header = wire.parse_message_header(message)
            assert (header.device, header.epoch, header.seq_last, header.trace) == ("d", epoch, last, bytes(trace))
        else:
            with pytest.raises(DecodeError):
                wire.parse_message_header(message)

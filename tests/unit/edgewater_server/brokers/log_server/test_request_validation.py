"""Tests for checking a request's counts and lengths before it is decoded."""

import struct

import pytest

from edgewater.errors import DecodeError
from edgewater_server.brokers.log_server import request_validation
from edgewater_server.brokers.log_server.request_validation import (
    ELEMENTS_MAX,
    TAGGED_MAX,
    ArrayField,
    RequestLayout,
    StringField,
    TaggedFields,
    merge_fixed_fields,
    validate_layout,
)

STRING = StringField(wide=False, compact=False, nullable=False)
PLAN: RequestLayout = (
    4,
    STRING,
    ArrayField(compact=False, nullable=True, element=(STRING, ArrayField(False, False, (4,)))),
)
COMPACT: RequestLayout = (
    ArrayField(compact=True, nullable=False, element=(StringField(False, True, False), TaggedFields())),
    TaggedFields(),
)


def body(count: int, rest: bytes = b"") -> bytes:
    """Build bytes that match PLAN, with an array of `count` elements."""
    return struct.pack(">ih2si", 1, 2, b"ab", count) + rest


def test_valid_request_is_accepted() -> None:
    one = struct.pack(">h1sii", 1, b"x", 1, 7)
    for data in (body(2, one * 2), body(-1), body(0), body(0, b"more")):
        assert validate_layout(PLAN, memoryview(data), 0) == 0
    compact = b"\x02\x02a\x00" + b"\x01\x05\x02xx"
    validate_layout(COMPACT, memoryview(compact), 0)


@pytest.mark.parametrize(
    ("plan", "data", "reason"),
    [
        (PLAN, body(2**31 - 1), "more than 50000 elements"),
        (PLAN, body(-2), "length of -2"),
        (PLAN, body(3, struct.pack(">h1sii", 1, b"x", 1, 7)), "ends early"),
        (PLAN, body(1, struct.pack(">h1si", 1, b"x", -1)), "length of -1"),
        (PLAN, body(1, struct.pack(">h1si", 1, b"x", 40_000)), "160000 bytes follow"),
        (PLAN, body(1, struct.pack(">h", 32_767)), "32767 bytes follow"),
        (PLAN, struct.pack(">ih", 1, -1), "length of -1"),
        (PLAN, b"\0\0", "2 do"),
        # Compact numbers, counts and tagged fields lie too.
        (COMPACT, b"\xff\xff\xff\xff\xff\xff", "varint that is too long"),
        (COMPACT, b"\xff\xff\xff\xff\x07", "more than 50000 elements"),
        (COMPACT, b"\x00", "length of -1"),
        (COMPACT, b"\x01\x7f", "ends early"),
        (COMPACT, b"\x01\xff\xff\xff\x03", "more than 50000"),
        (COMPACT, b"\x01\x01\x00\xff\xff\xff\x03", "bytes follow"),
        (COMPACT, bytes([TAGGED_MAX + 2]) + b"\x01\x01\x05\x00" * (TAGGED_MAX + 1), f"more than {TAGGED_MAX} places"),
    ],
)
def test_malformed_request_is_rejected_with_the_reason(plan: RequestLayout, data: bytes, reason: str) -> None:
    with pytest.raises(DecodeError, match=reason):
        validate_layout(plan, memoryview(data), 0)


def test_validation_reads_each_element_once_and_rejects_too_many_upfront(monkeypatch: pytest.MonkeyPatch) -> None:
    data = memoryview(struct.pack(">ih2si", 1, 2, b"ab", ELEMENTS_MAX) + struct.pack(">hi", 0, 0) * ELEMENTS_MAX)
    read_size, positions = request_validation._LayoutValidator._size, []

    def counting(walk, step, position):
        positions.append(position)
        return read_size(walk, step, position)

    monkeypatch.setattr(request_validation._LayoutValidator, "_size", counting)
    validate_layout(PLAN, data, 0)
    assert ELEMENTS_MAX <= len(positions) == len(set(positions))
    positions.clear()
    with pytest.raises(DecodeError, match="ask for fewer"):
        validate_layout(PLAN, memoryview(body(ELEMENTS_MAX + 1)), 0)
    assert len(positions) < 10


def test_adjacent_fixed_size_fields_are_merged() -> None:
    assert merge_fixed_fields([2, 4, STRING, 1, 8]) == (6, STRING, 9)

"""Property tests for splitting a byte stream into request frames within a memory budget."""

from __future__ import annotations

import struct

from hypothesis import given
from hypothesis import strategies as st

from edgewater.errors import DecodeError
from edgewater_server.log_server.memory_budget import Room
from edgewater_server.log_server.request_frames import BACKLOG_BYTES, PIECE_BYTES, Frames

ALLOWED = 600_000
SIZES = st.one_of(
    st.integers(6, 40),
    st.sampled_from(
        [
            BACKLOG_BYTES - 5,
            BACKLOG_BYTES - 4,
            BACKLOG_BYTES - 3,
            PIECE_BYTES - 1,
            PIECE_BYTES,
            PIECE_BYTES + 1,
            ALLOWED,
        ]
    ),
)
PIECES = st.one_of(st.integers(1, 20), st.integers(1, 400_000))


def frame(number: int, size: int) -> bytes:
    """A frame with content that tells where it was."""
    content = struct.pack(">hi", number % 7, number)
    return struct.pack(">i", size) + content + bytes([number % 251]) * (size - len(content))


class Reader:
    """Feeds bytes as a transport would, and takes frames while `admit` frames may be taken."""

    def __init__(self, room: Room) -> None:
        self.shared = memoryview(bytearray(BACKLOG_BYTES))
        self.frames = Frames(self.shared, lambda _: ALLOWED, room)
        self.found: list[tuple[int, bytes]] = []
        self.admit = 0

    def take(self) -> None:
        while (key := self.frames.next_key()) is not None and self.admit:
            self.admit -= 1
            self.found.append((key, bytes(self.frames.take())))
        self.frames.keep()

    def feed(self, data: bytes) -> bytes:
        """What was not wanted is returned; the shared buffer is overwritten, as others read into it too."""
        self.take()
        while data and not self.frames.is_full:
            space = self.frames.space()
            size = min(len(space), len(data))
            space[:size] = data[:size]
            data = data[size:]
            self.frames.received(size)
            self.take()
            others = min(size, BACKLOG_BYTES)
            self.shared[:others] = b"\xee" * others
        return data


@given(st.lists(SIZES, max_size=4), st.lists(PIECES, min_size=1, max_size=12), st.lists(st.integers(0, 3), min_size=1))
def test_frames_are_reassembled_from_any_chunks_and_release_their_memory(
    sizes: list[int], pieces: list[int], admits: list[int]
) -> None:
    sent = [frame(number, size) for number, size in enumerate(sizes)]
    data = b"".join(sent)
    room = Room(ALLOWED)
    reader = Reader(room)
    turn = 0
    while data:
        soon = turn > 20
        piece = len(data) if soon else pieces[turn % len(pieces)]
        reader.admit = admits[turn % len(admits)] + soon
        left = reader.feed(data[:piece])
        data = left + data[piece:]
        assert room.held == reader.frames.held <= ALLOWED
        turn += 1
    reader.admit = len(sizes)
    reader.take()
    assert reader.found == [(number % 7, each[4:]) for number, each in enumerate(sent)]
    assert (room.held, reader.frames.is_part) == (0, False)


@given(st.lists(SIZES, min_size=1, max_size=4), st.data())
def test_partial_frame_is_detected_and_dropping_it_releases_its_memory(sizes: list[int], data: st.DataObject) -> None:
    sent = [frame(number, size) for number, size in enumerate(sizes)]
    whole = b"".join(sent)
    cut = data.draw(st.integers(0, len(whole)))
    room = Room(ALLOWED)
    reader = Reader(room)
    reader.admit = len(sizes)
    assert reader.feed(whole[:cut]) == b""
    ends = [sum(map(len, sent[:number])) for number in range(len(sent) + 1)]
    assert reader.frames.is_part == (cut not in ends)
    reader.frames.drop()
    assert room.held == 0


@given(st.binary(max_size=200), st.lists(st.integers(1, 9), min_size=1))
def test_arbitrary_bytes_give_frames_or_decode_error(data: bytes, pieces: list[int]) -> None:
    room = Room(ALLOWED)
    reader = Reader(room)
    reader.admit = 1000
    refused = False
    position = turn = 0
    try:
        while position < len(data):
            piece = data[position : position + pieces[turn % len(pieces)]]
            assert reader.feed(piece) == b""
            position += len(piece)
            turn += 1
    except DecodeError:
        refused = True
    for _, content in reader.found:
        assert 6 <= len(content) <= ALLOWED
    if len(data) >= 6 and not 6 <= struct.unpack_from(">i", data)[0] <= ALLOWED:
        assert refused
    reader.frames.drop()
    assert room.held == 0


@given(st.integers(PIECE_BYTES + 1, ALLOWED))
def test_large_frame_allocates_one_chunk_after_its_first_byte(size: int) -> None:
    reader = Reader(Room(ALLOWED))
    reader.feed(frame(0, size)[:100])
    assert len(reader.frames.space()) < PIECE_BYTES


def test_frame_reading_pauses_until_memory_is_available() -> None:
    room = Room(ALLOWED)
    room.hold(ALLOWED)
    reader = Reader(room)
    reader.admit = 1
    data = frame(3, 200_000)
    left = reader.feed(data)
    assert left
    assert reader.frames.waits_for_room
    assert reader.feed(left) == left
    room.give(ALLOWED)
    assert reader.feed(left) == b""
    assert reader.found == [(3, data[4:])]

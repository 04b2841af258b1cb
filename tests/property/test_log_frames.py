"""Property tests for splitting a byte stream into request frames within a memory budget."""

import struct

from hypothesis import given
from hypothesis import strategies as st

from edgewater.errors import DecodeError
from edgewater_server.brokers.log_server.memory_budget import MemoryBudget
from edgewater_server.brokers.log_server.request_frames import BACKLOG_BYTES, INITIAL_ALLOCATION_BYTES, FrameReader

ALLOWED = 600_000
SIZES = st.one_of(
    st.integers(6, 40),
    st.sampled_from(
        [
            BACKLOG_BYTES - 5,
            BACKLOG_BYTES - 4,
            BACKLOG_BYTES - 3,
            INITIAL_ALLOCATION_BYTES - 1,
            INITIAL_ALLOCATION_BYTES,
            INITIAL_ALLOCATION_BYTES + 1,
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

    def __init__(self, room: MemoryBudget) -> None:
        self.shared = memoryview(bytearray(BACKLOG_BYTES))
        self.frames = FrameReader(self.shared, lambda _: ALLOWED, room)
        self.found: list[tuple[int, bytes]] = []
        self.admit = 0

    def take(self) -> None:
        while (key := self.frames.next_key()) is not None and self.admit:
            self.admit -= 1
            self.found.append((key, bytes(self.frames.pop_frame())))
        self.frames.copy_leftover()

    def feed(self, data: bytes) -> bytes:
        """What was not wanted is returned; the shared buffer is overwritten, as others read into it too."""
        self.take()
        while data and not self.frames.is_full:
            space = self.frames.get_buffer()
            size = min(len(space), len(data))
            space[:size] = data[:size]
            data = data[size:]
            self.frames.on_received(size)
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
    room = MemoryBudget(ALLOWED)
    reader = Reader(room)
    turn = 0
    while data:
        soon = turn > 20
        piece = len(data) if soon else pieces[turn % len(pieces)]
        reader.admit = admits[turn % len(admits)] + soon
        left = reader.feed(data[:piece])
        data = left + data[piece:]
        assert room.used == reader.frames.budget_bytes <= ALLOWED
        turn += 1
    reader.admit = len(sizes)
    reader.take()
    assert reader.found == [(number % 7, each[4:]) for number, each in enumerate(sent)]
    assert (room.used, reader.frames.has_partial_frame) == (0, False)


@given(st.lists(SIZES, min_size=1, max_size=4), st.data())
def test_partial_frame_is_detected_and_dropping_it_releases_its_memory(sizes: list[int], data: st.DataObject) -> None:
    sent = [frame(number, size) for number, size in enumerate(sizes)]
    whole = b"".join(sent)
    cut = data.draw(st.integers(0, len(whole)))
    room = MemoryBudget(ALLOWED)
    reader = Reader(room)
    reader.admit = len(sizes)
    assert reader.feed(whole[:cut]) == b""
    ends = [sum(map(len, sent[:number])) for number in range(len(sent) + 1)]
    assert reader.frames.has_partial_frame == (cut not in ends)
    reader.frames.discard()
    assert room.used == 0


@given(st.binary(max_size=200), st.lists(st.integers(1, 9), min_size=1))
def test_arbitrary_bytes_give_frames_or_decode_error(data: bytes, pieces: list[int]) -> None:
    room = MemoryBudget(ALLOWED)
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
    reader.frames.discard()
    assert room.used == 0


@given(st.integers(INITIAL_ALLOCATION_BYTES + 1, ALLOWED))
def test_large_frame_allocates_one_chunk_after_its_first_byte(size: int) -> None:
    reader = Reader(MemoryBudget(ALLOWED))
    reader.feed(frame(0, size)[:100])
    assert len(reader.frames.get_buffer()) < INITIAL_ALLOCATION_BYTES


def test_frame_reading_pauses_until_memory_is_available() -> None:
    room = MemoryBudget(ALLOWED)
    room.force_acquire(ALLOWED)
    reader = Reader(room)
    reader.admit = 1
    data = frame(3, 200_000)
    left = reader.feed(data)
    assert left
    assert reader.frames.waits_for_budget
    assert reader.feed(left) == left
    room.release(ALLOWED)
    assert reader.feed(left) == b""
    assert reader.found == [(3, data[4:])]

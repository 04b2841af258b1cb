"""Test that a replay recognizes a file by its content and options, whatever its name."""

import itertools

import msgspec
import pytest

from edge_agent.file_import.replay.replay_position import (
    EARLIER_ENDS_MAX,
    FILES_MAX,
    PREFIX,
    ReplayPosition,
    ReplayRecord,
    collect_offsets,
    decode_records,
    find_longest_match,
    options_prefix,
)
from edgewater.errors import StopError

KEY = options_prefix({"time": "t"})


class World:
    """A fake spool's properties. Files are strings, and the text before an offset serves as its digest."""

    def __init__(self) -> None:
        self.properties: dict[str, str] = {}
        self._ids = itertools.count()
        self._used_us = itertools.count(1)

    def open(self, text: str, round: int = 1) -> ReplayPosition:
        """Return the position in a file with this text."""
        known = decode_records(self.properties, "here")
        digests = {offset: text[:offset] for offset in collect_offsets(known.values()) if offset <= len(text)}
        return ReplayPosition(
            KEY,
            known,
            find_longest_match(known, digests),
            columns=("a",),
            round=round,
            new_id=lambda: f"{next(self._ids):016x}",
        )

    def send(self, text: str, up_to: int, position: ReplayPosition | None = None, round: int = 1) -> ReplayPosition:
        """Send the file up to an offset."""
        position = position or self.open(text, round)
        self.write(position.properties(up_to, text[:up_to], next(self._used_us)))
        return position

    def write(self, properties: dict[str, str | None]) -> None:
        """Apply property changes as a spool does."""
        for name, value in properties.items():
            if value is None:
                del self.properties[name]
            else:
                self.properties[name] = value


def test_same_or_grown_file_resumes_and_a_changed_one_starts_at_zero() -> None:
    world = World()
    world.send("abcdef", 4)
    assert world.open("abcdef").sent == 4
    assert world.open("abcdefghij").sent == 4
    assert world.open("abXdef").sent == 0
    assert world.open("abc").sent == 0
    world.send("abcdefghij", 10)
    assert len(world.properties) == 1
    assert world.open("abcdefghij").sent == 10


def test_earlier_end_is_recognized_and_a_diverging_file_gets_its_own_record() -> None:
    world = World()
    world.send("abcd", 4)
    world.send("abcdefgh", 8)
    assert world.open("abcd").sent == 4
    world.send("abcdXYZ", 7)
    assert len(world.properties) == 2
    assert world.open("abcdefgh").sent == 8
    assert world.open("abcdXYZ").sent == 7


def test_position_from_an_earlier_round_counts_as_zero() -> None:
    world = World()
    position = world.send("abcdef", 6)
    world.write(position.begin_round(100))
    assert world.open("abcdef", 2).sent == 0
    world.send("abcdef", 3, world.open("abcdef", 2), 2)
    assert world.open("abcdef", 2).sent == 3
    assert world.open("abcdef", 3).sent == 0
    assert world.open("abXdef", 2).sent == 0


def test_least_recently_used_file_is_evicted_and_earlier_ends_are_limited() -> None:
    world = World()
    for number in range(FILES_MAX + 5):
        world.send(f"{number:03d}", 3)
    assert len(world.properties) == FILES_MAX
    assert world.open("004").sent == 0
    assert world.open("005").sent == 3
    text = "x" * 100
    for up_to in range(1, 60):
        world.send(text, up_to)
    (grown,) = [each for each in decode_records(world.properties, "").values() if each.offset == 59]
    assert len(grown.earlier) == EARLIER_ENDS_MAX


def test_options_that_affect_rows_give_different_prefixes() -> None:
    prefixes = {
        options_prefix({"time": "t"}),
        options_prefix({"time": "u"}),
        options_prefix({"time": "t", "zone": "x"}),
    }
    assert len(prefixes) == 3
    assert all(prefix.startswith(PREFIX) and len(prefix) == len(PREFIX) + 17 for prefix in prefixes)


def test_invalid_or_newer_record_is_an_error() -> None:
    """Ignoring the record would send its rows twice."""
    with pytest.raises(StopError, match="another --dir"):
        decode_records({"replay:a:b": "{}"}, "here")
    newer = ReplayRecord(version=2, offset=1, digest="", sent=1, columns=(), used_us=0)
    with pytest.raises(StopError, match="version 2"):
        decode_records({"replay:a:b": msgspec.json.encode(newer).decode()}, "here")

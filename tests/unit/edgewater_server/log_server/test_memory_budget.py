"""Shared room: what is taken is given back, and who waits is woken in order."""

from __future__ import annotations

import pytest

from edgewater_server.log_server.memory_budget import Room


def test_room_is_taken_whole_or_not_at_all() -> None:
    """What does not fit takes nothing."""
    room = Room(10)
    assert room.take(7)
    assert not room.take(4)
    assert room.left == 3
    room.hold(5)
    assert (room.held, room.left) == (12, 0)
    room.give(12)
    assert room.left == 10


def test_who_waits_is_woken_once_and_in_order() -> None:
    """Each give wakes those that wait at that time; giving nothing wakes nobody."""
    room = Room(1)
    woken: list[int] = []
    first, second = (lambda: woken.append(1)), (lambda: woken.append(2))
    room.take(1)
    room.waiters[first] = None
    room.waiters[second] = None
    room.give(0)
    assert woken == []
    room.give(1)
    room.hold(1)
    room.give(1)
    assert woken == [1, 2]


def test_more_than_is_held_cannot_be_given_back() -> None:
    """That would be a mistake in the log: it is loud."""
    room = Room(5)
    room.hold(1)
    with pytest.raises(AssertionError, match="2 bytes given back of 1"):
        room.give(2)

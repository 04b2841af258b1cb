"""Tests for the shared memory budget."""

from __future__ import annotations

import pytest

from edgewater_server.log_server.memory_budget import Room


def test_acquire_takes_all_requested_bytes_or_none() -> None:
    room = Room(10)
    assert room.take(7)
    assert not room.take(4)
    assert room.left == 3
    room.hold(5)
    assert (room.held, room.left) == (12, 0)
    room.give(12)
    assert room.left == 10


def test_release_wakes_each_waiter_once_in_order() -> None:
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


def test_releasing_more_than_is_used_fails_an_assertion() -> None:
    room = Room(5)
    room.hold(1)
    with pytest.raises(AssertionError, match="2 bytes given back of 1"):
        room.give(2)

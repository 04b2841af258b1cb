"""Tests for the shared memory budget."""

import pytest

from edgewater_server.brokers.log_server.memory_budget import MemoryBudget


def test_acquire_takes_all_requested_bytes_or_none() -> None:
    room = MemoryBudget(10)
    assert room.try_acquire(7)
    assert not room.try_acquire(4)
    assert room.available == 3
    room.force_acquire(5)
    assert (room.used, room.available) == (12, 0)
    room.release(12)
    assert room.available == 10


def test_release_wakes_each_waiter_once_in_order() -> None:
    room = MemoryBudget(1)
    woken: list[int] = []
    first, second = (lambda: woken.append(1)), (lambda: woken.append(2))
    room.try_acquire(1)
    room.waiters[first] = None
    room.waiters[second] = None
    room.release(0)
    assert woken == []
    room.release(1)
    room.force_acquire(1)
    room.release(1)
    assert woken == [1, 2]


def test_releasing_more_than_is_used_fails_an_assertion() -> None:
    room = MemoryBudget(5)
    room.force_acquire(1)
    with pytest.raises(AssertionError, match="2 bytes given back of 1"):
        room.release(2)

"""Tests that a worker without partitions exits if, and only if, some partitions have no owner."""

import asyncio
from collections.abc import Callable, Iterator

import pytest

from edgewater.errors import RetryError, StopError
from stream_jobs.worker.consuming.unowned_partitions import watch_unowned_partitions


def answering(answers: list[set[int] | Exception]) -> Callable[[], set[int]]:
    """Return a function that gives each response in turn, and then repeats the last."""
    turns: Iterator[set[int] | Exception] = iter(answers)
    last: list[set[int] | Exception] = []

    def unowned() -> set[int]:
        last[:] = [next(turns, last[0] if last else set())]
        if isinstance(last[0], Exception):
            raise last[0]
        return last[0]

    return unowned


def watched(owns_any: bool, answers: list[set[int] | Exception]) -> None:
    """Run the watcher until the last response has been repeated. Return if it raised nothing."""
    rounds = 0

    class EnoughError(Exception):
        pass

    def counting() -> bool:
        nonlocal rounds
        rounds += 1
        if rounds > len(answers) + 3:
            raise EnoughError
        return owns_any

    with pytest.raises(EnoughError):
        asyncio.run(watch_unowned_partitions(counting, answering(answers), 0.001))


def test_worker_stops_when_a_partition_is_unowned_twice_in_a_row() -> None:
    with pytest.raises(StopError, match=r"partitions \[2\] belong to no worker.*started again"):
        watched(False, [{1, 2}, {2, 3}])


def test_spare_worker_keeps_running_when_all_partitions_are_owned() -> None:
    watched(False, [set()])


def test_rebalance_or_unavailable_log_does_not_stop_the_worker() -> None:
    watched(False, [{1}, set(), {1}, RetryError("the log is away"), {1}, set()])


def test_worker_with_partitions_does_not_query_the_group() -> None:
    watched(True, [{1}])

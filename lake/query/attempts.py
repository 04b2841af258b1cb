"""Run the attempts that `memory_budget.py` has planned for a query, until one has enough memory.

Guarantees: the caller sees the rows or the error of one attempt. Neither waiting for a turn nor a failed attempt counts
towards the time limit.

Limits: a stream is read ahead by `_AHEAD_ROWS` or `_AHEAD_BYTES`. If it runs out of memory after that, the next attempt
continues it only if it begins with the same rows, which a query without a defined order may not.
"""

import re
import threading
import time
import zlib
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import replace
from itertools import chain, islice, repeat

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.system.processes.machine_memory import read_free_memory
from lake.query.errors import QueryTimeoutError, QueryTooLargeError
from lake.query.limits import QueryLimits, QuerySize
from lake.query.result import BatchStream
from lake.query.turns import large_queries

_AHEAD_ROWS = 65_536
_AHEAD_BYTES = 8_000_000
_LACK_OF_ROOM = re.compile(
    r"failed to (pin|allocate)|could not allocate|temporary directory|IO Error: .*edgewater-query-"
)
"""DuckDB reports some failures to get memory or to spill, as on a full disk, under other kinds of error."""


class _LostTimes(threading.local):
    """When each of a thread's latest waits and failed attempts began, and how long it took."""

    def __init__(self) -> None:
        self.periods: deque[tuple[float, float]] = deque(maxlen=256)


_lost_times = _LostTimes()


def count_lost_s(since_s: float) -> float:
    """Return the time that this thread has spent in waits and failed attempts since a time of the monotonic clock."""
    return sum(length_s for start_s, length_s in _lost_times.periods if start_s >= since_s)


def _record_lost_time(start_s: float) -> None:
    _lost_times.periods.append((start_s, time.monotonic() - start_s))


class _Attempts:
    """The attempts at one query. From its first large attempt until `close()`, the query has the turn."""

    def __init__(self, planned: Sequence[QueryLimits]) -> None:
        self._remaining = deque(planned)
        self._current = planned[0]
        self._started_s = time.monotonic()
        self._turn = ExitStack()

    def start_next(self) -> QueryLimits:
        """Wait until the next attempt may start, and return its limits."""
        limits = self._current = self._remaining.popleft()
        if limits.size == QuerySize.LARGE:
            arrived_s = time.monotonic()
            self._turn.enter_context(large_queries.take_turn(limits.cancel))
            _record_lost_time(arrived_s)

        self._started_s = time.monotonic()
        if limits.started_s is None:
            return limits
        return replace(limits, started_s=limits.started_s + count_lost_s(limits.started_s))

    def raise_if_final(self, error: RejectError) -> None:
        """Raise the current attempt's `error`, unless the next attempt may succeed."""
        if not self._remaining or not self._may_memory_help(error):
            raise error
        _record_lost_time(self._started_s)

    def _may_memory_help(self, error: RejectError) -> bool:
        if isinstance(error, QueryTimeoutError):
            # Spilling is slow, but speed is no reason to take memory that other processes are using.
            has_spilled = self._current.size == QuerySize.LARGE
            return has_spilled and read_free_memory() >= self._remaining[0].result_bytes
        return isinstance(error, QueryTooLargeError) or _LACK_OF_ROOM.search(str(error)) is not None

    def close(self) -> None:
        if self._current.size == QuerySize.LARGE:
            # DuckDB keeps all but its buffers on the C library's heap, and the next query may need that memory.
            pa.system_memory_pool().release_unused()
        self._turn.close()


def run_attempts(planned: Sequence[QueryLimits], run: Callable[[QueryLimits], pa.Table]) -> pa.Table:
    """Return the result of `run` with the first of the `planned` limits that is enough."""
    with closing(_Attempts(planned)) as attempts:
        while True:
            try:
                return run(attempts.start_next())
            except RejectError as error:
                attempts.raise_if_final(error)


@contextmanager
def stream_attempts(
    planned: Sequence[QueryLimits], start: Callable[[QueryLimits], AbstractContextManager[BatchStream]]
) -> Iterator[tuple[pa.Schema, Callable[[], pa.RecordBatch | None]]]:
    """Like `run_attempts()`, for a stream. Provide its schema, and a function that reads the next batch."""
    with closing(_generate_result(planned, start)) as items:

        def read_batch() -> pa.RecordBatch | None:
            try:
                return next(items)
            except StopIteration:
                raise RejectError("the query has failed or was closed, so it has no further rows") from None

        yield next(items), read_batch


def _generate_result(
    planned: Sequence[QueryLimits], start: Callable[[QueryLimits], AbstractContextManager[BatchStream]]
) -> Generator[pa.Schema | pa.RecordBatch | None]:
    """Yield the schema, the batches, and then None for ever. A short result gives up its turn before the schema."""
    checksums: list[int] = []
    ahead: deque[pa.Schema | pa.RecordBatch] = deque()

    with closing(_Attempts(planned)) as attempts:
        while True:
            try:
                with start(attempts.start_next()) as result:
                    items = _list_schema_and_batches(result)
                    if [_compute_checksum(item) for item in islice(items, len(checksums))] != checksums:
                        raise RejectError(
                            "the query ran out of memory after its first rows, and began with other rows when it was "
                            "repeated with more; add ORDER BY, or query less at once"
                        )

                    ahead, is_complete = read_ahead(items)
                    if not is_complete:
                        for item in chain(_drain(ahead), items):
                            checksums.append(_compute_checksum(item))
                            yield item
                break
            except RejectError as error:
                attempts.raise_if_final(error)

    yield from _drain(ahead)
    yield from repeat(None)


def _drain(items: deque[pa.Schema | pa.RecordBatch]) -> Iterator[pa.Schema | pa.RecordBatch]:
    while items:
        yield items.popleft()


def _list_schema_and_batches(result: BatchStream) -> Iterator[pa.Schema | pa.RecordBatch]:
    yield result.schema
    yield from result


def read_ahead(items: Iterator[pa.Schema | pa.RecordBatch]) -> tuple[deque[pa.Schema | pa.RecordBatch], bool]:
    """Return the next items, and whether they are the last."""
    ahead: deque[pa.Schema | pa.RecordBatch] = deque()
    rows = 0
    size = 0
    for item in items:
        ahead.append(item)
        if isinstance(item, pa.RecordBatch):
            rows += item.num_rows
            size += item.nbytes
        if rows >= _AHEAD_ROWS or size >= _AHEAD_BYTES:
            return ahead, False
    return ahead, True


def _compute_checksum(item: pa.Schema | pa.RecordBatch) -> int:
    return zlib.crc32(item.serialize())

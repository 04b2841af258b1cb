"""Calls a function when its time or a message has come, and makes batches of what it returns.

The process of a function (`child.py`) and the test kit (`edge_agent/testing.py`) share it, so that a test sees what a
device does. An error of a call leaves out that call's rows only, a value that cannot be taken itself only. A coroutine
runs to its end, on one event loop kept for the function."""

from __future__ import annotations

import contextlib
import itertools
import types
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Any

from edgewater.protocol.batch_to_rows import rows_of_body
from edgewater.system.clock import Clock

from .api import Message
from .ipc_messages import Batch, Deliver, Rows
from .loader import Declared
from .readings_collector import collector
from .table_collector import CALL_ROWS_MAX
from .value_warnings import ValueNotes

if TYPE_CHECKING:
    import asyncio

__all__ = ["Work"]

_NEVER_S = float("inf")


class Work:
    """Calls one function, and gathers what it returns. Consume each iterator of batches to its end."""

    def __init__(
        self, name: str, declared: Declared, clock: Clock, *, batch_rows: int, flush_interval_s: float
    ) -> None:
        self.name = name
        self.declaration = declared.declaration
        self.calls = 0
        self.missed = 0
        self._call: Callable[..., Any] = declared.call
        self._clock = clock
        self._collector = collector(name, self.declaration.stream, batch_rows)
        self._flush_interval_s = flush_interval_s
        self._loop: asyncio.Runner | None = None
        self.around_call: contextlib.AbstractContextManager[None] = contextlib.nullcontext()
        """Entered while user code runs. During that time another thread may call `flush`."""
        self.flush_at_s = _NEVER_S
        self.next_call_s = clock.monotonic_s() if self.declaration.interval_s else _NEVER_S

    @property
    def due_s(self) -> float:
        """When `call` or `flush` is due next."""
        return min(self.next_call_s, self.flush_at_s)

    @property
    def notes(self) -> ValueNotes:
        """What its author is to be told of the values that it returned."""
        return self._collector.notes

    @property
    def rows(self) -> int:
        """Rows gathered for the next batch."""
        return self._collector.rows

    @property
    def missed_by_now(self) -> int:
        """`missed`, with those that a call under way delays."""
        return self.missed + self._late()

    def _late(self) -> int:
        interval_s = self.declaration.interval_s
        return max(0, int((self._clock.monotonic_s() - self.next_call_s) / interval_s)) if interval_s else 0

    def call(self) -> Iterator[Batch]:
        """One call by the timer. Whatever the function raises, and RejectError for what it returned."""
        return self._added(self._call)

    def called(self) -> None:
        """After `call`: the next one is at the first multiple of the interval that is not over already."""
        left_out = self._late()
        self.missed += left_out
        self.next_call_s += (left_out + 1) * self.declaration.interval_s

    def take(self, thing: Deliver | Rows) -> Iterator[Batch]:
        """One call with a message, or with the rows of another function; errors as `call`."""
        if isinstance(thing, Deliver):
            return self._added(self._call, Message(thing.topic, thing.payload, thing.time_us, thing.retained))
        return self._added(self._call, rows_of_body(thing.body, thing.rows))

    def _added(self, call: Callable[..., Any], *arguments: object) -> Iterator[Batch]:
        self.calls += 1
        began_us = self._clock.time_us()
        with self.around_call:
            result = call(*arguments)
            if isinstance(result, (types.CoroutineType, Awaitable, AsyncIterator)):
                result = self._awaited(result)
            if isinstance(result, Iterator):
                # A generator's body is user code too. One row over the limit lets the collector reject the call.
                result = list(itertools.islice(result, CALL_ROWS_MAX + 1))
        bodies = self._collector.add(result, began_us)
        return self._watched(bodies)

    def _watched(self, bodies: Iterator[Batch]) -> Iterator[Batch]:
        yield from bodies
        if not self._collector.rows:
            self.flush_at_s = _NEVER_S
        elif self.flush_at_s == _NEVER_S:
            self.flush_at_s = self._clock.monotonic_s() + self._flush_interval_s

    def _awaited(self, result: object) -> object:
        # Loaded by those who need it only: it is 2 MB.
        import asyncio

        if self._loop is None:
            self._loop = asyncio.Runner()

        async def finished() -> object:
            if isinstance(result, AsyncIterator):
                return [row async for row in result]
            assert isinstance(result, Awaitable), "as the caller found"
            return await result

        return self._loop.run(finished())

    def flush(self) -> Iterator[Batch]:
        """What is gathered, as a batch for each stream."""
        self.flush_at_s = _NEVER_S
        yield from self._collector.flush()

    def close(self) -> None:
        """End the event loop, if there is one."""
        if self._loop is not None:
            self._loop.close()
            self._loop = None

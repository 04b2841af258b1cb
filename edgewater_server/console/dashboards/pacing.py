"""Share and pace the refreshes of dashboards, so that displays that are always on leave time for other queries.

Equal requests share one answer, while it is computed and for a pause after it. The pause grows with the time that the
answer took and with the number of different answers in use. Refreshes therefore take about BUSY_SHARE of the time in
total, however many displays there are, and a slow dashboard does not make the others refresh as rarely as itself.

Limits: RUNNING_MAX answers are computed at a time, and only one for each dashboard. They do not use the query slots of
the SQL page. At most PENDING_MAX are running or waiting. A request waits for up to WAIT_MAX_S, without a thread.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Hashable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakValueDictionary

from edgewater.errors import RetryError

__all__ = ["RefreshPacer"]

RUNNING_MAX = 2
PENDING_MAX = 32
WAIT_MAX_S = 30.0
BUSY_SHARE = 0.25
PAUSE_MIN_S = 2.0
PAUSE_MAX_S = 300.0
_BUSY = "the console is busy with other dashboards; try again in a moment"

Answer = dict[str, Any]


@dataclass(slots=True)
class _Refresh:
    task: asyncio.Task[Answer] = field(init=False)
    expires_at_s: float = math.inf


class RefreshPacer:
    """Runs the computations of dashboards in threads. Use it from one event loop."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._refreshes: dict[Hashable, _Refresh] = {}
        self._slots = asyncio.Semaphore(RUNNING_MAX)
        self._dashboard_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def get_answer(self, dashboard_id: str, key: Hashable, compute: Callable[[], Answer]) -> Answer:
        """Return the result of `compute`, or a recent one with an equal `key`, with the pause as `refresh_s`.

        Raise the error of `compute`, or RetryError if too many other answers are being computed.
        """
        now_s = self._clock()
        self._refreshes = {other: item for other, item in self._refreshes.items() if item.expires_at_s > now_s}
        if key not in self._refreshes:
            if sum(not refresh.task.done() for refresh in self._refreshes.values()) >= PENDING_MAX:
                raise RetryError(_BUSY)
            refresh = self._refreshes[key] = _Refresh()
            refresh.task = asyncio.create_task(self._run(refresh, dashboard_id, compute))
        return await asyncio.shield(self._refreshes[key].task)

    async def _run(self, refresh: _Refresh, dashboard_id: str, compute: Callable[[], Answer]) -> Answer:
        pause_s = PAUSE_MIN_S
        try:
            async with AsyncExitStack() as held:
                try:
                    async with asyncio.timeout(WAIT_MAX_S):
                        await held.enter_async_context(self._dashboard_locks.setdefault(dashboard_id, asyncio.Lock()))
                        await held.enter_async_context(self._slots)
                except TimeoutError:
                    raise RetryError(_BUSY) from None
                started_s = self._clock()
                try:
                    answer = await asyncio.to_thread(compute)
                finally:
                    fair_s = (self._clock() - started_s) * len(self._refreshes) / BUSY_SHARE
                    pause_s = min(max(fair_s, PAUSE_MIN_S), PAUSE_MAX_S)
            return {**answer, "refresh_s": pause_s}
        finally:
            refresh.expires_at_s = self._clock() + pause_s

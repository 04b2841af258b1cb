"""Share and pace the refreshes of dashboards, so that displays that are always on leave time for other queries.

Equal requests share one answer, while it is computed and for a pause after it. The pause grows with the time that the
answer took and with the number of different answers in use. Refreshes therefore take about BUSY_SHARE of the time in
total, however many displays there are, and a slow dashboard does not make the others refresh as rarely as itself.

Limits: answers wait only for others of their lane, so that users' SQL cannot hold up readings. A lane computes
RUNNING_MAX answers at a time, and RUNNING_PER_DASHBOARD_MAX of one dashboard. They do not use the query slots of the
SQL page. At most PENDING_MAX of a lane are running or waiting. All dashboards of a limited viewer count as one,
which may have PENDING_PER_VIEWER_MAX of them.
A request waits for up to WAIT_MAX_S, without a thread.
"""

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import Callable, Hashable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakValueDictionary

from edgewater_server.console.busy_error import BusyError

from .document import PANELS_MAX

RUNNING_MAX = 3
RUNNING_PER_DASHBOARD_MAX = 2
PENDING_MAX = 64
PENDING_PER_VIEWER_MAX = PANELS_MAX
WAIT_MAX_S = 30.0
BUSY_SHARE = 0.25
PAUSE_MIN_S = 2.0
PAUSE_MAX_S = 300.0
CURRENT_LANE = "current"
CURRENT_PAUSE_MAX_S = 30.0
"""One slow read, as in a short outage of the store, must not hide new values and alarms for minutes."""
CHART_PAUSE_MAX_S = 30.0
_CHART_PAUSE_PER_READING_S = 0.2
_BUSY = "the console is busy with other panels; try again in a moment, or choose a shorter time range"

Answer = dict[str, Any]


@dataclass(slots=True)
class _Lane:
    slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(RUNNING_MAX))
    owner_slots: WeakValueDictionary[str, asyncio.Semaphore] = field(default_factory=WeakValueDictionary)
    threads: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(RUNNING_MAX, "panels"))
    pending: list[str] = field(default_factory=list)
    """The owner of each answer that is running or waiting: a dashboard or a limited viewer."""


@dataclass(slots=True)
class _Refresh:
    task: asyncio.Task[Answer] = field(init=False)
    expires_at_s: float = math.inf


class RefreshPacer:
    """Runs the computations of dashboards in threads. Use it from one event loop."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._refreshes: dict[Hashable, _Refresh] = {}
        self._lanes: defaultdict[str, _Lane] = defaultdict(_Lane)

    async def get_answer(
        self, dashboard_id: str, key: Hashable, compute: Callable[[], Answer], lane: str = "", viewer: str | None = None
    ) -> Answer:
        """Return the result of `compute`, or a recent one with an equal `key`, with the pause as `refresh_s`.

        `viewer` is the name of the user if that is a limited viewer.
        Raise the error of `compute`, or BusyError if too many other answers are being computed.
        """
        now_s = self._clock()
        self._refreshes = {other: item for other, item in self._refreshes.items() if item.expires_at_s > now_s}
        if key not in self._refreshes:
            owner = dashboard_id if viewer is None else f"viewer {viewer}"
            pending = self._lanes[lane].pending
            has_used_share = viewer is not None and pending.count(owner) >= PENDING_PER_VIEWER_MAX
            if has_used_share or len(pending) >= PENDING_MAX:
                raise BusyError(_BUSY)

            pending.append(owner)
            refresh = self._refreshes[key] = _Refresh()
            refresh.task = asyncio.create_task(self._run(refresh, lane, owner, compute))
            refresh.task.add_done_callback(_mark_error_as_seen)
        return await asyncio.shield(self._refreshes[key].task)

    async def _run(self, refresh: _Refresh, lane_name: str, owner: str, compute: Callable[[], Answer]) -> Answer:
        lane = self._lanes[lane_name]
        pause_s = PAUSE_MIN_S
        own_slots = lane.owner_slots.setdefault(owner, asyncio.Semaphore(RUNNING_PER_DASHBOARD_MAX))
        try:
            async with AsyncExitStack() as held:
                try:
                    async with asyncio.timeout(WAIT_MAX_S):
                        await held.enter_async_context(own_slots)
                        await held.enter_async_context(lane.slots)
                except TimeoutError:
                    raise BusyError(_BUSY) from None
                started_s = self._clock()
                try:
                    answer = await asyncio.wrap_future(lane.threads.submit(compute))
                finally:
                    fair_s = (self._clock() - started_s) * len(self._refreshes) / BUSY_SHARE
                    if lane_name == CURRENT_LANE:
                        fair_s = min(fair_s, CURRENT_PAUSE_MAX_S)
                    pause_s = min(max(fair_s, PAUSE_MIN_S), PAUSE_MAX_S)
            return {**answer, "refresh_s": pause_s}
        finally:
            lane.pending.remove(owner)
            refresh.expires_at_s = self._clock() + pause_s


def choose_chart_pause(chart: Answer) -> float:
    """Return the seconds for which a chart hardly changes: half a bucket, or less while it has few readings."""
    if chart.get("counters") or chart.get("states"):
        return 0.0  # They are shown with their current values.

    readings = sum(sum(line["count"]) for line in chart["lines"])
    return float(min(chart["step"] / 2, readings * _CHART_PAUSE_PER_READING_S, CHART_PAUSE_MAX_S))


def _mark_error_as_seen(task: asyncio.Task[Answer]) -> None:
    """Keep asyncio from logging an error that no request is waiting for at the moment. The next one gets it."""
    if not task.cancelled():
        task.exception()

"""Sync and compact one journal in the background, so that a slow disk delays neither clients nor the status file.

Guarantees: one operation runs at a time. All requests that arrive during a sync share the next one.
"""

import asyncio
import time

from .journal import Journal


class JournalMaintenance:
    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._task: asyncio.Task[None] | None = None
        self._next_sync: asyncio.Future[None] | None = None
        self._is_compaction_due = False
        self._busy_since_s: float | None = None

    @property
    def busy_s(self) -> float:
        """How long the current operation has taken so far."""
        return 0.0 if self._busy_since_s is None else time.monotonic() - self._busy_since_s

    def request_sync(self) -> asyncio.Future[None]:
        """Return a future that is done once the present messages are durable, or the journal has failed or closed."""
        if self._next_sync is None:
            self._next_sync = asyncio.get_running_loop().create_future()
            self._start()
        return self._next_sync

    def request_compaction(self) -> None:
        self._is_compaction_due = True
        self._start()

    async def wait_until_idle(self) -> None:
        if self._task is not None:
            await self._task

    def _start(self) -> None:
        if self._task is None:
            self._task = asyncio.create_task(self._run())
        elif self._task.done():
            self._task.result()  # Only a task that has failed stays here. Its error ends the broker at the next tick.

    async def _run(self) -> None:
        while self._next_sync is not None or self._is_compaction_due:
            self._busy_since_s = time.monotonic()
            if self._is_compaction_due:
                self._is_compaction_due = False
                await self._journal.compact()

            if (synced := self._next_sync) is not None:
                self._next_sync = None
                await self._journal.sync()
                synced.set_result(None)

        self._busy_since_s = None
        self._task = None

"""Group commit: a thread syncs, one round covers everything that was appended when it began.

    1. The event loop appends; the partition marks itself.
    2. When no round is under way, the loop collects a job from each marked partition and hands them to the thread.
    3. The thread syncs new names and files, of several partitions at once: so that the file system's journal commits
       them together (measured on ext4: 8 files in 1-3 ms instead of 18-32 ms one after the other).
    4. Back in the loop each partition moves its synced offset and calls its waiters; then the next round, if any.

**Delivery**: acks=all is answered in step 4 only. A failed sync fails its partition for good; it is never tried again,
because the kernel may have dropped the pages that it could not write.
**Bounds**: one round at a time; a round has at most one job for each partition, SYNCS_AT_ONCE of which are under way.
"""

from __future__ import annotations

import asyncio
import os
import queue
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from edgewater.system.crash_points import crash_point
from edgewater.system.durable_folders import sync_folder

from .partition import Partition, SyncJob

__all__ = ["Durability", "SyncCounters", "sync_job"]

SYNCS_AT_ONCE = 8
Results = list[OSError | None]


@dataclass
class SyncCounters:
    """For the status file: how many rounds and files, and how long rounds take."""

    rounds: int = 0
    files: int = 0
    failures: int = 0
    seconds_total: float = 0.0
    seconds_max: float = 0.0


def sync_job(job: SyncJob) -> OSError | None:
    """Step 3 for one partition: None, or the error that stopped it."""
    try:
        if job.directory is not None:
            crash_point("log.sync.before_names")
            sync_folder(job.directory)
        crash_point("log.sync.before")
        for descriptor in job.files:
            os.fdatasync(descriptor)
    except OSError as error:
        return error
    crash_point("log.sync.after")
    return None


class Durability:
    """The sync thread and its rounds; all methods belong to the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, sync: Callable[[SyncJob], OSError | None] = sync_job) -> None:
        self._loop = loop
        self._sync = sync
        self._marked: dict[Partition, None] = {}
        self._round: list[SyncJob] = []
        self._round_began_s = 0.0
        self._scheduled = False
        self._idle: list[asyncio.Future[None]] = []
        self._queue: queue.SimpleQueue[list[SyncJob] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="log-sync", daemon=True)
        self._thread.start()
        self.counters = SyncCounters()

    def _run(self) -> None:
        with ThreadPoolExecutor(SYNCS_AT_ONCE, "log-sync") as pool:
            while (jobs := self._queue.get()) is not None:
                results = [self._sync(jobs[0])] if len(jobs) == 1 else list(pool.map(self._sync, jobs))
                try:
                    self._loop.call_soon_threadsafe(self._finish, results)
                except RuntimeError:
                    return  # the loop is closed: nobody waits for this round any more

    def mark(self, partition: Partition) -> None:
        """`partition` has something to sync."""
        self._marked[partition] = None
        if not self._round and not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._begin)

    def _begin(self) -> None:
        self._scheduled = False
        marked, self._marked = self._marked, {}
        jobs = [job for partition in marked if (job := partition.begin_sync()) is not None]
        if jobs:
            self._round, self._round_began_s = jobs, time.monotonic()
            self._queue.put(jobs)
        else:
            self._tell_idle()

    def _finish(self, results: Results) -> None:
        jobs, self._round = self._round, []
        seconds = time.monotonic() - self._round_began_s
        self.counters.rounds += 1
        self.counters.files += sum(len(job.files) for job in jobs)
        self.counters.failures += sum(error is not None for error in results)
        self.counters.seconds_total += seconds
        self.counters.seconds_max = max(self.counters.seconds_max, seconds)
        for job, error in zip(jobs, results, strict=True):
            job.partition.finish_sync(job, error)
        if self._marked and not self._scheduled:
            self._begin()
        elif not self._scheduled:
            self._tell_idle()

    def _tell_idle(self) -> None:
        idle, self._idle = self._idle, []
        for future in idle:
            if not future.done():
                future.set_result(None)

    @property
    def round_s(self) -> float:
        """How long the present round has been under way, 0 when there is none."""
        return time.monotonic() - self._round_began_s if self._round else 0.0

    async def drain(self) -> None:
        """Return once nothing is marked and no round is under way."""
        if self._marked or self._round or self._scheduled:
            future: asyncio.Future[None] = self._loop.create_future()
            self._idle.append(future)
            await future

    def stop(self) -> None:
        """End the thread after the round under way."""
        self._queue.put(None)

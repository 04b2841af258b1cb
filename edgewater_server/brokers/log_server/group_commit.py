"""Group commit: a background thread syncs files, and one round covers everything appended before it started.

    1. The event loop appends a batch and marks the partition as dirty.
    2. When no round is running, the loop collects a job from each dirty partition and passes them to the thread.
    3. The thread syncs new directory entries and files. It syncs several partitions in parallel, so that the file
       system's journal commits them together (measured on ext4: 8 files in 1-3 ms, against 18-32 ms in sequence).
    4. Back in the loop, each partition advances its synced offset and calls its waiters. Then the next round starts.

Guarantees: acks=all is acknowledged only in step 4. A failed sync fails its partition until a restart. It is never
retried, because the kernel may have dropped the pages that it could not write.

Limits: one round runs at a time. It has at most one job per partition, and runs SYNCS_AT_ONCE jobs in parallel.
"""

import asyncio
import queue
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from edgewater.system.crash_points import crash_point
from edgewater.system.files.durable_folders import sync_folder
from edgewater.system.operating_system import sync_file_data

from .partition import LogPartition, SyncJob

SYNCS_AT_ONCE = 8
Results = list[OSError | None]


@dataclass
class SyncCounters:
    """Sync statistics for the status file."""

    rounds: int = 0
    files: int = 0
    failures: int = 0
    seconds_total: float = 0.0
    seconds_max: float = 0.0


def run_sync_job(job: SyncJob) -> OSError | None:
    """Sync one partition's directory and files. Return the error, or None on success."""
    try:
        if job.directory is not None:
            crash_point("log.sync.before_names")
            sync_folder(job.directory)
        crash_point("log.sync.before")
        for descriptor in job.files:
            sync_file_data(descriptor)
    except OSError as error:
        return error
    crash_point("log.sync.after")
    return None


class GroupCommitter:
    """Schedules sync rounds and runs them in a thread. Call its methods only from the event loop."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, sync: Callable[[SyncJob], OSError | None] = run_sync_job
    ) -> None:
        self._loop = loop
        self._sync = sync
        self._dirty: dict[LogPartition, None] = {}
        self._round: list[SyncJob] = []
        self._round_began_s = 0.0
        self._scheduled = False
        self._drain_waiters: list[asyncio.Future[None]] = []
        self._queue: queue.SimpleQueue[list[SyncJob] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="log-sync", daemon=True)
        self._thread.start()
        self.counters = SyncCounters()

    def _run(self) -> None:
        with ThreadPoolExecutor(SYNCS_AT_ONCE, "log-sync") as pool:
            while (jobs := self._queue.get()) is not None:
                results = [self._sync(jobs[0])] if len(jobs) == 1 else list(pool.map(self._sync, jobs))
                try:
                    self._loop.call_soon_threadsafe(self._finish_round, results)
                except RuntimeError:
                    return  # The loop is closed, so nothing waits for this round.

    def mark_dirty(self, partition: LogPartition) -> None:
        """Include `partition` in the next round."""
        self._dirty[partition] = None
        if not self._round and not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._start_round)

    def _start_round(self) -> None:
        self._scheduled = False
        dirty, self._dirty = self._dirty, {}
        jobs = [job for partition in dirty if (job := partition.begin_sync()) is not None]
        if jobs:
            self._round = jobs
            self._round_began_s = time.monotonic()
            self._queue.put(jobs)
        else:
            self._notify_drained()

    def _finish_round(self, results: Results) -> None:
        jobs, self._round = self._round, []
        seconds = time.monotonic() - self._round_began_s
        self.counters.rounds += 1
        self.counters.files += sum(len(job.files) for job in jobs)
        self.counters.failures += sum(error is not None for error in results)
        self.counters.seconds_total += seconds
        self.counters.seconds_max = max(self.counters.seconds_max, seconds)
        for job, error in zip(jobs, results, strict=True):
            job.partition.finish_sync(job, error)
        if self._dirty and not self._scheduled:
            self._start_round()
        elif not self._scheduled:
            self._notify_drained()

    def _notify_drained(self) -> None:
        waiters, self._drain_waiters = self._drain_waiters, []
        for future in waiters:
            if not future.done():
                future.set_result(None)

    @property
    def round_s(self) -> float:
        """The seconds since the current round started, or 0 if none is running."""
        return time.monotonic() - self._round_began_s if self._round else 0.0

    async def drain(self) -> None:
        """Wait until no partition is dirty and no round is running."""
        if self._dirty or self._round or self._scheduled:
            future: asyncio.Future[None] = self._loop.create_future()
            self._drain_waiters.append(future)
            await future

    def stop(self) -> None:
        """Stop the thread after the current round."""
        self._queue.put(None)

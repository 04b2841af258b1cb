"""Publish a worker's committed transactions in a thread, so that the next one's files are written in the meantime.

Guarantees: a transaction that was committed but not published is published by the next writer.

Limits: `submit()` waits for the previous attempt, so the thread has at most one task.
"""

import logging
import threading
from collections import deque
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from edgewater.errors import FencedError, RetryError
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from stream_jobs.worker.positions.lake_view import LakeView
from stream_jobs.worker.reporting.freshness import WINDOW_TRANSACTIONS, FreshnessTracker
from stream_jobs.worker.rows.micro_batch import PhaseTimer

_log = logging.getLogger("edgewater.worker")


class TransactionPublisher:
    """Makes committed transactions visible to readers, and records how old their rows are by then."""

    def __init__(self, lake: LakeView, clock: Clock, phases: PhaseTimer, freshness: FreshnessTracker) -> None:
        self.applied_transaction = 0
        self.problem = ""
        self._lake = lake
        self._clock = clock
        self._phases = phases
        self._freshness = freshness

        self._executor = ThreadPoolExecutor(1, "apply")
        self._future: Future[None] | None = None
        self._closing = threading.Lock()
        self._closed = False
        self._unpublished: deque[tuple[int, Sequence[tuple[Any, Any]]]] = deque(maxlen=WINDOW_TRANSACTIONS)

    def submit(self, transaction: int, samples: Sequence[tuple[Any, Any]]) -> None:
        """Start publishing a committed transaction. `samples` are those of its `MicroBatchResult`."""
        self.wait()
        self._unpublished.append((transaction, samples))
        self._start_publishing()

    def wait(self) -> None:
        """Wait for the attempt in progress, and raise its unexpected error if it had one."""
        if self._future is not None:
            self._future.result()

    def close(self) -> None:
        """Wait for the attempt in progress, and start no other."""
        with self._closing:
            self._closed = True
        self._executor.shutdown(wait=True)

    def publish_pending(self) -> None:
        """Publish the committed transactions of any writer in the background, unless that is already in progress."""
        if self._future is not None:
            if not self._future.done():
                return
            self._future.result()  # An unexpected error is raised here and stops the worker.
        self._start_publishing()

    def _start_publishing(self) -> None:
        # A micro-batch or a tick can still be running when `close` is called. The next worker then publishes its
        # transaction.
        with self._closing:
            if not self._closed:
                self._future = self._executor.submit(self._publish)

    def _publish(self) -> None:
        crash_point("worker.apply.before")
        try:
            with self._phases.measure("apply"):
                self.applied_transaction = max(self.applied_transaction, self._lake.publish())
            crash_point("worker.apply.after")
        except (RetryError, FencedError) as error:
            # The commit is durable. The next publication, by this process or another, makes it visible.
            self._report_problem(str(error))
            return
        self._report_problem("")

        while self._unpublished and self._unpublished[0][0] <= self.applied_transaction:
            _, samples = self._unpublished.popleft()
            self._freshness.record_publication(self._clock.time_us(), self._clock.monotonic_s(), samples)

    def _report_problem(self, problem: str) -> None:
        if problem and problem != self.problem:
            _log.warning("committed, but not yet published: %s", problem)
        self.problem = problem

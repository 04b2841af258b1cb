"""Write the functions' batches to the spool with group commit: batches that arrive together share a transaction.

A batch is acknowledged to its function after the commit, and the function keeps running in the meantime. Commits are at
least `commit_interval_s` apart, unless a function has EARLY_COMMIT_BATCHES batches of one stream pending and would soon
block. Batches that do not fit into a full spool are retried.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from edge_agent.clock.correction import ClockKeeper
from edge_agent.functions.child_main import UNANSWERED_MAX
from edge_agent.spool.spool import NewBatch, Spool
from edgewater.errors import EdgewaterError, RetryError
from edgewater.system import tracing

from .problems import Problems
from .send_window import Uplink

__all__ = ["Answer", "Intake", "Submitted"]

MANY = UNANSWERED_MAX - 2
"""More than a function flushes per second by default, but few enough that it can keep working during the sync."""
_RETRY_S = 0.25


@dataclass(frozen=True, slots=True)
class Submitted:
    """A batch that is waiting to be spooled. `token` is passed back with its acknowledgement."""

    token: Any
    batch: NewBatch
    began_ns: int = field(default_factory=tracing.begin)


Answer: TypeAlias = Callable[[Any, str], None]
"""Receives a batch's token and the reason for a permanent rejection, or an empty string. It runs in the sender's
thread.
"""


class Intake:
    """Appends batches to one spool. Use it from the sender's thread."""

    def __init__(
        self, spool: Spool, uplink: Uplink, problems: Problems, answer: Answer, commit_interval_s: float
    ) -> None:
        self._spool = spool
        self._uplink = uplink
        self._problems = problems
        self._answer = answer
        self.commit_interval_s = commit_interval_s
        self.waiting: list[Submitted] = []
        self.settled = 0
        """The number of batches that have been accepted or permanently rejected."""
        self._retry_at_s = 0.0
        self._commit_at_s = 0.0

    @property
    def due_at_s(self) -> float | None:
        """When to call `write_if_due()`, or None if nothing is pending."""
        return max(self._retry_at_s, self._commit_at_s) if self.waiting else None

    def hurry(self) -> None:
        """Commit without delay from now on."""
        self.commit_interval_s = self._commit_at_s = 0.0

    def turn(self, clock_corrector: ClockKeeper | None, now_s: float) -> None:
        """Append the pending batches if a commit is due.

        `clock_corrector` is given while the clock needs correcting.
        """
        if self.waiting and now_s >= self._retry_at_s and (now_s >= self._commit_at_s or self._holds_up_a_function()):
            self._append(clock_corrector, now_s)

    def _holds_up_a_function(self) -> bool:
        pending_by_stream = Counter((submitted.batch.function, submitted.batch.stream) for submitted in self.waiting)
        return max(pending_by_stream.values()) >= MANY

    def _append(self, clock_corrector: ClockKeeper | None, now_s: float) -> None:
        batches, self.waiting = self.waiting, []
        self._commit_at_s = now_s + self.commit_interval_s
        self._spool.protect(self._uplink.positions)
        new_batches = [submitted.batch for submitted in batches]
        try:
            if clock_corrector is not None:
                new_batches = [clock_corrector.stamped(batch) for batch in new_batches]
            results = self._spool.append(new_batches)
        except RetryError as error:
            self._again(batches, error, now_s)
            return
        for submitted, result in zip(batches, results, strict=True):
            if isinstance(result, RetryError):
                self._again([submitted], result, now_s)
            elif isinstance(result, EdgewaterError):
                self._settle(submitted, str(result))
            else:
                self._uplink.appended(result.epoch, result.priority, result.seq)
                position = self._spool.device, result.epoch, result.seq
                tracing.record("agent", "accept", submitted.began_ns, position, function=submitted.batch.function)
                self._settle(submitted, "")
        if not self.waiting:
            self._problems.clear("append")

    def _settle(self, submitted: Submitted, refused: str) -> None:
        self.settled += 1
        self._answer(submitted.token, refused)

    def _again(self, batches: list[Submitted], error: RetryError, now_s: float) -> None:
        self.waiting += batches
        self._retry_at_s = now_s + _RETRY_S
        self._problems.note("append", str(error))

"""Write the functions' batches to the spool with group commit: batches that arrive together share a transaction.

A batch is acknowledged to its function after the commit, and the function keeps running in the meantime. Commits are at
least `commit_interval_s` apart, unless a function has EARLY_COMMIT_BATCHES batches of one stream pending and would soon
block. Batches that do not fit into a full spool are retried.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from edge_agent.clock.correction import ClockCorrector
from edge_agent.functions.child_main import UNACKED_BATCHES_MAX
from edge_agent.spool.spool import NewBatch, Spool
from edgewater.errors import EdgewaterError, RetryError
from edgewater.system import tracing

from .problems import ProblemTracker
from .send_window import SendWindow

__all__ = ["AcknowledgeBatch", "SpoolWriter", "SubmittedBatch"]

EARLY_COMMIT_BATCHES = UNACKED_BATCHES_MAX - 2
"""More than a function flushes per second by default, but few enough that it can keep working during the sync."""
_RETRY_S = 0.25
_WARNING_INTERVAL_S = 60.0

log = logging.getLogger("edgewater.agent")


@dataclass(frozen=True, slots=True)
class SubmittedBatch:
    """A batch that is waiting to be spooled. `token` is passed back with its acknowledgement."""

    token: Any
    batch: NewBatch
    began_ns: int = field(default_factory=tracing.begin)


AcknowledgeBatch: TypeAlias = Callable[[Any, str], None]
"""Receives a batch's token and the reason for a permanent rejection, or an empty string. It runs in the sender's
thread.
"""


class SpoolWriter:
    """Appends batches to one spool. Use it from the sender's thread."""

    def __init__(
        self,
        spool: Spool,
        uplink: SendWindow,
        problems: ProblemTracker,
        answer: AcknowledgeBatch,
        commit_interval_s: float,
    ) -> None:
        self._spool = spool
        self._send_window = uplink
        self._problems = problems
        self._acknowledge = answer
        self.commit_interval_s = commit_interval_s
        self.pending: list[SubmittedBatch] = []
        self.resolved_count = 0
        """The number of batches that have been accepted or permanently rejected."""
        self._retry_at_s = 0.0
        self._commit_at_s = 0.0
        self._warning = ""
        self._warn_at_s = 0.0

    @property
    def due_at_s(self) -> float | None:
        """When to call `write_if_due()`, or None if nothing is pending."""
        return max(self._retry_at_s, self._commit_at_s) if self.pending else None

    def disable_commit_delay(self) -> None:
        """Commit without delay from now on."""
        self.commit_interval_s = self._commit_at_s = 0.0

    def write_if_due(self, clock_corrector: ClockCorrector | None, now_s: float) -> None:
        """Append the pending batches if a commit is due.

        `clock_corrector` is given while the clock needs correcting.
        """
        if not self.pending or now_s < self._retry_at_s:
            return
        if now_s >= self._commit_at_s or self._would_block_a_function():
            self._append(clock_corrector, now_s)

    def _would_block_a_function(self) -> bool:
        pending_by_stream = Counter((submitted.batch.function, submitted.batch.stream) for submitted in self.pending)
        return max(pending_by_stream.values()) >= EARLY_COMMIT_BATCHES

    def _append(self, clock_corrector: ClockCorrector | None, now_s: float) -> None:
        batches, self.pending = self.pending, []
        self._commit_at_s = now_s + self.commit_interval_s
        self._spool.protect_in_flight(self._send_window.positions)

        new_batches = [submitted.batch for submitted in batches]
        try:
            if clock_corrector is not None:
                new_batches = [clock_corrector.flag_or_correct(batch) for batch in new_batches]
            results = self._spool.append(new_batches)
        except RetryError as error:
            self._retry_later(batches, error, now_s)
            return

        for submitted, result in zip(batches, results, strict=True):
            if isinstance(result, RetryError):
                self._retry_later([submitted], result, now_s)
            elif isinstance(result, EdgewaterError):
                self._resolve(submitted, str(result))
            else:
                self._send_window.on_appended(result.epoch, result.priority, result.seq)
                position = self._spool.device, result.epoch, result.seq
                tracing.record("agent", "accept", submitted.began_ns, position, function=submitted.batch.function)
                self._resolve(submitted, "")
        if not self.pending:
            self._problems.clear("append")

    def _resolve(self, submitted: SubmittedBatch, refused: str) -> None:
        self.resolved_count += 1
        self._acknowledge(submitted.token, refused)

    def _retry_later(self, batches: list[SubmittedBatch], error: RetryError, now_s: float) -> None:
        self.pending += batches
        self._retry_at_s = now_s + _RETRY_S

        if "append" not in self._problems:
            self._warning = ""
        # The error has the spool's size, so it changes with every small batch that still fits.
        if str(error) != self._warning and now_s >= self._warn_at_s:
            log.warning("%s", error)
            self._warning = str(error)
            self._warn_at_s = now_s + _WARNING_INTERVAL_S
        self._problems.record("append", str(error), quiet=True)

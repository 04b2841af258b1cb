"""Send batches before they are written to the disk, while the link keeps up, and save those that it is late for.

A batch may be live only if a bridge has responded, and all that its session has on the disk was sent. So the first
batch of a session always goes through the disk, and so does every batch behind a backlog.

Guarantees: a message is in the recent file before it is sent, and is saved if it is still unacknowledged after
`commit_interval_s`. No batch is live for the next _INTERVALS_AFTER_LATE intervals, because small batches fill a spool.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from edge_agent.spool.recent_file import RecentFile
from edge_agent.spool.sessions import SpoolSession
from edge_agent.spool.spool import NewBatch, Spool
from edgewater.errors import RetryError
from edgewater.system import tracing

from .problems import ProblemTracker
from .send_window import SendWindow
from .spool_writer import SubmittedBatch

_INTERVALS_AFTER_LATE = 6
_RETRY_S = 1.0


class _Deadline(NamedTuple):
    at_s: float
    epoch: int
    seq: int


class LiveBatches:
    """The live batches of one spool. Use it from the sender's thread."""

    def __init__(
        self, spool: Spool, send_window: SendWindow, problems: ProblemTracker, commit_interval_s: float
    ) -> None:
        self._spool = spool
        self._send_window = send_window
        self._problems = problems
        self._commit_interval_s = commit_interval_s
        self._deadlines: deque[_Deadline] = deque()
        self._resume_at_s = 0.0
        self._retry_at_s: float | None = None
        """When to repeat a save that has failed."""

    @property
    def due_at_s(self) -> float | None:
        """When to call `save_if_late()`, or None."""
        if self._retry_at_s is not None:
            return self._retry_at_s
        return self._deadlines[0].at_s if self._deadlines else None

    def resume(self) -> None:
        """Forget that acknowledgements were late, because there is a new connection."""
        self._resume_at_s = 0.0

    def can_take(self, batch: NewBatch, now_s: float) -> bool:
        session = self._find_session(batch.priority)
        if session is None or not self._send_window.bridge_responded or now_s < self._resume_at_s:
            return False
        last_stored_seq = session.last_seq - self._spool.unsaved.count(session.epoch)
        is_caught_up = self._send_window.may_have_been_sent(session.epoch, last_stored_seq)
        return is_caught_up and self._spool.can_append_unsaved(batch)

    def add(self, submitted: SubmittedBatch, recent: RecentFile, now_s: float) -> None:
        """Number a batch that `can_take()` allows, for sending. Raise RejectError if it can never be accepted."""
        batch = submitted.batch
        session = self._find_session(batch.priority)
        assert session is not None, "can_take() has found it"
        try:
            self._spool.append_unsaved(batch, session, recent)
        except RetryError as error:
            self._note_failure(error, now_s)  # Only the ledger lacks the batch, until it is saved.

        self._send_window.on_appended(session.epoch, session.priority, session.last_seq)
        self._deadlines.append(_Deadline(now_s + self._commit_interval_s, session.epoch, session.last_seq))
        position = self._spool.device, session.epoch, session.last_seq
        tracing.record("agent", "accept", submitted.began_ns, position, function=batch.function)

    def save_if_late(self, now_s: float) -> bool:
        """Save all messages if one has waited for an interval. Return True if that was attempted."""
        deadlines = self._deadlines
        while deadlines and self._spool.unsaved.find(deadlines[0].epoch, deadlines[0].seq) is None:
            deadlines.popleft()

        due_at_s = self.due_at_s
        if due_at_s is None or now_s < due_at_s:
            return False
        self._resume_at_s = now_s + _INTERVALS_AFTER_LATE * self._commit_interval_s
        self.save(now_s)
        return True

    def save(self, now_s: float) -> None:
        """Save all messages. If the disk refuses, report that, and let `save_if_late()` try again."""
        try:
            self._spool.save()
        except RetryError as error:
            self._note_failure(error, now_s)
            return
        self._deadlines.clear()
        self._retry_at_s = None
        self._problems.clear("save")

    def _note_failure(self, error: RetryError, now_s: float) -> None:
        self._problems.record("save", str(error))
        self._retry_at_s = now_s + _RETRY_S

    def _find_session(self, priority: int) -> SpoolSession | None:
        return next((session for session in self._spool.active_sessions if session.priority == priority), None)

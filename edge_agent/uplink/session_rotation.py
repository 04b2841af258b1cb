"""Start new producer sessions in a running agent when the active ones should no longer be used.

A session's epoch contains its creation time. Deduplication treats an old epoch that it does not know, or has forgotten,
as coming from an old copy of the spool, and dead-letters its rows. An active session is ended in these cases:

    misdated    Its epoch is from long before this process started, because the clock was not yet set. If nothing of it
    was ever sent, its batches are moved to a new epoch too.
    idle        It is drained and has had no batch for EPOCH_IDLE_S. A copy of the spool may have closed it.
    held back   The broker does not accept its next message (see `sender.py`).
    rollback    The log has more of it than this process ever sent (see `clone_detection.py`).

Guarantees: batches keep their order, and a batch that may have been sent keeps its epoch and seq.
"""

from __future__ import annotations

import logging

from edge_agent.clock.epochs import is_misdated
from edge_agent.spool.sessions import SpoolSession
from edge_agent.spool.spool import Spool
from edgewater import limits
from edgewater.errors import RetryError
from edgewater.protocol.names import EPOCH_MAX
from edgewater.system.clock import Clock

from .send_window import SendWindow

log = logging.getLogger("edgewater.agent")


class SessionRotator:
    """Ends and renumbers the active sessions of an open spool."""

    def __init__(self, spool: Spool, uplink: SendWindow, clock: Clock) -> None:
        self._spool = spool
        self._send_window = uplink
        self._clock = clock
        self._started_s = clock.monotonic_s()
        self._last_activity: dict[int, tuple[int, float]] = {}
        """For each epoch, its last seq and the time at which that seq was first seen."""

    def rotate_if_needed(self, now_s: float) -> None:
        """End the sessions that are misdated, idle or affected by a rollback."""
        if self._send_window.held_back_above != EPOCH_MAX:
            return  # The clock is not set yet.

        # The start is counted back from the current time, because the clock may have been wrong then.
        running_s = now_s - self._started_s
        started_s = self._clock.time_us() / 1e6 - running_s
        misdated = [session.epoch for session in self._spool.active_sessions if is_misdated(session.epoch, started_s)]
        if misdated:
            self._replace_misdated(misdated)

        for session in self._spool.active_sessions:
            if self._send_window.rollback_detected or self._is_idle(session, now_s):
                self.end_session(session.epoch)
        self._send_window.rollback_detected = False

    def _is_idle(self, session: SpoolSession, now_s: float) -> bool:
        last_seq, since_s = self._last_activity.get(session.epoch, (0, now_s))
        if session.last_seq != last_seq:
            self._last_activity[session.epoch] = session.last_seq, now_s
            return False
        return session.acknowledged >= last_seq and now_s >= since_s + limits.EPOCH_IDLE_S

    def _replace_misdated(self, epochs: list[int]) -> None:
        log.info("the clock was set: batches go into new epochs")
        self._last_activity.clear()
        unsent = [epoch for epoch in epochs if self._send_window.never_sent(epoch)]
        try:
            if unsent:
                self._spool.rewriter.renumber_sessions(unsent, {})
                self.sync_send_window()
        except RetryError as error:
            log.warning("batches that waited for the clock could not be moved to a new epoch: %s", error)
        for epoch in self._send_window.epochs.intersection(epochs):
            self.end_session(epoch)

    def end_session(self, epoch: int) -> None:
        """End a session, so that further batches start a new one."""
        self._spool.end_session(epoch)
        self._send_window.on_session_ended(epoch)
        self._last_activity.pop(epoch, None)

    def sync_send_window(self) -> None:
        """Update the send window after sessions were renumbered. None of their batches has been sent."""
        sessions = {session.epoch: session for session in self._spool.list_sessions()}
        for epoch in self._send_window.epochs - sessions.keys():
            self._send_window.remove_session(epoch)

        for epoch in sessions.keys() - self._send_window.epochs:
            session = sessions[epoch]
            self._send_window.on_appended(epoch, session.priority, session.last_seq)
            if not session.own:
                self._send_window.on_session_ended(epoch)

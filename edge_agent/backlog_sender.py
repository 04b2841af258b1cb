"""Deliver the backlog of a full disk through a second connection, while new rows go to the stand-in (`stand_in.py`).

Guarantees: sending needs no write to the disk. Acknowledged batches are deleted if the disk allows that; otherwise the
answer to the next start's hello skips them. Sessions are neither closed nor deleted, and rows that wait for the clock
are not sent. A start on a working disk finishes both.
"""

from __future__ import annotations

import logging
import random

from edge_agent.clock.correction import read_held_back_above
from edge_agent.connection_factory import AgentConnectionFactory
from edge_agent.settings import AgentSettings
from edge_agent.spool.spool import Spool
from edge_agent.uplink.reconnect import ReconnectPolicy
from edge_agent.uplink.send_window import SendWindow, SendWindowSettings
from edge_agent.uplink.sender import Sender
from edgewater.protocol.acknowledgements import make_visitor_nonce
from edgewater.system.clock import Clock

log = logging.getLogger("edgewater.agent")


class _SessionKeepingWindow(SendWindow):
    def list_closable(self) -> list[tuple[int, int]]:
        return []


class BacklogSender:
    """The sender of the disk's spool, which it owns and closes. Use it from the main thread."""

    def __init__(self, spool: Spool, settings: AgentSettings, reconnect: ReconnectPolicy, clock: Clock) -> None:
        # With a visitor's nonces, the stand-in's sender does not take this one for a clone.
        window = _SessionKeepingWindow(
            SendWindowSettings(settings.unacked_bytes_max, settings.stall_s), random.SystemRandom(), make_visitor_nonce
        )
        window.held_back_above = read_held_back_above(spool)
        self._sender = Sender(
            spool,
            window,
            reconnect,
            connect=AgentConnectionFactory(settings, spool.device),
            clock=clock,
            answer=lambda _token, _rejection: None,  # Nothing is submitted.
            closes=False,
        )
        self._sender.health_reporter.is_enabled = False

    def start(self) -> None:
        log.info("sending the backlog of the full disk")
        self._sender.start()

    @property
    def is_delivered(self) -> bool:
        """Whether bridges have acknowledged every batch, even if the disk could not store that."""
        return self._sender.is_backlog_acknowledged

    @property
    def is_finished(self) -> bool:
        """Whether the sender has failed, or has delivered everything and deleted as much as the disk allows."""
        sender = self._sender
        return sender.failure is not None or (
            self.is_delivered and (sender.spool.drained or "trim" in sender.status.problems)
        )

    @property
    def unsaved_rows(self) -> int:
        """The number of undelivered rows that are only in the recent file."""
        return self._sender.spool.unsaved.rows

    @property
    def problem(self) -> str:
        failure = self._sender.failure
        return "" if failure is None else f"the backlog on the disk cannot be sent: {failure}"

    def stop(self) -> None:
        """Close the connection and the spool. A second call does nothing."""
        self._sender.stop()
        self._sender.spool.close()  # The sender's thread does this only if it was started.

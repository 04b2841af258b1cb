"""Report a connection that delivers no rows, but not one that is only slow.

Progress is a bridge's acknowledgement of a batch, or a link that is still carrying one. The problem outlasts
reconnects, because a broker that accepts connections proves nothing about batches.
"""

from __future__ import annotations

from .mqtt_connection import UplinkConnection
from .problems import ProblemTracker
from .send_window import SendWindow

NO_PROGRESS_S = 30.0
_ATTEMPTS_MAX = 2
"""Carrying the same batch more often than this is no progress."""


class DeliveryMonitor:
    """Watches one sender. Use it from the sender's thread; any thread may read the public attributes."""

    def __init__(self, send_window: SendWindow, problems: ProblemTracker, device: str) -> None:
        self._has_dotted_name = "." in device
        self._send_window = send_window
        self._problems = problems
        self._waiting_since_s: float | None = None
        self._connected_s = 0.0
        """The part of the wait during which there was a connection."""
        self._checked_at_s: float | None = None
        self._transfer_count = 0
        self._watched_batch: tuple[int, int] | None = None
        """The epoch and seq of the first batch that was sent after the last acknowledgement."""
        self._attempts = 0
        self._has_delivered = False
        self.progress_count = 0
        """Increases with every sign of progress."""
        self.stalled = ""
        """A sentence for the status file once batches have waited for NO_PROGRESS_S, with or without a connection."""

    def on_sent(self, epoch: int, seq: int) -> None:
        if self._watched_batch in (None, (epoch, seq)):
            self._watched_batch = epoch, seq
            self._attempts += 1

    def on_batches_acknowledged(self) -> None:
        self._watched_batch = None
        self._attempts = 0
        self._has_delivered = True
        self.progress_count += 1
        self._reset()

    def check(self, connection: UplinkConnection | None, now_s: float) -> None:
        """Record or clear the problem. `connection` is None unless a broker has accepted it."""
        if not self._send_window.has_backlog:
            self._reset()
            return

        if connection is not None and self._is_carrying_batches(connection):
            self.progress_count += 1
            self._reset()
        if self._waiting_since_s is None:
            self._waiting_since_s = now_s
        waited_s = now_s - self._waiting_since_s
        if waited_s > NO_PROGRESS_S:
            self.stalled = f"nothing was delivered for {waited_s:.0f} s"

        # A missing connection and a rejected message have better explanations, which this one must not hide.
        if connection is None or connection.refused:
            self._checked_at_s = None
            return

        if self._checked_at_s is not None:
            self._connected_s += now_s - self._checked_at_s
        self._checked_at_s = now_s
        if self._connected_s > NO_PROGRESS_S:
            self._problems.record("delivery", self._describe_problem())

    def _describe_problem(self) -> str:
        text = (
            f"no rows were delivered for over {NO_PROGRESS_S:g} s, although a broker accepts the connection; "
            "check the link, the broker's limits and the bridge. Rows wait in the spool"
        )
        # Behind such a broker, no bridge ever gets a message of this device.
        if self._has_dotted_name and not self._has_delivered and not self._send_window.bridge_responded:
            text += ". If the broker is RabbitMQ, which reads a dot as a slash, give this device a name without dots"
        return text

    def _is_carrying_batches(self, connection: UplinkConnection) -> bool:
        previous_count = self._transfer_count
        self._transfer_count = connection.send_queue.transfer_count
        is_transferring = self._transfer_count > previous_count
        return is_transferring and self._send_window.unacked_bytes > 0 and self._attempts <= _ATTEMPTS_MAX

    def _reset(self) -> None:
        self.stalled = ""
        self._waiting_since_s = None
        self._connected_s = 0.0
        self._checked_at_s = None
        self._problems.clear("delivery")

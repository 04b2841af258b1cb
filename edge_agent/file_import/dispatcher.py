"""Move the rows that were read from a file to their devices' spools, and wait until they are durable in the log.

A file can interleave the rows of many devices, so they wait in a backlog, grouped by device. A device's spool is opened
only when there is a batch worth sending, and a file can have more devices than there are open connections.

Limits: at most OPEN_SENDERS_MAX devices send at once. Reading pauses while the backlog is full.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from edgewater.errors import StopError

from .device_senders import DeviceSender, DeviceSenderPool
from .progress_bar import ProgressBar

OPEN_SENDERS_MAX = 64


class Backlog(Protocol):
    """The rows that were read but not yet submitted to a spool.

    With each chunk, a backlog submits the spool properties from which a later run can tell that the spool has it.
    """

    pending_rows: dict[str, int]
    """The number of rows of each device. The spool of a device with 0 rows is still opened and drained."""
    rows_max: int

    def is_full(self) -> bool:
        """Return True if reading must pause."""

    def has_full_batch(self, device: str) -> bool:
        """Return True if the device has enough rows to submit without waiting for more."""

    def reconcile(self, sender: DeviceSender) -> None:
        """Compare the backlog with the properties of a spool that was just opened."""

    def submit_next(self, sender: DeviceSender) -> None:
        """Submit the device's next chunk, if any, and remove the device from `pending_rows` once it has no rows."""


class Dispatcher:
    """Submits a backlog to the senders whenever the reader waits. Waiting raises StopError if sending fails."""

    def __init__(self, senders: DeviceSenderPool, backlog: Backlog) -> None:
        self._senders = senders
        self._backlog = backlog
        self.progress: ProgressBar | None = None
        self.failed = False
        """Whether sending failed, as opposed to reading a file."""

    def wait_for_room(self) -> None:
        """Submit the full batches, and wait until the backlog can take more rows."""
        self.wait_until(lambda: not self._backlog.is_full())

    def drain(self) -> None:
        """Submit everything, and wait until it is durable in the log."""
        self.wait_until(
            lambda: not self._backlog.pending_rows and all(sender.drained for sender in self._senders.open_senders()),
            flush=True,
        )

    def wait_until(self, condition: Callable[[], bool], *, flush: bool = False) -> None:
        """Submit full batches until `condition` is true. With `flush`, submit partial batches too."""
        try:
            self._senders.wait_until(condition, lambda: self._submit_ready_devices(flush=flush))
        except StopError:
            self.failed = True
            raise

    def _submit_ready_devices(self, *, flush: bool) -> None:
        backlog = self._backlog
        flush = flush or sum(backlog.pending_rows.values()) > backlog.rows_max // 2
        ready = [device for device in backlog.pending_rows if flush or backlog.has_full_batch(device)]
        for device in sorted(ready, key=backlog.pending_rows.__getitem__, reverse=True):
            sender = self._senders.find(device) or self._open_sender(device)
            if sender is None:
                break
            if not sender.in_flight:
                backlog.submit_next(sender)
        if self.progress is not None:
            self.progress.tick(lambda: (self._senders.pending_batches, self._senders.describe_problem()))

    def _open_sender(self, device: str) -> DeviceSender | None:
        """Open the device's sender, or return None if the maximum number of senders are open and all are busy."""
        open_senders = self._senders.open_senders()
        if len(open_senders) >= OPEN_SENDERS_MAX:
            idle = next((other for other in open_senders if not other.in_flight and other.drained), None)
            if idle is None:
                return None
            self._senders.close(idle)
        sender = self._senders.open(device)
        self._backlog.reconcile(sender)
        sender.send_leftovers()
        return sender

"""Before the agent exits, wait until the batches in its spool are durable in the message log."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

from edge_agent.settings import (
    AgentSettings,
)
from edge_agent.uplink.sender import Sender
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of

ONCE_DRAIN_TIMEOUT_S = 30.0
"""The drain timeout of a single run if `drain_timeout_s` is not set."""
STAND_IN_DRAIN_TIMEOUT_S = 5.0
"""The same for a spool in memory, which is always drained because its rows may not outlast the stop."""

log = logging.getLogger("edgewater.agent")


class Drain:
    """The waits of one shutdown. `poll_while` runs the main loop while a condition holds, and may return earlier."""

    def __init__(
        self, settings: AgentSettings, sender: Sender, clock: Clock, poll_while: Callable[[Callable[[], bool]], None]
    ) -> None:
        self._settings = settings
        self._sender = sender
        self._clock = clock
        self._poll_while = poll_while

    def wait_until_idle(self) -> None:
        self._wait_while(lambda: not self._sender.idle, self._settings.drain_timeout_s or STAND_IN_DRAIN_TIMEOUT_S)

    def wait_after_single_run(self) -> None:
        """Wait for the clock, and then until the spool is empty and a bridge has answered."""
        settings = self._settings
        sender = self._sender

        # After the device is switched off, nothing can correct the rows that it measured with a wrong clock.
        self._wait_while(lambda: sender.is_waiting_for_clock and sender.is_clock_unset, settings.clock_wait_s)
        # The sender counts that wait from a bridge's first answer.
        self._wait_while(lambda: sender.is_waiting_for_clock and sender.status.session_answered, settings.clock_wait_s)

        timeout_s = settings.drain_timeout_s or ONCE_DRAIN_TIMEOUT_S
        self._wait_while(lambda: not (sender.idle and sender.status.session_answered), timeout_s)
        if not sender.status.session_answered:
            log.warning("no bridge has answered, so the server may have missed this run")

    def wait_for_backlog(self, is_finished: Callable[[], bool]) -> None:
        """Wait for the sender of a full disk's backlog."""
        self._wait_while(lambda: not is_finished(), self._settings.drain_timeout_s or ONCE_DRAIN_TIMEOUT_S)

    def report_outcome(self) -> bool:
        """Log whether the spool was drained, and return True if it was."""
        if self._sender.idle:
            log.info("drained: everything accepted is durable in the log")
            return True

        batches = count_of(self._sender.spool.batches, "batch", "batches")
        log.warning("not drained: %s left in the spool %s for the next start", batches, self._settings.dir)
        return False

    def report_rows_in_memory(self, folder: Path) -> None:
        batches = count_of(self._sender.spool.batches, "batch", "batches")
        log.error("not drained: %s left in memory, and lost unless %s remains until the next start", batches, folder)

    def _wait_while(self, condition: Callable[[], bool], timeout_s: float) -> None:
        end_s = self._clock.monotonic_s() + timeout_s
        self._poll_while(lambda: condition() and self._clock.monotonic_s() < end_s)

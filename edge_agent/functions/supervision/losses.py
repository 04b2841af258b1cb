"""Count and log the rows and messages that are lost when a function's process or the agent stops."""

from __future__ import annotations

import logging
from dataclasses import dataclass

from edgewater.text.plurals import count_of

log = logging.getLogger("edgewater.functions")


@dataclass(slots=True)
class LossCounters:
    """Totals since the agent started. A batch for an `on_stream` function counts as one message."""

    rows: int = 0
    messages: int = 0

    def add_rows(self, count: int, function: str, reason: str) -> None:
        """Record rows that a function returned and that will never reach the spool."""
        if count:
            self.rows += count
            log.warning(
                "lost %s of function %s that the spool had not accepted: %s", count_of(count, "row"), function, reason
            )

    def add_dropped_rows(self, count: int, function: str, *, is_first: bool) -> None:
        """Record rows that a function has dropped at a full spool. That goes on, so only the first are logged."""
        if is_first:
            self.add_rows(count, function, "it is full, and the function keeps running for an immediate reader")
        else:
            self.rows += count

    def add_messages(self, count: int, function: str, reason: str) -> None:
        """Record messages that the agent received and that a function will never process."""
        if count:
            self.messages += count
            log.warning("lost %s for function %s: %s", count_of(count, "message"), function, reason)

"""Delete acknowledged batches from the spool, then close and delete the sessions that are drained.

Only a bridge's acknowledgement counts, never a broker's PUBACK. A session's close record is sent once its final
acknowledged seq is on the device's disk, and the session is deleted after that.
"""

from __future__ import annotations

import logging

from edge_agent.spool.spool import Spool
from edgewater.errors import RejectError, RetryError
from edgewater.protocol import topics, wire
from edgewater.system.crash_points import crash_point

from .broker_failover import BrokerFailover
from .problems import ProblemTracker
from .send_window import SendWindow

_INTERVAL_S = 0.25
_COMMITS_PER_TRIM = 6
"""With `commit_interval_s`, trimming less often keeps acknowledged batches a little longer but halves the disk writes.
"""

log = logging.getLogger("edgewater.agent")


class SpoolTrimmer:
    """Trims one spool. Use it from the sender's thread."""

    def __init__(
        self, spool: Spool, uplink: SendWindow, problems: ProblemTracker, commit_interval_s: float, *, closes: bool
    ) -> None:
        self._spool = spool
        self._send_window = uplink
        self._problems = problems
        self._interval_s = max(_INTERVAL_S, _COMMITS_PER_TRIM * commit_interval_s)
        self._sends_close_records = closes
        self._next_trim_s = 0.0
        self._needs_shrinking = False
        """Whether the spool's file is larger than necessary, as it is after an outage."""
        self._topic = topics.batch_topic(spool.device)
        self.acknowledged: dict[int, int] = {}
        """For each epoch, the seq up to which the spool still has to be trimmed."""

    @property
    def due_at_s(self) -> float | None:
        """When to call `trim()`, or None if there is nothing to trim."""
        return self._next_trim_s if self.acknowledged or self._needs_shrinking else None

    def use_shortest_interval(self) -> None:
        """Trim now, and at the shortest interval from now on."""
        self._interval_s = _INTERVAL_S
        self._next_trim_s = 0.0

    def trim(self, now_s: float) -> None:
        """Delete one slice of each epoch, if a trim is due."""
        if self.due_at_s is None:
            return
        # Trim ahead of schedule only if a batch is waiting for space.
        if now_s < self._next_trim_s and "append" not in self._problems:
            return

        self._next_trim_s = now_s + self._interval_s
        try:
            for epoch, acknowledged in list(self.acknowledged.items()):
                has_more = self._spool.trim(epoch, acknowledged)
                if has_more:
                    self._next_trim_s = now_s
                else:
                    del self.acknowledged[epoch]
            self._needs_shrinking = self._spool.shrink()
            self._problems.clear("trim")
        except RetryError as error:
            self._problems.record("trim", str(error))

    def check_disk(self) -> None:
        """Let the spool restore its reserve, and report a full disk until it has."""
        self._spool.restore_reserve()
        if self._spool.confinement:
            self._problems.record("disk", self._spool.confinement)
        else:
            self._problems.clear("disk")

    def close_drained(self, failover: BrokerFailover) -> None:
        """Publish a close record for each drained, inactive session and delete it.

        Bridges treat the record as a hint.
        """
        if not failover.usable:
            return
        for epoch, last_seq in self._send_window.list_closable():
            if epoch in self.acknowledged:
                continue  # It has to be trimmed first.

            close = wire.encode_close(
                device=self._spool.device, epoch=epoch, seq_last=last_seq, from_file=self._spool.from_file
            )
            if self._sends_close_records and last_seq and not failover.publish(self._topic, close):
                return
            crash_point("agent.close")

            try:
                self._spool.delete_session(epoch)
                self._problems.clear("forget")
            except (RetryError, RejectError) as error:
                self._problems.record("forget", str(error))
                return
            self._send_window.remove_session(epoch)
            log.info("epoch %d is drained at seq %d", epoch, last_seq)

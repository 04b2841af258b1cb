"""Hold a function's batches in its process until the agent has acknowledged enough of the earlier ones.

A function is normally paused while it has batches here. One that feeds or is an immediate reader must keep running, so
it holds up to HELD_BYTES_MAX. Beyond that it waits while the spool makes progress, and drops its newest batches once
the spool has accepted nothing for SPOOL_FULL_AFTER_S.
"""

from __future__ import annotations

from collections import deque

from edge_agent.functions.ipc_messages import AgentChannel, FunctionBatch
from edgewater import limits
from edgewater.system.clock import Clock

UNACKED_BATCHES_MAX = 8
HELD_BYTES_MAX = 2 * limits.MIB
SPOOL_FULL_AFTER_S = 2.0
_BATCH_OVERHEAD_BYTES = 128


def _get_size(batch: FunctionBatch) -> int:
    return len(batch.body) + _BATCH_OVERHEAD_BYTES


class BatchOutbox:
    """Sends batches in order, with at most UNACKED_BATCHES_MAX of a stream unacknowledged. It never blocks."""

    def __init__(self, channel: AgentChannel, clock: Clock) -> None:
        self._channel = channel
        self._clock = clock
        self._held: deque[FunctionBatch] = deque()
        self._held_bytes = 0
        self._unacked_streams: deque[str] = deque()
        """The stream of each unacknowledged batch, oldest first."""
        self._progress_s = 0.0
        self.held_rows = 0
        self.lost_rows = 0

    def add(self, batch: FunctionBatch) -> None:
        """Queue a batch for `send_due()`."""
        self._held.append(batch)
        self._held_bytes += _get_size(batch)
        self.held_rows += batch.rows

    def send_due(self) -> None:
        """Send the batches for which the agent has room."""
        while self._held and self._unacked_streams.count(self._held[0].stream) < UNACKED_BATCHES_MAX:
            batch = self._release(self._held.popleft())
            self._channel.send(batch)
            self._unacked_streams.append(batch.stream)
            self._progress_s = self._clock.monotonic_s()

    def record_ack(self) -> None:
        """Note that the agent has answered the oldest batch."""
        self._unacked_streams.popleft()

    @property
    def is_full(self) -> bool:
        """Whether even a function that must keep running holds too much."""
        return self._held_bytes > HELD_BYTES_MAX

    def drop_excess_if_spool_is_full(self) -> None:
        """Drop and count the newest batches beyond HELD_BYTES_MAX, unless the spool is only slow."""
        while self.is_full and self._clock.monotonic_s() - self._progress_s >= SPOOL_FULL_AFTER_S:
            self.lost_rows += self._release(self._held.pop()).rows

    def _release(self, batch: FunctionBatch) -> FunctionBatch:
        self._held_bytes -= _get_size(batch)
        self.held_rows -= batch.rows
        return batch

"""Count the appends in flight to the message log, and pass their results from the producer's thread to the bridge's.

Guarantees: if a result is never collected, its batch is not acknowledged to the device, just as if the append had
failed. The device then sends the batch again.

Limits: the bridge stops reading messages once `bytes_max` or `records_max` is reached; see `has_capacity`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

import msgspec

from edgewater.protocol.wire import Kind
from edgewater.system import tracing
from edgewater.system.processes.wakeup_fd import Wakeup
from stream_jobs.kafka_client import AppendCallback

from .log_connections import ConnectionId
from .partition_state import AppendTicket

__all__ = ["AppendResult", "InFlightWindow"]


class AppendResult(msgspec.Struct, frozen=True):
    """The result of one append to `topic`.

    `ticket` holds the header of the device's message that was appended. It is None for dead letters and checkpoints.
    `connection` identifies the connection on which the result arrived.
    """

    topic: str
    partition: int
    ticket: AppendTicket | None
    offset: int
    append_time_ms: int
    error: Exception | None
    value_crc32: int
    connection: ConnectionId


class InFlightWindow(Wakeup):
    """The size of the appends in flight, and a queue of their results. Each result wakes up the bridge's loop."""

    def __init__(self, bytes_max: int, records_max: int) -> None:
        super().__init__()
        self._bytes_max = bytes_max
        self._records_max = records_max
        self._results: deque[tuple[AppendResult, int]] = deque()
        self.bytes = 0
        self.records = 0

    @property
    def has_capacity(self) -> bool:
        """Whether more may be appended."""
        return self.bytes < self._bytes_max and self.records < self._records_max

    @property
    def half_full(self) -> bool:
        """Return True if the appends in flight have reached half of the byte or record limit."""
        return 2 * self.bytes >= self._bytes_max or 2 * self.records >= self._records_max

    @property
    def overfull(self) -> bool:
        """Whether a limit is exceeded by more than a quarter, in which case incoming messages are dropped.

        Messages can arrive without capacity, because a broker connection that is still being set up is read regardless.
        """
        return 4 * self.bytes > 5 * self._bytes_max or 4 * self.records > 5 * self._records_max

    def start_append(
        self,
        topic: str,
        partition: int,
        ticket: AppendTicket | None,
        size: int,
        value_crc32: int = 0,
        connection: Callable[[], ConnectionId] = lambda: (0, 0),
    ) -> AppendCallback:
        """Count an append of `size` bytes, and return the callback for the producer to call with its result.

        The callback calls `connection()` to record which connection is in use at that time.
        """
        self.bytes += size
        self.records += 1
        return partial(self._add_result, topic, partition, ticket, size, value_crc32, connection, tracing.begin())

    def _add_result(
        self,
        topic: str,
        partition: int,
        ticket: AppendTicket | None,
        size: int,
        value_crc32: int,
        connection: Callable[[], ConnectionId],
        started_ns: int,
        offset: int,
        append_time_ms: int,
        error: Exception | None,
    ) -> None:
        result = AppendResult(topic, partition, ticket, offset, append_time_ms, error, value_crc32, connection())
        self._results.append((result, size))
        self.wake()
        if started_ns and error is None and ticket is not None and ticket.header.kind is Kind.BATCH:
            batch_id = ticket.header.device, ticket.header.epoch, ticket.header.seq_last
            tracing.record("bridge", "append", started_ns, batch_id, partition=partition)

    def take_results(self) -> list[AppendResult]:
        """Remove and return the results in order of arrival. Their appends no longer count as in flight."""
        self.clear()  # This resets the wakeup signal, not the queue.
        results: list[AppendResult] = []
        while self._results:
            result, size = self._results.popleft()
            self.bytes -= size
            self.records -= 1
            results.append(result)
        return results

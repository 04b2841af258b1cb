"""What is under way to the log, counted; and the answers, handed from the producer's thread to the bridge's.

**Delivery**: an answer that is never fetched is as if the append had failed. **Bounds**: at most `bytes_max` and
`records_max` are under way by the bridge's own doing; `room` says when to stop taking more.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import msgspec

from edgewater.protocol.wire import Kind
from edgewater.system import tracing
from edgewater.system.wakeup_fd import Wakeup
from stream_jobs.kafka_client import Done

from .log_connections import Connection
from .partition_state import Ticket

__all__ = ["Answered", "Window"]


class Answered(msgspec.Struct, frozen=True):
    """What became of one append to `topic`. Dead letters and checkpoints have no ticket. `connection` is the one that
    brought the answer."""

    topic: str
    partition: int
    ticket: Ticket | None
    offset: int
    append_time_ms: int
    error: Exception | None
    value_crc32: int
    connection: Connection


class Window(Wakeup):
    """Counts, and a queue whose answers wake the bridge."""

    def __init__(self, bytes_max: int, records_max: int) -> None:
        super().__init__()
        self._bytes_max = bytes_max
        self._records_max = records_max
        self._answered: deque[tuple[Answered, int]] = deque()
        self.bytes = 0
        self.records = 0

    @property
    def room(self) -> bool:
        """Whether more may be appended."""
        return self.bytes < self._bytes_max and self.records < self._records_max

    @property
    def overfull(self) -> bool:
        """Whether it is a quarter over: what comes now is refused."""
        return 4 * self.bytes > 5 * self._bytes_max or 4 * self.records > 5 * self._records_max

    def started(
        self,
        topic: str,
        partition: int,
        ticket: Ticket | None,
        size: int,
        value_crc32: int = 0,
        connection: Callable[[], Connection] = lambda: (0, 0),
    ) -> Done:
        """Count an append of `size` bytes with this checksum and return what its producer calls when it is over;
        `connection` is then asked for the one in use."""
        self.bytes += size
        self.records += 1
        began_ns = tracing.begin()

        def done(offset: int, append_time_ms: int, error: Exception | None) -> None:
            answered = Answered(topic, partition, ticket, offset, append_time_ms, error, value_crc32, connection())
            self._answered.append((answered, size))
            self.wake()
            if began_ns and error is None and ticket is not None and ticket.header.kind is Kind.BATCH:
                place = ticket.header.device, ticket.header.epoch, ticket.header.seq_last
                tracing.record("bridge", "append", began_ns, place, partition=partition)

        return done

    def cancelled(self, size: int) -> None:
        """An append that was counted did not even start."""
        self.bytes -= size
        self.records -= 1

    def take(self) -> list[Answered]:
        """The answers so far, in the order in which they came; they count no longer."""
        self.clear()
        found: list[Answered] = []
        while self._answered:
            answered, size = self._answered.popleft()
            self.bytes -= size
            self.records -= 1
            found.append(answered)
        return found

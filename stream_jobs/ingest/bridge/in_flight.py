"""Count the appends in flight to the message log, and pass their results from the producer's thread to the bridge's.

Records are appended in runs. A run has the devices' messages of one read for one partition, or a single other record.

Guarantees: if a result is never collected, its batch is not acknowledged to the device, just as if the append had
failed. The device then sends the batch again.

Limits: the bridge stops reading messages once `bytes_max` or `records_max` is reached; see `has_capacity`.
"""

import zlib
from collections import deque
from collections.abc import Callable

import msgspec

from edgewater.protocol.wire import Kind
from edgewater.system import tracing
from edgewater.system.processes.wakeup_fd import Wakeup
from stream_jobs.kafka.client import KeyedValue, RunCallback

from .log_connections import ConnectionId
from .partition_state import AppendTicket


class AppendRun(msgspec.Struct):
    """Records that are appended to a partition together.

    `tickets` has one ticket for each record. It is empty for a dead letter or a checkpoint.
    """

    topic: str
    partition: int
    records: list[KeyedValue] = []
    tickets: list[AppendTicket] = []


class AppendResult(msgspec.Struct, frozen=True):
    """The common result of adjacent records of a run. They have consecutive offsets from `offset`, unless that is -1.

    `connection` identifies the connection on which the result arrived.
    """

    topic: str
    partition: int
    tickets: list[AppendTicket]
    offset: int
    append_time_ms: int
    error: Exception | None
    value_crc32s: list[int]
    connection: ConnectionId

    @property
    def record_count(self) -> int:
        return len(self.value_crc32s)

    @property
    def last_offset(self) -> int:
        """The offset of the last record, or -1 if it is unknown."""
        return self.offset + self.record_count - 1 if self.offset >= 0 else -1

    def split(self) -> list[AppendResult]:
        """Return a result for each record."""
        results = []
        for index, crc in enumerate(self.value_crc32s):
            offset = self.offset + index if self.offset >= 0 else -1
            tickets = self.tickets[index : index + 1]
            results.append(msgspec.structs.replace(self, tickets=tickets, offset=offset, value_crc32s=[crc]))
        return results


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

    def add_record(self, run: AppendRun, key: bytes | None, value: bytes, ticket: AppendTicket | None) -> None:
        """Add a record to a run that has not started yet. It counts as in flight from now on."""
        run.records.append((key, value))
        if ticket is not None:
            run.tickets.append(ticket)
        self.bytes += len(value)
        self.records += 1

    def start_run(self, run: AppendRun, connection: Callable[[], ConnectionId]) -> RunCallback:
        """Return the callback for the producer to call with the run's results.

        The callback calls `connection()` to record which connection is in use at that time.
        """
        # The callback must not refer to the run, because the producer has its own copy of the values.
        topic, partition, tickets = run.topic, run.partition, run.tickets
        sizes = [len(value) for _, value in run.records]
        crcs = [zlib.crc32(value) for _, value in run.records]
        started_ns = tracing.begin()

        def add_result(start: int, end: int, offset: int, append_time_ms: int, error: Exception | None) -> None:
            result = AppendResult(
                topic, partition, tickets[start:end], offset, append_time_ms, error, crcs[start:end], connection()
            )
            self._results.append((result, sum(sizes[start:end])))
            self.wake()
            if started_ns and error is None:
                _trace_batches(result, started_ns)

        return add_result

    def take_results(self) -> list[AppendResult]:
        """Remove and return the results in order of arrival. Their appends no longer count as in flight."""
        self.clear()  # This resets the wakeup signal, not the queue.
        results: list[AppendResult] = []
        while self._results:
            result, size = self._results.popleft()
            self.bytes -= size
            self.records -= result.record_count
            results.append(result)
        return results


def _trace_batches(result: AppendResult, started_ns: int) -> None:
    for ticket in result.tickets:
        header = ticket.header
        if header.kind is Kind.BATCH:
            batch_id = header.device, header.epoch, header.seq_last
            tracing.record("bridge", "append", started_ns, batch_id, partition=result.partition)

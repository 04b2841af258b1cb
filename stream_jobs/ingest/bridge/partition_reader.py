"""Keep the deduplication state of one partition up to date, from append results and by reading the log back.

Guarantees: a device only gets acknowledgements for what is in the deduplication state. That state contains records that
the log has acknowledged, in offset order; any records between the bridge's own appends are read back first.

LogChangedError is raised if records that must be read back are deleted, or if the log no longer has the last record of
the state (it was truncated, even if it has grown again since). The partition must then be restored again.
"""

from collections import deque
from collections.abc import Callable

from edgewater.errors import RetryError
from edgewater.protocol.dedup import Outcome
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Kind
from edgewater.system.crash_points import crash_point
from stream_jobs.checkpoints.records import END
from stream_jobs.checkpoints.restore import RestoredPartition, try_decode_header
from stream_jobs.checkpoints.truncation_check import read_verified
from stream_jobs.kafka.client import add_time_to_crc32

from .counters import BridgeCounters
from .in_flight import AppendResult
from .log_connections import ConnectionId, LogConnections
from .partition_state import AppendTicket, BridgePartitionState
from .shard_moves import ShardMoveTracker

_BATCH = Kind.BATCH  # Looking up the member of an enum is too slow to do for every message.
_MARKERS = (Kind.OUT, Kind.IN)


class PartitionReader:
    """Tracks one partition of the message log.

    `state` is None until a checkpoint is loaded. Methods that read the log raise the log client's errors.
    """

    def __init__(self, number: int, log: LogConnections, moves: ShardMoveTracker, counters: BridgeCounters) -> None:
        self.number = number
        self.topic_id = ""
        self.state: BridgePartitionState | None = None
        self.last_crc: int | None = None
        """The `record_crc32` of the last record in the deduplication state, or None if it is unknown."""
        self.needs_truncation_check = False
        """Whether the log may have been truncated since it was last checked."""
        self.pending_results: deque[AppendResult] = deque()
        self._log = log
        self._moves = moves
        self._counters = counters
        self._last_offset = -1
        """The offset of the record that `last_crc` belongs to."""
        self._last_connection: ConnectionId | None = None
        """The connection on which that record's append result arrived, or None if the record was only read back."""
        self._restore_end = 0

    @property
    def records_to_restore(self) -> int:
        """The number of records that the log had when the checkpoint was loaded, and that are still unread."""
        return 0 if self.state is None else max(0, self._restore_end - self.state.dedup.next_offset)

    def resume_from(self, restored: RestoredPartition) -> None:
        self._restore_end = restored.end
        self.topic_id = restored.topic_id
        self.last_crc = restored.last_crc
        self.state = BridgePartitionState(restored.dedup)
        self._last_offset = restored.dedup.next_offset - 1
        self._last_connection = None
        self._moves.invalidate()

    def discard_state(self) -> None:
        """Discard the deduplication state and the pending results.

        The results describe the log as it was. The next restore shows whether their records are still there.
        """
        for result in self.pending_results:
            for ticket in result.tickets:
                if ticket.header.kind in _MARKERS:
                    self._moves.finish_marker(ticket.header.shard)
        self.pending_results.clear()
        self.state = None
        self._moves.invalidate()

    def is_behind(self, records_max: int) -> bool:
        """Return True if the state lacks more than `records_max` records, or some that are deleted already."""
        assert self.state is not None
        if self._log.client is None:
            raise RetryError("the log is not connected")
        start, end = self._log.client.offsets(LOG_BATCHES, self.number)
        return self.state.dedup.next_offset < max(start, end - records_max)

    def check_for_truncation(self) -> None:
        """Verify that the log still has the records of the deduplication state and of the pending results."""
        if self.state is not None:
            self.read_back(max(self.state.dedup.next_offset, self._highest_result_offset() + 1))

    def read_back(self, until: int, on_record: Callable[[], None] | None = None) -> None:
        """Read the log from the end of the deduplication state up to offset `until`, which may be END."""
        state = self.state
        assert state is not None
        if self._log.client is None:
            raise RetryError("the log is not connected")

        crash_point("bridge.read_back.before")
        for record in read_verified(self._log.client, self.number, state.dedup.next_offset, self.last_crc, until):
            header, body = try_decode_header(record.value)
            # Deduplication reads only the bodies of markers, which have no device. Other bodies are not copied.
            marker_body = bytes(body) if header and not header.device else b""
            verdict = state.apply_read(record.offset, record.append_time_ms, header, marker_body)

            self.last_crc = record.crc32
            self._last_offset = record.offset
            self._last_connection = None
            self._counters.read_back += 1
            if verdict.outcome is Outcome.MOVED:
                self._moves.invalidate()
            if on_record is not None:
                on_record()

    # Append results

    def apply_results(self) -> None:
        """Apply the pending append results in order, reading back any records that lie between them."""
        state = self.state
        just_read = False
        while self.pending_results and state is not None:
            # The result stays queued until it is applied, because reading back can fail.
            result = self.pending_results[0]
            if self._continues_state(state, result):
                self._complete_messages(state, result)
            elif result.record_count > 1:
                self.pending_results.popleft()
                self.pending_results.extendleft(reversed(result.split()))
                continue
            else:
                just_read = self._examine_result(state, result, just_read)

            self._remember_last_record(state, result)
            self.pending_results.popleft()

    def _continues_state(self, state: BridgePartitionState, result: AppendResult) -> bool:
        """Return True for the usual result, which needs no read-back.

        It is for devices' messages that directly follow the deduplication state. It has an append time, and arrived on
        the connection of the previous result.
        """
        return (
            bool(result.tickets)
            and result.tickets[0].header.kind not in _MARKERS
            and result.error is None
            and result.offset == state.dedup.next_offset
            and result.append_time_ms >= 0
            and result.connection == self._last_connection == self._log.current_connection
        )

    def _examine_result(self, state: BridgePartitionState, result: AppendResult, just_read: bool) -> bool:
        """Apply the result of a single record, after any read-back that it needs. Return the new `just_read`."""
        if self._needs_read_back(state, result, just_read):
            next_offset = state.dedup.next_offset
            self.read_back(next_offset if result.offset < next_offset else next_offset + 1)
            just_read = True

        if not result.tickets:
            self._apply_dead_letter_result(state, result)
        elif result.tickets[0].header.kind in _MARKERS:
            self._apply_marker_result(state, result, result.tickets[0])
        elif result.error is not None:
            self._counters.failed_appends += 1
            state.fail_append(result.tickets[0])
        else:
            read_to = state.read_back_target(result.offset, result.append_time_ms)
            if read_to is not None:
                if read_to != END:
                    # One read covers the other pending results too.
                    read_to = max(read_to, self._highest_result_offset() + 1)
                self.read_back(read_to)
                just_read = True
            self._complete_messages(state, result)
        return just_read

    def _complete_messages(self, state: BridgePartitionState, result: AppendResult) -> None:
        counters = self._counters
        for offset, ticket in enumerate(result.tickets, result.offset):
            crash_point("bridge.append.after")
            state.complete_append(ticket, offset, result.append_time_ms)
            if ticket.header.kind is _BATCH:
                counters.durable_batches += 1
                counters.durable_rows += ticket.header.rows

    def _highest_result_offset(self) -> int:
        return max((result.last_offset for result in self.pending_results), default=-1)

    def _needs_read_back(self, state: BridgePartitionState, result: AppendResult, just_read: bool) -> bool:
        """Return True if the log must be read back before this append result can be trusted.

        A log is only truncated across a restart, and a restart breaks the connection. So a result for the next expected
        offset is trusted if it has an append time, and it and the previous result both arrived on the current
        connection.

        A result for an earlier offset is either in the state already or means that the log was truncated: read back,
        unless that has just been done. A result for a later offset is checked when the gap before it is read.
        """
        if result.offset < state.dedup.next_offset:
            return result.offset >= 0 and not just_read
        if result.offset > state.dedup.next_offset:
            return False

        is_same_connection = result.connection == self._last_connection == self._log.current_connection
        return not is_same_connection or result.append_time_ms < 0

    def _apply_marker_result(self, state: BridgePartitionState, result: AppendResult, ticket: AppendTicket) -> None:
        """Read the log up to the marker, because its effect depends on all records before it.

        Markers are written by the dozen, so one read covers all pending results.
        """
        header = ticket.header
        if result.error is None:
            crash_point(f"bridge.move.{header.kind.name.lower()}.after")
            if not 0 <= result.offset < state.dedup.next_offset:
                self.read_back(END if result.offset < 0 else self._highest_result_offset() + 1)
        self._moves.finish_marker(header.shard)

    def _apply_dead_letter_result(self, state: BridgePartitionState, result: AppendResult) -> None:
        if result.error is None:
            self._counters.dead_letters += 1
            state.complete_dead_letter(result.offset, result.append_time_ms)

    def _remember_last_record(self, state: BridgePartitionState, result: AppendResult) -> None:
        """Store the checksum and connection of `result` if it ends with the last record in the deduplication state."""
        offset = result.last_offset
        if offset < 0 or offset != state.dedup.next_offset - 1:
            return

        crc = add_time_to_crc32(result.append_time_ms, result.value_crc32s[-1])
        if self._last_offset != offset:
            self.last_crc = crc
            self._last_offset = offset
        # If the record was read back first, the result vouches for it only if both are the same record.
        if self.last_crc == crc:
            self._last_connection = result.connection

"""One partition of the log as a bridge follows it: its dedup state, and the answers for what the bridge appended there.

**Delivery**: a device is only ever told what the dedup state holds: records that the log acknowledged, in the order of
their offsets, with every hole read back first. Where a hole cannot be read because its records are deleted, or the log
no longer has the last record in the dedup state (it was truncated, whatever its length), LogChangedError: the partition
has to be taken up again.
"""

from __future__ import annotations

from collections import deque

from edgewater.errors import RetryError
from edgewater.protocol.dedup import Outcome
from edgewater.protocol.wire import Kind
from edgewater.system.crash_points import crash_point
from stream_jobs.checkpoints.records import END
from stream_jobs.checkpoints.restore import Restored, header_of
from stream_jobs.checkpoints.truncation_check import read_on
from stream_jobs.kafka_client import stamped_crc32

from .counters import Tally
from .in_flight import Answered
from .log_connections import Connection, LogConnections
from .partition_state import PartitionBridge, Ticket
from .shard_moves import Moves

__all__ = ["FollowedPartition"]


class FollowedPartition:
    """`bridge` is None until the partition is taken up. All that read raise what the log client raises."""

    def __init__(self, number: int, log: LogConnections, moves: Moves, tally: Tally) -> None:
        self.number = number
        self.topic_id = ""
        self.bridge: PartitionBridge | None = None
        self.last_crc: int | None = None
        """`record_crc32` of the record before the dedup state's next offset; None: not known."""
        self.unchecked = False
        """Whether the log may have been truncated since somebody looked."""
        self.answered: deque[Answered] = deque()
        self._log = log
        self._moves = moves
        self._tally = tally
        self._last_offset = -1
        """Which record `last_crc` is of."""
        self._last_connection: Connection | None = None
        """The connection that brought the answer for that record; None: it was only read."""

    def take_up(self, found: Restored) -> None:
        """Go on from what was restored."""
        self.topic_id, self.last_crc = found.topic_id, found.last_crc
        self.bridge = PartitionBridge(found.dedup)
        self._last_offset, self._last_connection = found.dedup.next_offset - 1, None
        self._moves.changed()

    def drop(self) -> None:
        """Forget the dedup state. The answers are of the log as it was: what they confirmed, the next dedup state has
        or lacks."""
        for answered in self.answered:
            if answered.ticket is not None and answered.ticket.header.kind in (Kind.OUT, Kind.IN):
                self._moves.settled(answered.ticket.header.shard)
        self.answered.clear()
        self.bridge = None
        self._moves.changed()

    def check(self) -> None:
        """Look whether the log still has what is in the dedup state and what was answered."""
        if self.bridge is not None:
            self.read_back(max(self.bridge.dedup.next_offset, self._latest() + 1))

    def read_back(self, until: int) -> None:
        """Read the log from the dedup state's end up to `until` (END: all of it)."""
        bridge = self.bridge
        assert bridge is not None
        if self._log.client is None:
            raise RetryError("the log is not connected")
        crash_point("bridge.read_back.before")
        for record in read_on(self._log.client, self.number, bridge.dedup.next_offset, self.last_crc, until):
            header, body = header_of(record.value)
            verdict = bridge.apply_read(
                record.offset, record.append_time_ms, header, bytes(body) if header and not header.device else b""
            )
            self.last_crc, self._last_offset, self._last_connection = record.crc32, record.offset, None
            self._tally.read_back += 1
            if verdict.outcome is Outcome.MOVED:
                self._moves.changed()

    # Answers

    def settle(self) -> None:
        """Settle the answers that wait, in order, reading back what lies between."""
        bridge, current = self.bridge, False
        while self.answered and bridge is not None:
            answered = self.answered[0]
            if self._must_read(bridge, answered, current):
                following = bridge.dedup.next_offset
                self.read_back(following if answered.offset < following else following + 1)
                current = True
            if answered.ticket is None:
                self._settle_dead_letter(bridge, answered)
            elif answered.ticket.header.kind in (Kind.OUT, Kind.IN):
                self._settle_marker(bridge, answered, answered.ticket)
            elif answered.error is not None:
                self._tally.failed_appends += 1
                bridge.fail(answered.ticket)
            else:
                read_to = bridge.read_to(answered.offset, answered.append_time_ms)
                if read_to is not None:
                    self.read_back(read_to if read_to == END else max(read_to, self._latest() + 1))
                    current = True
                crash_point("bridge.append.after")
                bridge.settle(answered.ticket, answered.offset, answered.append_time_ms)
                if answered.ticket.header.kind is Kind.BATCH:
                    self._tally.durable_batches += 1
                    self._tally.durable_rows += answered.ticket.header.rows
            self._note(bridge, answered)
            self.answered.popleft()

    def _latest(self) -> int:
        return max((each.offset for each in self.answered), default=-1)

    def _must_read(self, bridge: PartitionBridge, answered: Answered, current: bool) -> bool:
        """Whether an answer alone does not say what is in the log at the dedup state's end. It does where it came over
        the connection in use and the answer for the last record in the state too, since a log that is truncated is
        started again. What an answer has put below the state's end is in the state already - or the log has it where
        another was; `current`: read just now. What is above it is read later, with what is between."""
        if answered.offset < bridge.dedup.next_offset:
            return answered.offset >= 0 and not current
        if answered.offset > bridge.dedup.next_offset:
            return False
        return not answered.connection == self._last_connection == self._log.in_use or answered.append_time_ms < 0

    def _settle_marker(self, bridge: PartitionBridge, answered: Answered, ticket: Ticket) -> None:
        """What a marker did is only known by reading it, with all that came before. Markers come by the dozen:
        all that are answered are read at once."""
        header = ticket.header
        if answered.error is None:
            crash_point(f"bridge.move.{header.kind.name.lower()}.after")
            if not 0 <= answered.offset < bridge.dedup.next_offset:
                self.read_back(END if answered.offset < 0 else self._latest() + 1)
        self._moves.settled(header.shard)

    def _settle_dead_letter(self, bridge: PartitionBridge, answered: Answered) -> None:
        if answered.error is None:
            self._tally.dead_letters += 1
            bridge.settle_malformed(answered.offset, answered.append_time_ms)

    def _note(self, bridge: PartitionBridge, answered: Answered) -> None:
        """Keep what an answer says of the last record in the dedup state, if it is of that one."""
        if answered.offset < 0 or answered.offset != bridge.dedup.next_offset - 1:
            return
        crc = stamped_crc32(answered.append_time_ms, answered.value_crc32)
        if self._last_offset != answered.offset:
            self.last_crc, self._last_offset = crc, answered.offset
        if self.last_crc == crc:
            self._last_connection = answered.connection

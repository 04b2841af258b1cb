"""Decide which messages a bridge appends to a partition, and which seqs it acknowledges to devices.

The decision uses the deduplication state, which says what is durable in the log, and the highest seq in flight for each
(device, epoch). A message is appended if it continues from that seq. Only the deduplication state determines whether a
record finally counts.

A producer session expires 30 days after it was closed. Its batches are still appended, in order, starting at the first
seq in the device's hello, and every reader turns them into dead letters. Acknowledging them only means that they are in
the log, and the bridge forgets that acknowledged seq when it restarts.

Guarantees: nothing here needs to survive a crash, because the deduplication state is rebuilt from the log.

Limits: there is one entry for each session with appends in flight, and at most EXPIRED_MAX expired and CLOSED_MAX
closed sessions. When the oldest is evicted, one of its records may be appended twice.
"""

from collections import OrderedDict
from dataclasses import dataclass
from enum import Enum

import msgspec

from edgewater.protocol.acknowledgements import SpooledEpoch
from edgewater.protocol.dedup import Outcome, PartitionDedup, Verdict
from edgewater.protocol.wire import GapReason, Header, Kind, encode_skip, parse_message_header
from stream_jobs.checkpoints.records import END

EXPIRED_MAX = 4096
CLOSED_MAX = 4096
# Looking up the member of an enum is too slow for code that runs for every message.
_ACCEPTED = Outcome.ACCEPTED
_CLOSE = Kind.CLOSE
_IN = Kind.IN

SessionKey = tuple[str, int]


class RejectReason(Enum):
    """The reason why a message is not appended. Except for FENCED, the device is sent its acknowledged seq."""

    DUPLICATE = "duplicate"
    """The message is already durable or in flight."""
    GAP = "gap"
    """An earlier message is missing, so the device has to resend from there."""
    FENCED = "void"
    """This partition does not own the shard."""


class AppendTicket(msgspec.Struct, frozen=True, gc=False):
    """An append in flight. `turn` shows whether the session's in-flight position has been reset since it started."""

    header: Header
    turn: int

    @property
    def key(self) -> SessionKey:
        return self.header.device, self.header.epoch


@dataclass(frozen=True, slots=True)
class LostRange:
    """A gap record to append on a device's behalf, for seqs that neither the device nor the log has."""

    ticket: AppendTicket
    message: bytes


class HelloAction(Enum):
    """The next step for a producer session that is listed in a hello."""

    ANSWER = "answer"
    READ = "read"
    """Read the log to its end, then call again with `at_end=True`."""
    WAIT = "wait"
    """Call again when this session's appends in flight have completed."""


class _SessionInFlight(msgspec.Struct, gc=False):
    """The highest seq in flight (`position`), how often it was reset (`turn`), and the number of appends in flight."""

    position: int
    turn: int = 0
    appends: int = 0


class BridgePartitionState:
    """The deduplication state and the appends in flight of one partition.

    `progressed` collects each (device, epoch) whose acknowledged seq has advanced. The caller clears it.
    """

    def __init__(self, dedup: PartitionDedup) -> None:
        """`dedup` must include every record below its `next_offset`."""
        self.dedup = dedup
        self.progressed: set[SessionKey] = set()
        self._ahead: dict[SessionKey, _SessionInFlight] = {}
        self._expired: OrderedDict[SessionKey, int] = OrderedDict()
        self._closed: OrderedDict[SessionKey, None] = OrderedDict()
        self._closing: set[SessionKey] = set()
        self._read_until = dedup.next_offset

    @property
    def sessions_in_flight(self) -> int:
        return len(self._ahead)

    def acknowledged_seq(self, device: str, epoch: int) -> int:
        """Return the seq up to which the device may delete batches from its spool."""
        # Only expired sessions are put into `_expired`, so the check that is wider for files is right for all of them.
        if self._expired and self.dedup.is_expired(device, epoch, from_file=True):
            return self._expired.get((device, epoch), 0)
        return self.dedup.acknowledged(device, epoch)

    # Messages from devices

    def receive(self, header: Header) -> AppendTicket | RejectReason:
        """Decide whether to append a message.

        If a ticket is returned, the caller must append the message now, in call order, and later pass the ticket to
        `complete_append()` or `fail_append()`.
        """
        if not self.dedup.owns(header.device):
            return RejectReason.FENCED

        # `position` is the highest seq of the session that is durable or in flight.
        key = (header.device, header.epoch)
        in_flight = self._ahead.get(key)
        position = self.acknowledged_seq(header.device, header.epoch) if in_flight is None else in_flight.position
        if in_flight is not None and header.seq_first > position + 1:
            # Another bridge may have appended for this device in the meantime.
            position = max(position, self.acknowledged_seq(*key))

        if header.kind is _CLOSE:
            if header.seq_last > position:
                return RejectReason.GAP
            if key in self._closed or key in self._closing:
                return RejectReason.DUPLICATE
            self._closing.add(key)
        elif header.seq_last <= position:
            return RejectReason.DUPLICATE
        elif header.seq_first > position + 1:
            return RejectReason.GAP
        else:
            position = header.seq_last

        return self._issue_ticket(header, key, position)

    def _issue_ticket(self, header: Header, key: SessionKey, position: int) -> AppendTicket:
        in_flight = self._ahead.get(key)
        if in_flight is None:
            in_flight = self._ahead[key] = _SessionInFlight(position)
        in_flight.position = position
        in_flight.appends += 1
        return AppendTicket(header, in_flight.turn)

    def handle_hello(self, device: str, session: SpooledEpoch, *, at_end: bool) -> HelloAction | LostRange:
        """Decide what to do about one producer session in a hello.

        `at_end` says that the log has been read to its end since the hello arrived.
        """
        key = (device, session.epoch)
        if not self.dedup.owns(device):
            return HelloAction.ANSWER
        if self.dedup.is_expired(*key, from_file=session.from_file):
            if key not in self._ahead:
                _put_bounded(self._expired, key, session.first_seq - 1, EXPIRED_MAX)
            return HelloAction.ANSWER

        spool_continues_log = session.first_seq <= self.acknowledged_seq(*key) + 1
        if spool_continues_log:
            return HelloAction.ANSWER

        # The device has deleted seqs that this state lacks. They are not lost if another bridge has appended them, or
        # if they are still in flight.
        if not at_end:
            return HelloAction.READ
        if key in self._ahead:
            return HelloAction.WAIT
        if not session.maker:
            return HelloAction.ANSWER

        message = encode_skip(
            device=device,
            epoch=session.epoch,
            seq_first=self.acknowledged_seq(*key) + 1,
            seq_last=session.first_seq - 1,
            reason=GapReason.LOST,
            from_file=session.from_file,
        )
        ticket = self._issue_ticket(parse_message_header(message), key, session.first_seq - 1)
        return LostRange(ticket, message)

    # Results and records from the log

    def read_back_target(self, offset: int, append_time_ms: int) -> int | None:
        """Return the offset up to which the log must be read before the append at `offset` can be completed.

        The result is END if the whole log must be read, and None if no read is needed. Either argument is -1 if the
        append result did not include it.
        """
        if offset < 0:
            return END
        following = self.dedup.next_offset
        if offset == following:
            # Deduplication needs the append time. If the result has none, only the record itself has it.
            return offset + 1 if append_time_ms < 0 else None
        if offset > following:
            return offset + 1
        # An earlier offset is expected only if a read-back has already passed it.
        return None if offset < self._read_until else END

    def apply_read(self, offset: int, append_time_ms: int, header: Header | None, body: bytes = b"") -> Verdict:
        """Deduplicate a record that was read from the log. Records must be consecutive from `dedup.next_offset`."""
        verdict = self._apply_record(offset, append_time_ms, header, body)
        self._read_until = self.dedup.next_offset
        return verdict

    def complete_append(self, ticket: AppendTicket, offset: int, append_time_ms: int) -> None:
        """Record that the append is durable at `offset`. The log must have been read up to `read_back_target()`."""
        header = ticket.header
        accepted = False
        if offset == self.dedup.next_offset:
            accepted = self._apply_record(offset, append_time_ms, header).outcome is _ACCEPTED

        counted = accepted or header.kind is _CLOSE or self.acknowledged_seq(*ticket.key) >= header.seq_last
        self._release_ticket(ticket, counted)

    def complete_dead_letter(self, offset: int, append_time_ms: int) -> None:
        """Record that one of this bridge's records without a header is durable at `offset`.

        No device waits for it. It is applied now if it is the next record, and otherwise with the next read-back.
        """
        if offset == self.dedup.next_offset:
            self._apply_record(offset, append_time_ms, None)

    def fail_append(self, ticket: AppendTicket) -> None:
        """Record that an append failed or has an unknown outcome.

        Messages sent after it do not count until the device resends it.
        """
        self._release_ticket(ticket, counted=False)

    def _apply_record(self, offset: int, append_time_ms: int, header: Header | None, body: bytes = b"") -> Verdict:
        verdict = self.dedup.apply(offset, append_time_ms, header, body)
        if header is None:
            return verdict

        key = (header.device, header.epoch)
        if header.kind is _IN and verdict.outcome is Outcome.MOVED:
            # Devices that were rejected during the move resume when they get an acknowledgement.
            self.progressed.update(self.dedup.epochs_of(header.shard))
        elif verdict.outcome is _ACCEPTED:
            self.progressed.add(key)
            # A copy of the device's spool closed the session. The close message of the original is still to come.
            self._closed.pop(key, None)
        elif verdict.outcome is Outcome.CLOSED:
            _put_bounded(self._closed, key, None, CLOSED_MAX)
        elif verdict.outcome is Outcome.EXPIRED and header.kind is not Kind.CLOSE:
            position = self._expired.get(key, header.seq_first - 1)
            if header.seq_first <= position + 1:
                _put_bounded(self._expired, key, max(position, header.seq_last), EXPIRED_MAX)
                self.progressed.add(key)
        return verdict

    def _release_ticket(self, ticket: AppendTicket, counted: bool) -> None:
        header = ticket.header
        key = (header.device, header.epoch)
        if header.kind is _CLOSE:
            self._closing.discard(key)
        in_flight = self._ahead.get(key)
        if in_flight is None:
            return  # The ticket was issued before the state was restored.

        in_flight.appends -= 1
        if in_flight.appends <= 0:
            del self._ahead[key]
        elif not counted and ticket.turn == in_flight.turn:
            # The appends behind this one now follow a gap, so expect the device to resend. The new turn keeps their
            # results from resetting the position again.
            in_flight.position = self.acknowledged_seq(*key)
            in_flight.turn += 1


def _put_bounded[K, V](store: OrderedDict[K, V], key: K, value: V, size_max: int) -> None:
    """Store an entry, and evict the oldest one if there are more than `size_max`."""
    store[key] = value
    store.move_to_end(key)
    if len(store) > size_max:
        store.popitem(last=False)

"""Which messages a bridge appends to a partition, and what it tells the devices.

It knows two things: the dedup state, which says what is durable in the log, and for each (device, epoch) up to which
seq appends are under way. A message is appended if it continues that seq; what counts in the end only the dedup state
says.

Batches of a forgotten epoch (30 days after its close) are appended too, in order from the first seq that the device
said it holds. Every reader calls them expired and makes dead letters of them; the acknowledged seq that the device is
told says only that they are in the log, and is forgotten when the bridge restarts.

**Delivery**: nothing here has to survive: the dedup state is read from the log again. **Bounds**: one entry for each
epoch with appends under way, EXPIRED_MAX forgotten epochs and CLOSED_MAX closed ones; the oldest is dropped, and a
record may then be appended twice.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from enum import Enum
from typing import TypeVar

import msgspec

from edgewater.protocol.acknowledgements import HeldEpoch
from edgewater.protocol.dedup import Outcome, PartitionDedup, Verdict
from edgewater.protocol.wire import Header, Kind, Reason, encode_skip, message_header
from stream_jobs.checkpoints.records import END

__all__ = ["Held", "Lost", "PartitionBridge", "Refused", "Ticket"]

EXPIRED_MAX = 4096
CLOSED_MAX = 4096

Key = tuple[str, int]
K = TypeVar("K")
V = TypeVar("V")


class Refused(Enum):
    """Why a message is not appended. All but FENCED are answered with the acknowledged seq."""

    DUPLICATE = "duplicate"
    """It is durable, or under way to be."""
    GAP = "gap"
    """Something before it is missing; the device goes back."""
    FENCED = "void"
    """This partition does not own the shard."""


class Ticket(msgspec.Struct, frozen=True, gc=False):
    """One append under way. `turn` tells whether the epoch's position was truncated since."""

    header: Header
    turn: int

    @property
    def key(self) -> Key:
        return self.header.device, self.header.epoch


@dataclass(frozen=True, slots=True)
class Lost:
    """A gap record to append in the device's place: seqs that nobody holds any more."""

    ticket: Ticket
    message: bytes


class Held(Enum):
    """What to do about an epoch in a hello."""

    ANSWER = "answer"
    READ = "read"
    """Read the log to its end first, then ask again with `at_end`."""
    WAIT = "wait"
    """Ask again when the appends of this epoch that are under way are settled."""


class _Ahead(msgspec.Struct, gc=False):
    position: int
    turn: int = 0
    under_way: int = 0


class PartitionBridge:
    """One partition. `progressed` collects the (device, epoch) whose acknowledged seq rose; the caller empties it."""

    def __init__(self, dedup: PartitionDedup) -> None:
        """`dedup` must hold everything below its `next_offset`."""
        self.dedup = dedup
        self.progressed: set[Key] = set()
        self._ahead: dict[Key, _Ahead] = {}
        self._expired: OrderedDict[Key, int] = OrderedDict()
        self._closed: OrderedDict[Key, None] = OrderedDict()
        self._closing: set[Key] = set()
        self._read_until = dedup.next_offset

    def acknowledged(self, device: str, epoch: int) -> int:
        """What the device may trim up to."""
        if self.dedup.forgotten(device, epoch):
            return self._expired.get((device, epoch), 0)
        return self.dedup.acknowledged(device, epoch)

    # From the device

    def receive(self, header: Header) -> Ticket | Refused:
        """Decide about a message; a ticket means: append it now, in this order, and settle or fail the ticket."""
        if not self.dedup.owns(header.device):
            return Refused.FENCED
        key = (header.device, header.epoch)
        ahead = self._ahead.get(key)
        position = self.acknowledged(*key) if ahead is None else ahead.position
        if ahead is not None and header.seq_first > position + 1:
            position = max(position, self.acknowledged(*key))  # another bridge may have gone on for the device
        if header.kind is Kind.CLOSE:
            if header.seq_last > position:
                return Refused.GAP
            if key in self._closed or key in self._closing:
                return Refused.DUPLICATE
            self._closing.add(key)
        elif header.seq_last <= position:
            return Refused.DUPLICATE
        elif header.seq_first > position + 1:
            return Refused.GAP
        else:
            position = header.seq_last
        return self._take(header, key, position)

    def _take(self, header: Header, key: Key, position: int) -> Ticket:
        ahead = self._ahead.setdefault(key, _Ahead(position))
        ahead.position = position
        ahead.under_way += 1
        return Ticket(header, ahead.turn)

    def hello(self, device: str, held: HeldEpoch, *, at_end: bool) -> Held | Lost:
        """Decide about one epoch of a hello; `at_end`: the log was read to its end after the hello came."""
        key = (device, held.epoch)
        if not self.dedup.owns(device):
            return Held.ANSWER
        if self.dedup.forgotten(*key):
            if key not in self._ahead:
                _keep(self._expired, key, held.first_seq - 1, EXPIRED_MAX)
            return Held.ANSWER
        if held.first_seq <= self.acknowledged(*key) + 1:
            return Held.ANSWER
        if not at_end:
            return Held.READ
        if key in self._ahead:
            return Held.WAIT
        if not held.maker:
            return Held.ANSWER
        message = encode_skip(
            device=device,
            epoch=held.epoch,
            seq_first=self.acknowledged(*key) + 1,
            seq_last=held.first_seq - 1,
            reason=Reason.LOST,
        )
        return Lost(self._take(message_header(message), key, held.first_seq - 1), message)

    # From the log

    def read_to(self, offset: int, append_time_ms: int) -> int | None:
        """The offset up to which the log must be read before an append answered with `offset` can be settled, or
        END, or None: it can be settled now. -1 for either argument: the answer did not say."""
        if offset < 0:
            return END
        following = self.dedup.next_offset
        if offset == following:
            return offset + 1 if append_time_ms < 0 else None
        if offset > following:
            return offset + 1
        return None if offset < self._read_until else END

    def apply_read(self, offset: int, append_time_ms: int, header: Header | None, body: bytes = b"") -> Verdict:
        """Deduplicate a record read from the log; records come in order, from `dedup.next_offset`, without a hole."""
        verdict = self._dedup(offset, append_time_ms, header, body)
        self._read_until = self.dedup.next_offset
        return verdict

    def settle(self, ticket: Ticket, offset: int, append_time_ms: int) -> None:
        """The append is durable at `offset`, and what `read_to` asked for was read."""
        if offset == self.dedup.next_offset:
            self._dedup(offset, append_time_ms, ticket.header)
        counted = ticket.header.kind is Kind.CLOSE or self.acknowledged(*ticket.key) >= ticket.header.seq_last
        self._release(ticket, counted)

    def settle_malformed(self, offset: int, append_time_ms: int) -> None:
        """A record of ours without a header is durable at `offset`. Nobody waits for it, so it is deduplicated when it
        comes next, and otherwise read with what is before it."""
        if offset == self.dedup.next_offset:
            self._dedup(offset, append_time_ms, None)

    def fail(self, ticket: Ticket) -> None:
        """The append failed, or nobody knows: what was sent after it does not count until the device goes back."""
        self._release(ticket, counted=False)

    def _dedup(self, offset: int, append_time_ms: int, header: Header | None, body: bytes = b"") -> Verdict:
        verdict = self.dedup.apply(offset, append_time_ms, header, body)
        if header is None:
            return verdict
        key = (header.device, header.epoch)
        if header.kind is Kind.IN and verdict.outcome is Outcome.MOVED:
            # Devices that were refused meanwhile go on when they are told.
            self.progressed.update(self.dedup.epochs_of(header.shard))
        elif verdict.outcome is Outcome.ACCEPTED:
            self.progressed.add(key)
            self._closed.pop(key, None)  # by a copy of its spool; the original's own close is still to come
        elif verdict.outcome is Outcome.CLOSED:
            _keep(self._closed, key, None, CLOSED_MAX)
        elif verdict.outcome is Outcome.EXPIRED and header.kind is not Kind.CLOSE:
            position = self._expired.get(key, header.seq_first - 1)
            if header.seq_first <= position + 1:
                _keep(self._expired, key, max(position, header.seq_last), EXPIRED_MAX)
                self.progressed.add(key)
        return verdict

    def _release(self, ticket: Ticket, counted: bool) -> None:
        key = ticket.key
        if ticket.header.kind is Kind.CLOSE:
            self._closing.discard(key)
        ahead = self._ahead.get(key)
        if ahead is None:
            return  # taken before the state was loaded again
        ahead.under_way -= 1
        if ahead.under_way <= 0:
            del self._ahead[key]
        elif not counted and ticket.turn == ahead.turn:
            ahead.position, ahead.turn = self.acknowledged(*key), ahead.turn + 1


def _keep(store: OrderedDict[K, V], key: K, value: V, size_max: int) -> None:
    store[key] = value
    store.move_to_end(key)
    if len(store) > size_max:
        store.popitem(last=False)

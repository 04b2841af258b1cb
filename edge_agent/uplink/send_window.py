"""Decides what a device sends next, when it asks a bridge how far the log has it, and what the spool may delete.

The shell around it (`sender.py`) tells what happened - connected, an acknowledgement came, a batch was appended - with
the time, and does what this module says. One connection has one nonce.

    connected -> hello (nonce, epochs held) -> first acknowledged seq of an epoch: send from acknowledged + 1
    an epoch without progress for stall_s (doubling to STALL_MAX_S, with jitter) -> hello again, then likewise
    a bridge that has just taken up the shard invites -> hello again at once, then likewise

A hello also names drained epochs that are to be closed, so that a bridge whose log was set back learns what it lost.
An epoch begun in this opening of which nothing was ever sent needs no answer of its own: its acknowledged seq is 0.

**Delivery**: an epoch's acknowledged seq never goes back, and nothing above it is ever trimmed. Acknowledgements of
another connection (nonce) are ignored; a lower one only answers a hello.
**Bounds**: unacknowledged bytes up to `unacked_bytes_max` (one message is always allowed) and messages up to
UNACKED_MESSAGES_MAX; an invitation is followed once in INVITED_INTERVAL_S; a hello names HELLO_EPOCHS_MAX epochs,
oldest first, and the next ones when those are drained.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from edgewater import limits
from edgewater.protocol.acknowledgements import Acknowledgement, HeldEpoch, Hello, make_hello
from edgewater.protocol.names import EPOCH_MAX
from edgewater.system.backoff import Backoff

from .clone_detection import Copies

__all__ = ["Read", "Uplink", "UplinkSettings"]

STALL_MAX_S = 30.0
UNACKED_MESSAGES_MAX = 4096
INVITED_INTERVAL_S = 1.0


@dataclass(frozen=True, slots=True)
class UplinkSettings:
    """What the agent's settings say of its uplink."""

    unacked_bytes_max: int = limits.UNACKED_BYTES_MAX_DEFAULT
    stall_s: float = 2.0


@dataclass(frozen=True, slots=True)
class Read:
    """Send from `epoch`, `seq` on, at most `bytes_max` and `count_max`; `alone`: one message even if it is larger."""

    epoch: int
    seq: int
    bytes_max: int
    count_max: int
    alone: bool


@dataclass(slots=True)
class _Epoch:
    epoch: int
    priority: int
    acknowledged: int
    last_seq: int
    own: bool
    position: int = 1
    sent_last: int = 0
    """The highest seq that may have been sent."""
    held_back: bool = False
    """Whether the broker does not take its next message."""
    answered: bool = False
    closing: bool = False
    """Whether a hello has named it only to learn that it can be closed."""
    durable: bool = False
    """Whether a bridge has said on this connection that the log has all of it."""
    unsent: bool = False
    stalls: int = 0
    stall_at_s: float | None = None
    in_flight: deque[tuple[int, int]] = field(default_factory=deque)

    @property
    def waiting(self) -> bool:
        """Whether the bridge owes an answer for this epoch."""
        if self.acknowledged >= self.last_seq:
            return self.closing and not self.durable
        return bool(self.in_flight) or (not self.answered and not self.unsent)

    @property
    def drained(self) -> bool:
        """Whether it is to be closed: nothing is left in it, and nothing will come."""
        return not self.own and self.acknowledged >= self.last_seq

    @property
    def order(self) -> tuple[int, int]:
        return self.priority, self.epoch


class Uplink:
    """The state of one device's uplink over all its connections."""

    def __init__(self, settings: UplinkSettings, generator: random.Random, new_nonce: Callable[[], bytes]) -> None:
        self._settings = settings
        self._stalls = Backoff(settings.stall_s, STALL_MAX_S, jitter=0.2, generator=generator)
        self._new_nonce = new_nonce
        self._epochs: dict[int, _Epoch] = {}
        self._ordered: list[_Epoch] = []
        self._nonce: bytes | None = None
        self._session_answered = False
        self._session_stall_at_s = 0.0
        self._session_stalls = 0
        self._invited_at_s = -INVITED_INTERVAL_S
        self.kept_above = EPOCH_MAX
        """Epochs above this one are not sent yet: their times may still be corrected (see `unset_clock`)."""
        self.unacked_bytes = 0
        self.copies = Copies()
        self.undone = False
        """Whether somebody else gives seqs in the epochs of this opening (see `copies.py`)."""
        self._unacked_messages = 0

    # -- what happened in the spool ----------------------------------------------------------------------------

    def hold(self, epoch: int, priority: int, acknowledged: int, last_seq: int) -> None:
        """An epoch of an earlier opening, at start."""
        self._add(
            _Epoch(epoch, priority, acknowledged, last_seq, own=False, position=acknowledged + 1, sent_last=last_seq)
        )

    def appended(self, epoch: int, priority: int, seq: int) -> None:
        """The spool accepted `seq`, the next one of an epoch of this opening."""
        found = self._epochs.get(epoch)
        if found is None:
            self._add(_Epoch(epoch, priority, 0, seq, own=True, unsent=True))
        else:
            found.last_seq = seq

    def _add(self, epoch: _Epoch) -> None:
        self._epochs[epoch.epoch] = epoch
        self._ordered = sorted(self._epochs.values(), key=lambda each: each.order)

    def forget(self, epoch: int) -> None:
        """The spool has forgotten a drained epoch."""
        self._clear_in_flight(self._epochs.pop(epoch))
        self._ordered = sorted(self._epochs.values(), key=lambda each: each.order)

    @property
    def epochs(self) -> set[int]:
        """The epochs that it knows."""
        return set(self._epochs)

    def never_sent(self, epoch: int) -> bool:
        """Whether nobody but this device can know of the epoch."""
        found = self._epochs[epoch]
        return found.unsent and not found.sent_last

    def may_be_sent(self, epoch: int, seq: int) -> bool:
        """Whether a broker may have the message of this seq: then it must stay as it is."""
        return seq <= self._epochs[epoch].sent_last

    def hold_back(self, epoch: int) -> None:
        """Send nothing of this epoch on this connection: the broker does not take what is next."""
        self._epochs[epoch].held_back = True

    def ended(self, epoch: int) -> None:
        """No batch will go into this epoch of this opening any more: it is drained and closed like earlier ones."""
        self._epochs[epoch].own = False

    # -- what happened on the connection -----------------------------------------------------------------------

    def connected(self, now_s: float) -> Hello:
        """A new connection listens for acknowledgements: what to say first."""
        self.disconnected()
        self._nonce = self._new_nonce()
        self.copies.connected(self._nonce)
        self._session_stalls = 0
        self._session_stall_at_s = now_s + self._stalls.after_s(1)
        return self._hello()

    def disconnected(self) -> None:
        """The connection is gone; what is under way may or may not arrive."""
        self._nonce = None
        self._session_answered = False
        for epoch in self._ordered:
            self._ask(epoch)
            self._clear_in_flight(epoch)
            epoch.stall_at_s, epoch.stalls = None, 0
            epoch.held_back = False

    @staticmethod
    def _ask(epoch: _Epoch) -> None:
        """From now on the position of `epoch` needs an answer, unless nothing of it was ever sent."""
        epoch.answered = epoch.durable = False
        epoch.unsent = epoch.unsent and epoch.position == 1

    def _hello(self) -> Hello:
        assert self._nonce is not None, "a hello is said on a connection"
        # This opening's own first: earlier epochs that nobody answers for must not shut them out. Drained ones last.
        held = sorted(self._ordered, key=lambda epoch: (not epoch.own, epoch.drained, epoch.epoch))
        held = held[: limits.HELLO_EPOCHS_MAX]
        for epoch in held:
            epoch.closing = epoch.drained
        named = sorted((HeldEpoch(epoch.epoch, epoch.acknowledged + 1, True) for epoch in held), key=lambda h: h.epoch)
        return make_hello(self._nonce, tuple(named))

    def received(self, answer: Acknowledgement, now_s: float) -> list[tuple[int, int]]:
        """What an acknowledgement message moved: (epoch, acknowledged seq), each higher than ever before."""
        if answer.nonce != self._nonce:
            self.copies.heard(answer.nonce, now_s)
            return []
        self._session_answered = True
        moved = []
        for number, told in answer.acknowledgements:
            epoch = self._epochs.get(number)
            if epoch is not None and epoch.own:
                self.undone |= self.copies.told_of_own(number, told, epoch.sent_last)
            elif epoch is not None:
                self.copies.told(number, told, epoch.last_seq)
            if epoch is not None and self._acknowledge(epoch, min(told, epoch.last_seq), now_s):
                moved.append((number, epoch.acknowledged))
        return moved

    def _acknowledge(self, epoch: _Epoch, acknowledged: int, now_s: float) -> bool:
        """The bridge's acknowledged seq of one epoch; whether it is higher than the one known."""
        epoch.durable = acknowledged >= epoch.last_seq
        moved = acknowledged > epoch.acknowledged
        epoch.acknowledged = max(acknowledged, epoch.acknowledged)
        first_answer = not epoch.answered
        if first_answer:
            epoch.answered = True
            epoch.position = epoch.acknowledged + 1
            self._clear_in_flight(epoch)
        epoch.position = max(epoch.position, epoch.acknowledged + 1)
        while epoch.in_flight and epoch.in_flight[0][0] <= epoch.acknowledged:
            self._left_flight(epoch.in_flight.popleft())
        if moved:
            epoch.stalls = 0
        # An acknowledgement that does not move is no progress: the timer goes on, or what was lost would never be sent
        # again.
        if moved or first_answer or not epoch.waiting:
            self._arm(epoch, now_s)
        return moved

    def _left_flight(self, message: tuple[int, int]) -> None:
        self.unacked_bytes -= message[1]
        self._unacked_messages -= 1

    def _clear_in_flight(self, epoch: _Epoch) -> None:
        while epoch.in_flight:
            self._left_flight(epoch.in_flight.popleft())

    def invited(self, now_s: float) -> Hello | None:
        """A bridge has taken up this device's shard: a hello, unless one was said for that just before."""
        if self._nonce is None or now_s < self._invited_at_s + INVITED_INTERVAL_S:
            return None
        self._invited_at_s = now_s
        for epoch in self._ordered:
            epoch.stalls = 0
            self._ask(epoch)
            self._arm(epoch, now_s)
        return self._hello()

    # -- stalls ------------------------------------------------------------------------------------------------

    def _arm(self, epoch: _Epoch, now_s: float) -> None:
        epoch.stall_at_s = now_s + self._stalls.after_s(epoch.stalls + 1) if epoch.waiting else None

    def stall_at_s(self) -> float | None:
        """When to call `stalled` at the latest, or None."""
        if self._nonce is None:
            return None
        if not self._session_answered:
            return self._session_stall_at_s
        return min((epoch.stall_at_s for epoch in self._ordered if epoch.stall_at_s is not None), default=None)

    def stalled(self, now_s: float) -> Hello | None:
        """A hello, when the bridge owes an answer for too long. Call at `stall_at_s`, and about once a second."""
        if self._nonce is None:
            return None
        if not self._session_answered:
            if now_s < self._session_stall_at_s:
                return None
            self._session_stalls += 1
            self._session_stall_at_s = now_s + self._stalls.after_s(self._session_stalls + 1)
            return self._hello()
        due = False
        for epoch in self._ordered:
            if epoch.stall_at_s is None:
                self._arm(epoch, now_s)
            elif now_s >= epoch.stall_at_s:
                due = True
                epoch.stalls += 1
                self._ask(epoch)
                self._arm(epoch, now_s)
        return self._hello() if due else None

    # -- sending -----------------------------------------------------------------------------------------------

    @property
    def session_answered(self) -> bool:
        """Whether a bridge has answered on this connection."""
        return self._session_answered

    @property
    def positions(self) -> dict[int, int]:
        """Per epoch with messages under way, the last seq sent."""
        return {epoch.epoch: epoch.position - 1 for epoch in self._ordered if epoch.in_flight}

    def next_read(self) -> Read | None:
        """What to send next: the most important priority, in it the oldest epoch, in it the next seq."""
        if not self._session_answered:
            return None
        bytes_left = self._settings.unacked_bytes_max - self.unacked_bytes
        count_left = UNACKED_MESSAGES_MAX - self._unacked_messages
        alone = self._unacked_messages == 0
        if not alone and (bytes_left <= 0 or count_left <= 0):
            return None
        for epoch in self._ordered:
            if epoch.epoch > self.kept_above or epoch.held_back:
                continue
            if epoch.position <= epoch.last_seq and (epoch.answered or epoch.unsent):
                return Read(epoch.epoch, epoch.position, max(0, bytes_left), count_left, alone)
        return None

    def sent(self, epoch: int, seq_last: int, size: int, now_s: float) -> None:
        """A message of `size` bytes up to `seq_last` is on its way."""
        found = self._epochs[epoch]
        found.position = seq_last + 1
        found.sent_last = max(found.sent_last, seq_last)
        found.in_flight.append((seq_last, size))
        self.unacked_bytes += size
        self._unacked_messages += 1
        if found.stall_at_s is None:
            self._arm(found, now_s)

    def closable(self) -> list[tuple[int, int]]:
        """(epoch, last seq) of drained epochs, once a bridge has said that the log still has all of them: where it was
        set back, the hello makes the bridge record what is lost, and after a close nobody would ask.

        One made later than an epoch of which the log has nothing yet has to wait: a month after its close the dedup
        state would take that one for an old copy's, and what the device still holds of it would never be written to the
        log."""
        unheard = min(
            (each.epoch for each in self._ordered if not each.acknowledged and each.last_seq), default=EPOCH_MAX
        )
        return [
            (epoch.epoch, epoch.last_seq)
            for epoch in self._ordered
            if epoch.drained and epoch.durable and epoch.epoch < unheard
        ]

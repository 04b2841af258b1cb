"""Begins new epochs (numbered series of batches) in a running agent, when the present ones are no longer good.

An epoch's number tells when it was made. The dedup state takes an old one that it does not know, or not any more, for
that of an old copy, and its rows become dead letters. So an epoch of this opening is left

    misdated   when its number tells a time long before this process began: it was made before the clock was set. What
               was never sent gets the new number too
    idle       when it is drained and nothing came for EPOCH_IDLE_S: a copy of the spool may have closed it
    held back  when the broker does not take its next message (`sender.py`)
    undone     when the log has more of one than was ever sent: this process has lived before (see `copies.py`)

**Delivery**: batches keep their order; what may have been sent keeps its place.
**Bounds**: a look at PRIORITIES epochs a turn.
"""

from __future__ import annotations

import logging

from edge_agent.clock.sync_check import is_misdated
from edge_agent.spool.sessions import Epoch
from edge_agent.spool.spool import Spool
from edgewater import limits
from edgewater.errors import RetryError
from edgewater.protocol.names import EPOCH_MAX
from edgewater.system.clock import Clock

from .send_window import Uplink

__all__ = ["Renewal"]

log = logging.getLogger("edgewater.agent")


class Renewal:
    """Of one opening of a spool."""

    def __init__(self, spool: Spool, uplink: Uplink, clock: Clock) -> None:
        self._spool = spool
        self._uplink = uplink
        self._clock = clock
        self._began_s = clock.monotonic_s()
        self._filled: dict[int, tuple[int, float]] = {}
        """Per epoch the last seq, and since when it is that."""

    def turn(self, now_s: float) -> None:
        """Leave the epochs that are not good any more."""
        if self._uplink.kept_above != EPOCH_MAX:
            return  # the clock is not set
        began_s = self._clock.time_us() / 1e6 - (now_s - self._began_s)
        misdated = [each.epoch for each in self._spool.own if is_misdated(each.epoch, began_s)]
        if misdated:
            self._redate(misdated)
        for each in self._spool.own:
            if self._uplink.undone or self._is_idle(each, now_s):
                self.end(each.epoch)
        self._uplink.undone = False

    def _is_idle(self, epoch: Epoch, now_s: float) -> bool:
        last_seq, since_s = self._filled.get(epoch.epoch, (0, now_s))
        if epoch.last_seq != last_seq:
            self._filled[epoch.epoch] = epoch.last_seq, now_s
            return False
        return epoch.acknowledged >= last_seq and now_s >= since_s + limits.EPOCH_IDLE_S

    def _redate(self, epochs: list[int]) -> None:
        log.info("the clock was set: batches go into new epochs")
        self._filled.clear()
        unsent = [epoch for epoch in epochs if self._uplink.never_sent(epoch)]
        try:
            if unsent:
                self._spool.unsent.renew(unsent, {})
                self.follow()
        except RetryError as error:
            log.warning("what waited for the clock keeps its epoch: %s", error)
        for epoch in self._uplink.epochs.intersection(epochs):
            self.end(epoch)

    def end(self, epoch: int) -> None:
        """Let batches go into a new epoch from now on."""
        self._spool.end(epoch)
        self._uplink.ended(epoch)
        self._filled.pop(epoch, None)

    def follow(self) -> None:
        """Tell the uplink which epochs have new numbers; nothing of them was ever sent."""
        held = {each.epoch: each for each in self._spool.epochs()}
        for number in self._uplink.epochs - held.keys():
            self._uplink.forget(number)
        for number in held.keys() - self._uplink.epochs:
            self._uplink.appended(number, held[number].priority, held[number].last_seq)
            if not held[number].own:
                self._uplink.ended(number)

"""Notices that another copy of this device is running, or that this one was restored from an old disk image.

The first two do no harm - each opening of a spool makes epochs of its own, and the dedup state takes each batch once -
but a person has to know: two devices under one name wait for each other's answers, and a restored image lacks what came
after it. The third may cost what was accepted before it is noticed.

    clone     acknowledgements come for the nonce of a connection that is none of ours, again after CLONE_AFTER_S
    restored  the log has a later seq of an epoch of an earlier opening than the spool ever gave
    undone    the log has a later seq of an epoch of this opening than was ever sent: a virtual machine went back to a
              snapshot with its memory, and gave seqs a second time until it heard of it

**Delivery**: only for people; nothing is decided by it. **Bounds**: NONCES_MAX nonces are remembered; the clone is
spoken of until nothing was heard of it for CLONE_GONE_S.
"""

from __future__ import annotations

from collections import OrderedDict, deque

from edgewater.protocol.acknowledgements import VISITOR

__all__ = ["CLONE_AFTER_S", "CLONE_GONE_S", "Copies"]

NONCES_MAX = 16
CLONE_AFTER_S = 3.0
"""Longer than answers to a connection of this device's last process are under way."""
CLONE_GONE_S = 300.0


class Copies:
    """What was heard of others under this device's name."""

    def __init__(self) -> None:
        self._own: deque[bytes] = deque(maxlen=NONCES_MAX)
        self._others: OrderedDict[bytes, float] = OrderedDict()
        """When each nonce was first heard."""
        self._clone_at_s: float | None = None
        self._restored = ""

    def connected(self, nonce: bytes) -> None:
        """A connection of this process's own."""
        self._own.append(nonce)

    def heard(self, nonce: bytes, now_s: float) -> None:
        """Acknowledgements for a connection that is not the present one."""
        if nonce in self._own or nonce.startswith(VISITOR):
            return
        first_s = self._others.setdefault(nonce, now_s)
        if now_s - first_s >= CLONE_AFTER_S:
            self._clone_at_s = now_s
        while len(self._others) > NONCES_MAX:
            self._others.popitem(last=False)

    def told(self, epoch: int, acknowledged: int, last_seq: int) -> None:
        """The log's acknowledged seq of an epoch of an earlier opening, whose last seq here is `last_seq`."""
        if acknowledged > last_seq:
            self._restored = (
                f"the log has batch {acknowledged} of epoch {epoch}, this spool ends at {last_seq}: it is an old copy "
                "(restored, or its disk lost something); what was accepted after it comes from the other copy only"
            )

    def told_of_own(self, epoch: int, acknowledged: int, sent_last: int) -> bool:
        """The log's acknowledged seq of an epoch of this opening, sent up to `sent_last`; whether somebody else sent
        more."""
        if acknowledged <= sent_last:
            return False
        self._restored = (
            f"the log has batch {acknowledged} of epoch {epoch}, this agent has sent {sent_last}: a copy of its spool "
            "has sent too, or its machine went back to a snapshot with its memory; what it accepted since then, until "
            "now, may be missing in that case"
        )
        return True

    def problem(self, now_s: float) -> str:
        """What a person should know now, or nothing."""
        if self._clone_at_s is not None and now_s - self._clone_at_s < CLONE_GONE_S:
            return "another agent is connected under this device's name (a clone?); give each device a name of its own"
        return self._restored

"""How much one sender may put aside, and how often it is spoken of, so that a hostile one drowns nobody else.

A sender is whoever a topic or a certificate names. Each has a budget of its own, and one alarm in ALARM_INTERVAL_S.

**Bounds**: SENDERS_MAX senders (the longest unheard begins anew); over all of them ALARMS_AT_ONCE alarms, then one in
ALARM_INTERVAL_S / ALARMS_AT_ONCE.
"""

from __future__ import annotations

from collections import OrderedDict

from edgewater.protocol.dead_letter_records import Rate

__all__ = ["ALARM_INTERVAL_S", "KEPT_AT_ONCE", "KEPT_PER_S", "Senders"]

KEPT_PER_S = 1.0
"""Messages a second that one sender may put aside ..."""
KEPT_AT_ONCE = 100
"""... when it has used up these."""
ALARM_INTERVAL_S = 60.0
ALARMS_AT_ONCE = 10
SENDERS_MAX = 10_000


class _Sender:
    __slots__ = ("kept", "told_at_s")

    def __init__(self) -> None:
        self.kept = Rate(KEPT_PER_S, KEPT_AT_ONCE)
        self.told_at_s: float | None = None


class Senders:
    """Time is monotonic, in seconds."""

    def __init__(self) -> None:
        self._known: OrderedDict[str, _Sender] = OrderedDict()
        self._alarms = Rate(ALARMS_AT_ONCE / ALARM_INTERVAL_S, ALARMS_AT_ONCE)

    def _sender(self, name: str) -> _Sender:
        found = self._known.get(name)
        if found is None:
            found = self._known[name] = _Sender()
            if len(self._known) > SENDERS_MAX:
                self._known.popitem(last=False)
        self._known.move_to_end(name)
        return found

    def keep(self, name: str, now_s: float) -> bool:
        """Whether one more message of the sender may be put aside."""
        return self._sender(name).kept.take(now_s)

    def tell(self, name: str, now_s: float) -> bool:
        """Whether it is time for an alarm about the sender; if so it counts as told."""
        sender = self._sender(name)
        early = sender.told_at_s is not None and now_s - sender.told_at_s < ALARM_INTERVAL_S
        if early or not self._alarms.take(now_s):
            return False
        sender.told_at_s = now_s
        return True

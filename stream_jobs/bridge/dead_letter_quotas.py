"""Rate-limit dead letters and alerts per sender, so that a hostile sender cannot crowd out the others.

A sender is identified by its topic or certificate. Each sender has its own dead-letter budget and causes at most one
alert per ALARM_INTERVAL_S.

Limits: SENDERS_MAX senders are tracked, and the least recently seen one is evicted. Across all senders, a burst of
ALARMS_AT_ONCE alerts is allowed, then one per ALARM_INTERVAL_S / ALARMS_AT_ONCE.
"""

from __future__ import annotations

from collections import OrderedDict

from edgewater.protocol.dead_letter_records import Rate

__all__ = ["ALARM_INTERVAL_S", "KEPT_AT_ONCE", "KEPT_PER_S", "Senders"]

KEPT_PER_S = 1.0
"""The sustained rate of dead letters that one sender is allowed."""
KEPT_AT_ONCE = 100
"""The number of dead letters that one sender is allowed before the rate limit applies."""
ALARM_INTERVAL_S = 60.0
ALARMS_AT_ONCE = 10
SENDERS_MAX = 10_000


class _Sender:
    __slots__ = ("alerted_at_s", "rate")

    def __init__(self) -> None:
        self.rate = Rate(KEPT_PER_S, KEPT_AT_ONCE)
        self.alerted_at_s: float | None = None


class Senders:
    """The quotas of all senders. `now_s` arguments are monotonic time in seconds."""

    def __init__(self) -> None:
        self._known: OrderedDict[str, _Sender] = OrderedDict()
        self._alarms = Rate(ALARMS_AT_ONCE / ALARM_INTERVAL_S, ALARMS_AT_ONCE)

    def _sender(self, name: str) -> _Sender:
        quota = self._known.get(name)
        if quota is None:
            quota = self._known[name] = _Sender()
            if len(self._known) > SENDERS_MAX:
                self._known.popitem(last=False)
        self._known.move_to_end(name)
        return quota

    def keep(self, name: str, now_s: float) -> bool:
        """Return True, and use up some of the budget, if the sender may store another dead letter."""
        return self._sender(name).rate.take(now_s)

    def tell(self, name: str, now_s: float) -> bool:
        """Return True, and start a new interval, if an alert about this sender may be raised now."""
        sender = self._sender(name)
        too_early = sender.alerted_at_s is not None and now_s - sender.alerted_at_s < ALARM_INTERVAL_S
        if too_early or not self._alarms.take(now_s):
            return False
        sender.alerted_at_s = now_s
        return True

"""Rate-limit dead letters and alerts per sender, so that a hostile sender cannot crowd out the others.

A sender is identified by its topic or certificate. Each sender has its own dead-letter budget and causes at most one
alert per ALARM_INTERVAL_S.

Limits: SENDERS_MAX senders are tracked, and the least recently seen one is evicted. Across all senders, a burst of
ALARMS_AT_ONCE alerts is allowed, then one per ALARM_INTERVAL_S / ALARMS_AT_ONCE.
"""

from collections import OrderedDict

from edgewater.protocol.dead_letter_records import TokenBucket

DEAD_LETTERS_PER_S = 1.0
"""The sustained rate of dead letters that one sender is allowed."""
DEAD_LETTER_BURST = 100
"""The number of dead letters that one sender is allowed before the rate limit applies."""
ALARM_INTERVAL_S = 60.0
ALARMS_AT_ONCE = 10
SENDERS_MAX = 10_000


class _SenderQuota:
    __slots__ = ("alerted_at_s", "rate")

    def __init__(self) -> None:
        self.rate = TokenBucket(DEAD_LETTERS_PER_S, DEAD_LETTER_BURST)
        self.alerted_at_s: float | None = None


class DeadLetterQuotas:
    """The quotas of all senders. `now_s` arguments are monotonic time in seconds."""

    def __init__(self) -> None:
        self._senders: OrderedDict[str, _SenderQuota] = OrderedDict()
        self._alarms = TokenBucket(ALARMS_AT_ONCE / ALARM_INTERVAL_S, ALARMS_AT_ONCE)

    def _get_quota(self, name: str) -> _SenderQuota:
        quota = self._senders.get(name)
        if quota is None:
            quota = self._senders[name] = _SenderQuota()
            if len(self._senders) > SENDERS_MAX:
                self._senders.popitem(last=False)
        self._senders.move_to_end(name)
        return quota

    def allow_dead_letter(self, name: str, now_s: float) -> bool:
        """Return True, and use up some of the budget, if the sender may store another dead letter."""
        return self._get_quota(name).rate.try_acquire(now_s)

    def allow_alert(self, name: str, now_s: float) -> bool:
        """Return True, and start a new interval, if an alert about this sender may be raised now."""
        sender = self._get_quota(name)
        too_early = sender.alerted_at_s is not None and now_s - sender.alerted_at_s < ALARM_INTERVAL_S
        if too_early or not self._alarms.try_acquire(now_s):
            return False
        sender.alerted_at_s = now_s
        return True

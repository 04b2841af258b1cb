"""Track what the embedded broker denies or drops, for its status file and service alerts.

ACL denials are counted per user and raised as rate-limited alerts. So are the messages that a subscriber loses. For
other drops, only a count and the last reason are kept.
"""

import logging
from collections import OrderedDict
from collections.abc import Sequence
from typing import Any

from edgewater.errors import quote_value
from edgewater.status.brokers import DropEntry
from edgewater.system.clock import Clock, SystemClock
from stream_jobs.dead_letter_quotas import DeadLetterQuotas
from stream_jobs.service_alerts import ServiceAlertLog

_log = logging.getLogger(__name__)
NAMES_MAX = 50
TOPIC_CHARACTERS_MAX = 160
_DEFAULT_REASON = "by the rules for its certificate"


class DenialTracker:
    """The denials and drops since the broker started."""

    def __init__(self, clock: Clock | None = None) -> None:
        self._clock = clock or SystemClock()
        self.count = 0
        self._senders = DeadLetterQuotas()
        self._latest_by_user: OrderedDict[str, dict[str, Any]] = OrderedDict()
        self._alerts = ServiceAlertLog()
        self.lasting_alerts: Sequence[str] = ()
        """The broker's problems that still hold. The status shows them until they are replaced."""
        self._dropped = 0
        self._last_drop: DropEntry | None = None

    def record_drop(self, text: str) -> None:
        """Record a dropped message or connection. `text` gives the reason and the remedy."""
        self._dropped += 1
        self._last_drop = {"text": text, "at": self._clock.time_us() / 1e6}

    def record_undelivered(self, client: str, topic: str, reason: str) -> None:
        """Record that a subscriber has lost a message. Each gets its own alert, since only the last drop is kept."""
        text = f"{quote_value(topic)} for {client}: {reason}"
        self.record_drop(text)
        if self._senders.allow_alert(client, self._clock.monotonic_s()):
            self.raise_alert(f"dropped {text}")

    def raise_alert(self, text: str) -> None:
        self._alerts.raise_alert(text, self._clock.time_us() / 1e6, _log)

    def record_rejected_client(self, address: str, reason: str) -> None:
        """Raise a rate-limited alert that the client at `address` was rejected. `reason` includes the remedy."""
        if self._senders.allow_alert(f"{address} {reason}", self._clock.monotonic_s()):
            self.raise_alert(f"{address} {reason}")

    def record_denial(self, name: str, action: str, topic: str, reason: str = _DEFAULT_REASON) -> None:
        """Record that user `name` was denied `action` on `topic`."""
        self.count += 1
        topic = topic[:TOPIC_CHARACTERS_MAX]
        previous = self._latest_by_user.pop(name, None)
        self._latest_by_user[name] = {
            "name": name,
            "count": 1 + (previous["count"] if previous else 0),
            "last": f"{action} {topic}",
            "at": self._clock.time_us() / 1e6,
        }
        if len(self._latest_by_user) > NAMES_MAX:
            self._latest_by_user.popitem(last=False)
        text = f"{quote_value(name)} may not {action} {quote_value(topic)}, {reason}"
        self.record_drop(text)
        if self._senders.allow_alert(name, self._clock.monotonic_s()):
            self.raise_alert(text)

    def status_fields(self) -> dict[str, Any]:
        """Return the fields for the status file. The most recently denied user comes last."""
        return {
            "refused": self.count,
            "refused_names": list(self._latest_by_user.values()),
            **self._alerts.get_status_fields(self.lasting_alerts),
            "dropped": self._dropped,
            "last_drop": self._last_drop,
        }

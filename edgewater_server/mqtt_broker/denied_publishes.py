"""Track what the embedded broker denies or drops, for its status file and service alerts.

ACL denials are counted per user and raised as rate-limited alerts. For other drops, such as a stalled subscriber, only
a count and the last reason are kept.
"""

from __future__ import annotations

import logging
from collections import OrderedDict, deque
from typing import Any

from edgewater.errors import quoted
from stream_jobs.bridge.dead_letter_quotas import Senders

__all__ = ["Refusals"]

_log = logging.getLogger(__name__)
NAMES_MAX = 50
ALARMS_MAX = 20
TOPIC_CHARACTERS_MAX = 160
_RULES = "by the rules for its certificate"


class Refusals:
    """The denials and drops since the broker started."""

    def __init__(self) -> None:
        self.count = 0
        self._senders = Senders()
        self._last: OrderedDict[str, dict[str, Any]] = OrderedDict()
        self._alarms: deque[dict[str, Any]] = deque(maxlen=ALARMS_MAX)
        self._alarm_count = 0
        self._dropped = 0
        self._last_drop: dict[str, Any] | None = None

    def drop(self, text: str, time_s: float) -> None:
        """Record a dropped message or connection. `text` gives the reason and the remedy."""
        self._dropped += 1
        self._last_drop = {"text": text, "at": time_s}

    def turned_away(self, address: str, reason: str, *, now_s: float, time_s: float) -> None:
        """Raise a rate-limited alert that the client at `address` was rejected. `reason` includes the remedy."""
        if self._senders.tell(f"{address} {reason}", now_s):
            self._alarm(f"{address} {reason}", time_s)

    def add(self, name: str, action: str, topic: str, reason: str = _RULES, *, now_s: float, time_s: float) -> None:
        """Record that user `name` was denied `action` on `topic`. `now_s` is monotonic, and `time_s` is Unix time."""
        self.count += 1
        topic = topic[:TOPIC_CHARACTERS_MAX]
        previous = self._last.pop(name, None)
        self._last[name] = {
            "name": name,
            "count": 1 + (previous["count"] if previous else 0),
            "last": f"{action} {topic}",
            "at": time_s,
        }
        if len(self._last) > NAMES_MAX:
            self._last.popitem(last=False)
        text = f"{quoted(name)} may not {action} {quoted(topic)}, {reason}"
        self.drop(text, time_s)
        if self._senders.tell(name, now_s):
            self._alarm(text, time_s)

    def _alarm(self, text: str, time_s: float) -> None:
        _log.error("ALARM %s", text)
        self._alarm_count += 1
        self._alarms.append({"at": time_s, "text": text})

    def fields(self) -> dict[str, Any]:
        """Return the fields for the status file. The most recently denied user comes last."""
        return {
            "refused": self.count,
            "refused_names": list(self._last.values()),
            "alarm_count": self._alarm_count,
            "alarms": list(self._alarms),
            "dropped": self._dropped,
            "last_drop": self._last_drop,
        }

"""What the embedded broker does not pass on: what no rule grants to who tried it is counted, shown by name and told as
an alarm now and then; of all else, as a subscriber that takes nothing, there is a count and the last reason."""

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
    """Since the start."""

    def __init__(self) -> None:
        self.count = 0
        self._senders = Senders()
        self._last: OrderedDict[str, dict[str, Any]] = OrderedDict()
        self._alarms: deque[dict[str, Any]] = deque(maxlen=ALARMS_MAX)
        self._alarm_count = 0
        self._dropped = 0
        self._last_drop: dict[str, Any] | None = None

    def drop(self, text: str, time_s: float) -> None:
        """Something was dropped, or somebody sent away; `text` says why, and what to do."""
        self._dropped += 1
        self._last_drop = {"text": text, "at": time_s}

    def turned_away(self, address: str, why: str, *, now_s: float, time_s: float) -> None:
        """The client at `address` did not come in; `why` says what to do."""
        if self._senders.tell(f"{address} {why}", now_s):
            self._alarm(f"{address} {why}", time_s)

    def add(self, name: str, action: str, topic: str, why: str = _RULES, *, now_s: float, time_s: float) -> None:
        """`name` tried to `action` the topic. `now_s` is monotonic, `time_s` since 1970."""
        self.count += 1
        topic = topic[:TOPIC_CHARACTERS_MAX]
        before = self._last.pop(name, None)
        self._last[name] = {
            "name": name,
            "count": 1 + (before["count"] if before else 0),
            "last": f"{action} {topic}",
            "at": time_s,
        }
        if len(self._last) > NAMES_MAX:
            self._last.popitem(last=False)
        text = f"{quoted(name)} may not {action} {quoted(topic)}, {why}"
        self.drop(text, time_s)
        if self._senders.tell(name, now_s):
            self._alarm(text, time_s)

    def _alarm(self, text: str, time_s: float) -> None:
        _log.error("ALARM %s", text)
        self._alarm_count += 1
        self._alarms.append({"at": time_s, "text": text})

    def fields(self) -> dict[str, Any]:
        """For the status file: the names refused last come last."""
        return {
            "refused": self.count,
            "refused_names": list(self._last.values()),
            "alarm_count": self._alarm_count,
            "alarms": list(self._alarms),
            "dropped": self._dropped,
            "last_drop": self._last_drop,
        }

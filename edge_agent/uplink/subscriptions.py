"""Plan a connection's subscriptions so that each function gets each message once, even if filters overlap.

A broker may send one copy of a message for each matching subscription (MQTT 3.1.1, section 3.3.5), and does so for
retained messages. With MQTT 5, each copy carries its subscription's identifier. Without identifiers, a filter is not
subscribed if a wider one covers it. Two filters that overlap only partly (`a/+/c` and `a/b/+`) can then still cause two
copies.

A broker sends retained messages only in response to a SUBSCRIBE. So when a function is added, the filter that serves it
is subscribed again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from edge_agent.functions.topic_filter import covers

__all__ = ["Subscriptions"]


class Subscriptions:
    """Decides which filters to subscribe to and which to unsubscribe from."""

    def __init__(self) -> None:
        self.identified = False
        """Whether messages carry subscription identifiers."""
        self._settled = False
        """Whether there is nothing to do until the filters change or the broker responds."""
        self._wanted: tuple[str, ...] = ()
        self._asked: dict[str, int | None] = {}
        self._refused: set[str] = set()
        self._granted: set[str] = set()
        self._numbered: list[str] = []

    def want(self, filters: tuple[str, ...]) -> tuple[list[str], list[str]]:
        """Return the filters to subscribe to and to unsubscribe from, given one desired filter per function.

        A filter that a wider one replaces is unsubscribed only after the wider one is granted, because a duplicate is
        better than a lost message.
        """
        if self._settled and filters == self._wanted:
            return [], []
        new_filters = Counter(filters) - Counter(self._wanted)
        self._wanted = filters
        self._settled = True
        needed = [pattern for pattern in dict.fromkeys(filters) if pattern not in self._refused]
        if not self.identified:
            needed = [
                pattern
                for pattern in needed
                if not any(pattern != other and covers(other, pattern) for other in needed)
            ]
        all_granted = self._granted.issuperset(needed)
        to_unsubscribe = [pattern for pattern in self._granted if pattern not in needed] if all_granted else []
        for pattern in to_unsubscribe:
            self._granted.remove(pattern)
            del self._asked[pattern]
        to_subscribe = [
            pattern
            for pattern in needed
            if pattern not in self._asked or any(self._serves(pattern, added) for added in new_filters)
        ]
        return to_subscribe, to_unsubscribe

    def repeat(self, topic_filter: str) -> None:
        """Treat a desired filter as new in the next `plan_changes()`."""
        self._wanted = tuple(wanted for wanted in self._wanted if wanted != topic_filter)
        self._settled = False

    def _serves(self, topic_filter: str, desired: str) -> bool:
        return topic_filter == desired if self.identified else covers(topic_filter, desired)

    def number(self, topic_filter: str) -> int:
        """Return the MQTT 5 subscription identifier of a filter, assigning one if necessary."""
        if topic_filter not in self._numbered:
            self._numbered.append(topic_filter)
        return self._numbered.index(topic_filter) + 1

    def numbered(self, identifiers: Iterable[int]) -> tuple[str, ...]:
        """Return the filters with these subscription identifiers. The network thread calls this."""
        return tuple(self._numbered[number - 1] for number in identifiers if 0 < number <= len(self._numbered))

    def asked(self, topic_filter: str, message_id: int | None) -> None:
        self._asked[topic_filter] = message_id

    def answered(self, message_id: int, refused: str) -> list[str]:
        """Record the broker's response, and return the desired filters that it applies to."""
        subscribed = next((name for name, number in self._asked.items() if number == message_id), None)
        if subscribed is None:
            return []
        (self._refused if refused else self._granted).add(subscribed)
        self._settled = False
        return (
            [subscribed]
            if refused
            else [desired for desired in dict.fromkeys(self._wanted) if self._serves(subscribed, desired)]
        )

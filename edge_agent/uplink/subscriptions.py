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

from edgewater.protocol.topic_filters import filter_covers


def _is_covered_by_another(pattern: str, patterns: list[str]) -> bool:
    return any(pattern != other and filter_covers(other, pattern) for other in patterns)


class SubscriptionPlanner:
    """Decides which filters to subscribe to and which to unsubscribe from."""

    def __init__(self) -> None:
        self.has_identifiers = False
        """Whether messages carry subscription identifiers."""
        self._up_to_date = False
        """Whether there is nothing to do until the filters change or the broker responds."""
        self._desired: tuple[str, ...] = ()
        self._request_ids: dict[str, int | None] = {}
        self._refused: set[str] = set()
        self._granted: set[str] = set()
        self._identified_filters: list[str] = []

    def plan_changes(self, filters: tuple[str, ...]) -> tuple[list[str], list[str]]:
        """Return the filters to subscribe to and to unsubscribe from, given one desired filter per function.

        A filter that a wider one replaces is unsubscribed only after the wider one is granted, because a duplicate is
        better than a lost message.
        """
        if self._up_to_date and filters == self._desired:
            return [], []

        new_filters = Counter(filters) - Counter(self._desired)
        self._desired = filters
        self._up_to_date = True

        needed = [pattern for pattern in dict.fromkeys(filters) if pattern not in self._refused]
        if not self.has_identifiers:
            needed = [pattern for pattern in needed if not _is_covered_by_another(pattern, needed)]

        to_unsubscribe = []
        if self._granted.issuperset(needed):
            to_unsubscribe = [pattern for pattern in self._granted if pattern not in needed]
        for pattern in to_unsubscribe:
            self._granted.remove(pattern)
            del self._request_ids[pattern]

        to_subscribe = []
        for pattern in needed:
            serves_new_function = any(self._serves(pattern, added) for added in new_filters)
            if pattern not in self._request_ids or serves_new_function:
                to_subscribe.append(pattern)
        return to_subscribe, to_unsubscribe

    def repeat(self, topic_filter: str) -> None:
        """Treat a desired filter as new in the next `plan_changes()`."""
        self._desired = tuple(wanted for wanted in self._desired if wanted != topic_filter)
        self._up_to_date = False

    def _serves(self, topic_filter: str, desired: str) -> bool:
        return topic_filter == desired if self.has_identifiers else filter_covers(topic_filter, desired)

    def get_identifier(self, topic_filter: str) -> int:
        """Return the MQTT 5 subscription identifier of a filter, assigning one if necessary."""
        if topic_filter not in self._identified_filters:
            self._identified_filters.append(topic_filter)
        return self._identified_filters.index(topic_filter) + 1

    def resolve_identifiers(self, identifiers: Iterable[int]) -> tuple[str, ...]:
        """Return the filters with these subscription identifiers. The network thread calls this."""
        return tuple(
            self._identified_filters[number - 1]
            for number in identifiers
            if 0 < number <= len(self._identified_filters)
        )

    def on_subscribe_sent(self, topic_filter: str, message_id: int | None) -> None:
        self._request_ids[topic_filter] = message_id

    def on_suback(self, message_id: int, refused: str) -> list[str]:
        """Record the broker's response, and return the desired filters that it applies to."""
        subscribed = next((name for name, number in self._request_ids.items() if number == message_id), None)
        if subscribed is None:
            return []

        self._up_to_date = False
        if refused:
            self._refused.add(subscribed)
            return [subscribed]
        self._granted.add(subscribed)
        return [desired for desired in dict.fromkeys(self._desired) if self._serves(subscribed, desired)]

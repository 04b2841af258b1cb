"""Keep the subscriptions of devices to topics that they may not read, in order to report each withheld message.

A function that is only called, such as a valve, still has a topic, which nobody publishes to. Refusing its subscription
would report a problem where nothing is lost. So the broker grants it, as Mosquitto does, and delivers nothing.
"""

from __future__ import annotations

from typing import Any

from edgewater.protocol.topic_filters import filters_overlap
from edgewater_server.ca.subject_names import is_device

from .subscriber_queues import SubscriberCache

__all__ = ["WithheldSubscriptions", "describe_missing_grant", "is_function_subscription"]


def is_function_subscription(name: str, topic_filter: str) -> bool:
    """Return True if an `on_topic` function may be behind this subscription by the holder of a certificate."""
    return is_device(name) and not topic_filter.startswith("$") and not filters_overlap(topic_filter, "edgewater/#")


def describe_missing_grant(name: str) -> str:
    return f"to which it subscribes; allow it with grants = '{name} read TOPIC' in [mqtt]"


class WithheldSubscriptions:
    """The sessions of each such filter. They are compared by identity, because a client id is reused."""

    def __init__(self) -> None:
        self.by_filter: dict[str, list[tuple[Any, int]]] = {}
        self._cache: SubscriberCache[Any] = SubscriberCache()

    def add(self, topic_filter: str, session: Any) -> None:
        self.remove(topic_filter, session)
        self.by_filter.setdefault(topic_filter, []).append((session, 0))
        self._cache.on_subscription_changed(topic_filter, subscribed=True)

    def remove(self, topic_filter: str, session: Any) -> None:
        if topic_filter not in self.by_filter:
            return

        remaining = [entry for entry in self.by_filter.pop(topic_filter) if entry[0] is not session]
        if remaining:
            self.by_filter[topic_filter] = remaining
        self._cache.on_subscription_changed(topic_filter, subscribed=bool(remaining))

    def find_subscribers(self, topic: str) -> list[str]:
        """Return the names of the devices from which a message on `topic` is withheld."""
        return [session.username for session, _ in self._cache.subscribers(topic, self.by_filter)]

"""Keep the subscriptions of all clients, and find those that match a topic. No I/O.

Limits: the subscribers of topics are cached, in CACHED_BYTES_MAX.
"""

from collections.abc import Callable, Collection
from functools import lru_cache
from sys import getsizeof
from typing import NamedTuple

from edgewater.limits import MIB
from edgewater.protocol.topic_filters import filter_matches
from edgewater.system.cache_budget import ENTRY_BYTES, CacheBudget

from .wire.fields import encode_varint
from .wire.incoming import Subscription
from .wire.properties import Property

_FILTER_CHARACTERS_MAX = 1024
CACHED_BYTES_MAX = 32 * MIB
_CACHED_CHARACTERS_MAX = 512
"""Longer topics are not cached, because anonymous clients can choose topics of up to 65,535 characters."""


class Delivery(NamedTuple):
    """How a subscriber gets a message. `properties` has the encoded subscription identifiers."""

    qos: int = 1
    keeps_retain: bool = False
    properties: bytes = b""


class Match[T](NamedTuple):
    """A subscriber of a topic. `own_delivery` is for the messages that it publishes itself, if it wants them."""

    subscriber: T
    delivery: Delivery
    own_delivery: Delivery | None


def has_wildcard(topic_filter: str) -> bool:
    return "+" in topic_filter or "#" in topic_filter


def is_valid_filter(topic_filter: str) -> bool:
    if not 0 < len(topic_filter) <= _FILTER_CHARACTERS_MAX or "#" in topic_filter[:-1]:
        return False
    return all(len(level) == 1 for level in topic_filter.split("/") if has_wildcard(level))


@lru_cache(maxsize=256)
def combine_subscriptions(subscriptions: tuple[Subscription, ...]) -> Delivery:
    """Return the one delivery that satisfies all these subscriptions of a client."""
    identifiers = sorted({subscription.identifier for subscription in subscriptions} - {0})
    return Delivery(
        qos=min(1, max(subscription.qos for subscription in subscriptions)),
        keeps_retain=any(subscription.retain_as_published for subscription in subscriptions),
        properties=b"".join(Property.SUBSCRIPTION_ID.encode(encode_varint(number)) for number in identifiers),
    )


class SubscriptionTable[T]:
    """The subscriptions of subscribers of type `T`. Its length is the number of different filters.

    Each device subscribes to its own topic, so exact filters are looked up directly and only wildcards are scanned.
    """

    def __init__(self, may_read: Callable[[T, str], bool] = lambda _subscriber, _topic: True) -> None:
        self._may_read = may_read
        self._by_filter: dict[str, dict[T, Subscription]] = {}
        self._by_subscriber: dict[T, set[str]] = {}
        self._wildcard_filters: dict[str, None] = {}
        self._cache: dict[str, tuple[Match[T], ...]] = {}
        self._shared_matches: dict[tuple[Match[T], ...], tuple[Match[T], ...]] = {}
        self._budget = CacheBudget(CACHED_BYTES_MAX, [self._cache, self._shared_matches])

    def __len__(self) -> int:
        return len(self._by_filter)

    def __contains__(self, topic_filter: str) -> bool:
        return topic_filter in self._by_filter

    def get_filters(self, subscriber: T) -> Collection[str]:
        return self._by_subscriber.get(subscriber, ())

    def add(self, subscriber: T, subscription: Subscription) -> None:
        """Add a subscription, or replace the subscriber's one with the same filter."""
        self._by_filter.setdefault(subscription.filter, {})[subscriber] = subscription
        self._by_subscriber.setdefault(subscriber, set()).add(subscription.filter)
        if has_wildcard(subscription.filter):
            self._wildcard_filters[subscription.filter] = None
        self._invalidate(subscription.filter)

    def remove(self, subscriber: T, topic_filter: str) -> bool:
        """Remove a subscription. Return False if it does not exist."""
        if topic_filter not in self.get_filters(subscriber):
            return False

        self._by_subscriber[subscriber].remove(topic_filter)
        del self._by_filter[topic_filter][subscriber]
        if not self._by_filter[topic_filter]:
            del self._by_filter[topic_filter]
            self._wildcard_filters.pop(topic_filter, None)
        self._invalidate(topic_filter)
        return True

    def remove_subscriber(self, subscriber: T) -> None:
        for topic_filter in list(self.get_filters(subscriber)):
            self.remove(subscriber, topic_filter)
        self._by_subscriber.pop(subscriber, None)

    def clear_cache(self) -> None:
        """Call this when the answers of `may_read` change."""
        self._budget.clear()

    def _invalidate(self, topic_filter: str) -> None:
        if has_wildcard(topic_filter):
            self._budget.clear()
        else:
            self._cache.pop(topic_filter, None)

    def find_matches(self, topic: str) -> tuple[Match[T], ...]:
        """Return each subscriber of the topic once, if it may read it."""
        matches = self._cache.get(topic)
        if matches is None:
            matches = self._scan(topic)
            if len(topic) <= _CACHED_CHARACTERS_MAX and self._budget.admit():
                matches = self._add_to_cache(topic, matches)
        return matches

    def _add_to_cache(self, topic: str, matches: tuple[Match[T], ...]) -> tuple[Match[T], ...]:
        # Most topics have the same subscribers, by wildcards. Those of an exact filter are not shared, because they
        # would outlive their subscription there.
        is_shared = topic not in self._by_filter
        if not is_shared or matches not in self._shared_matches:
            self._budget.charge(ENTRY_BYTES + getsizeof(matches) + sum(map(getsizeof, matches)))
        if is_shared:
            matches = self._shared_matches.setdefault(matches, matches)

        self._budget.charge(ENTRY_BYTES + getsizeof(topic))
        self._cache[topic] = matches
        return matches

    def _scan(self, topic: str) -> tuple[Match[T], ...]:
        wildcards = [topic_filter for topic_filter in self._wildcard_filters if filter_matches(topic_filter, topic)]
        by_subscriber: dict[T, list[Subscription]] = {}
        for topic_filter in (topic, *wildcards):
            for subscriber, subscription in self._by_filter.get(topic_filter, {}).items():
                by_subscriber.setdefault(subscriber, []).append(subscription)

        matches = []
        for subscriber, subscriptions in by_subscriber.items():
            if self._may_read(subscriber, topic):
                local = tuple(subscription for subscription in subscriptions if not subscription.no_local)
                own_delivery = combine_subscriptions(local) if local else None
                matches.append(Match(subscriber, combine_subscriptions(tuple(subscriptions)), own_delivery))
        return tuple(matches)

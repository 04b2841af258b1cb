"""Route published messages to their subscribers, as far as the ACL allows.

All levels of QoS, both versions of MQTT and wills take the same path, in runs of messages from one sender. A single
message is a run of one. No run waits here: it is in the queues and sessions when `publish_run()` returns, and so before
its sync can be requested. A denied message is dropped and reported.

A function that is only called, such as a valve, still subscribes to a topic, which nobody publishes to. Refusing that
would report a problem where nothing is lost. So the subscription is granted, as in Mosquitto, and each message that is
withheld from it is reported.

Limits: there are at most _FILTERS_MAX different filters. Subscriptions are granted at most QoS 1.
"""

import logging
import time
from collections import defaultdict
from collections.abc import Collection, Sequence

from edgewater.errors import quote_value
from edgewater.protocol.dead_letter_records import TokenBucket
from edgewater.protocol.topic_filters import filter_matches, filters_overlap
from edgewater_server.fleet.ca.subject_names import is_device

from .acl import AccessControlList, Action
from .denied_publishes import DenialTracker
from .retained_messages import RetainedMessages
from .sensor_acl import describe_allowed_topics, is_routine_denial
from .subscriber_queues import Offer, Subscriber
from .subscriptions import SubscriptionTable, combine_subscriptions, is_valid_filter
from .wire.fields import Reason
from .wire.incoming import Message, Subscription

_log = logging.getLogger(__name__)
_FILTERS_MAX = 50_000
_CLOCK_STEP_US_MIN = 100_000
"""If the last time of arrival is further ahead than this, the clock was set back."""


class Router:
    """The subscriptions and retained messages of one broker."""

    def __init__(self, access: AccessControlList, denials: DenialTracker, retained_bytes_max: int) -> None:
        self._access = access
        self._sensors: Collection[str] = ()
        self._denials = denials
        self.subscriptions: SubscriptionTable[Subscriber] = SubscriptionTable(self._may_read)
        self.withheld: SubscriptionTable[Subscriber] = SubscriptionTable()
        self.retained = RetainedMessages(retained_bytes_max)
        self._retained_log = TokenBucket(1 / 60, 1)
        self.received = 0
        self.received_bytes = 0
        self._next_arrival_us = 0

    # Access

    def set_access(self, access: AccessControlList, sensors: Collection[str]) -> None:
        """Replace the ACL. `sensors` are the users with a password."""
        self._access = access
        self._sensors = sensors
        self.subscriptions.clear_cache()

    def is_permitted(self, user: str | None, action: Action, topic: str) -> bool:
        """Return True if the ACL allows the action, without reporting a denial."""
        return user is None or not self._access.denies(user, action, topic)

    def allows(self, user: str | None, action: Action, topic: str) -> bool:
        """Return True if the ACL allows the action. A denial is counted and reported unless it is routine."""
        if user is None or not self._access.denies(user, action, topic):
            return True

        if user not in self._sensors:
            self._denials.record_denial(user, action, topic)
        elif action == "publish to" and self._access.is_command(topic):
            self._denials.record_denial(user, action, topic, "which is the command of another device's control")
        elif not is_routine_denial(action, topic):
            self._denials.record_denial(user, action, topic, describe_allowed_topics(user))
        return False

    def _may_publish(self, user: str | None, message: Message) -> bool:
        # Tasmota publishes an empty command to itself at each connection, and works as well without it.
        if not message.payload and message.topic.endswith("/POWER") and self.is_permitted(user, "read", message.topic):
            return self.is_permitted(user, "publish to", message.topic)
        return self.allows(user, "publish to", message.topic)

    def _may_read(self, subscriber: Subscriber, topic: str) -> bool:
        return self.is_permitted(subscriber.user, "read", topic)

    def _report_withheld(self, subscriber: Subscriber, topic: str) -> None:
        advice = f"to which it subscribes; allow it with grants = '{subscriber.user} read TOPIC' in [mqtt]"
        self._denials.record_denial(subscriber.user or "", "read", topic, advice)

    # Publishing

    def find_full_subscriber(self, topic: str, sender: Subscriber) -> Subscriber | None:
        """Return a subscriber for which the sender must wait before it publishes to this topic."""
        for subscriber, _, own_delivery in self.subscriptions.find_matches(topic):
            is_recipient = subscriber is not sender or own_delivery is not None
            if is_recipient and subscriber.is_full and subscriber.may_delay(topic):
                return subscriber
        return None

    def count_publishable(self, messages: Sequence[Message]) -> int:
        """Return how many messages may go together: the first, and those that surely need not wait."""
        if len(messages) == 1:
            return 1

        size_max = max(message.size for message in messages)
        find_matches = self.subscriptions.find_matches
        rooms: dict[Subscriber, int] = {}
        for index, message in enumerate(messages):
            for subscriber, _, _ in find_matches(message.topic):
                room = rooms[subscriber] if subscriber in rooms else subscriber.count_room(size_max)
                if room <= 0 and subscriber.may_delay(message.topic):
                    return max(1, index)
                rooms[subscriber] = room - 1
        return len(messages)

    def publish(self, message: Message, sender: Subscriber | None = None, *, at_us: int = 0) -> bool:
        """Publish a run of one. Return False if the sender may not publish it."""
        self.publish_run([message], sender, at_us=at_us)
        return not message.is_denied

    def publish_run(self, messages: Sequence[Message], sender: Subscriber | None, *, at_us: int = 0) -> None:
        """Pass messages to their subscribers, as of `at_us` or now. Mark those that the sender may not publish."""
        user = None if sender is None else sender.user
        arrived_s = time.monotonic()
        arrived_us = at_us or self._take_arrival_times(len(messages))
        find_matches = self.subscriptions.find_matches
        has_withheld = bool(self.withheld)

        offers: dict[Subscriber, list[Offer]] = defaultdict(list)
        for message in messages:
            topic = message.topic
            if topic.startswith("$"):
                continue  # These topics are a broker's own, but a Mosquitto bridge reports its state there.
            if user is not None and not self._may_publish(user, message):
                message.is_denied = True
                continue

            message.arrived_s = arrived_s
            message.arrived_us = arrived_us
            arrived_us += 1
            self.received += 1
            self.received_bytes += len(message.payload)
            if message.retain:
                self.retain(message)

            for subscriber, delivery, own_delivery in find_matches(topic):
                if subscriber is not sender:
                    offers[subscriber].append((message, delivery))
                elif own_delivery is not None:
                    offers[subscriber].append((message, own_delivery))
            if has_withheld:
                for match in self.withheld.find_matches(topic):
                    self._report_withheld(match.subscriber, topic)

        for subscriber, run in offers.items():
            subscriber.offer_run(run)

    def _take_arrival_times(self, count: int) -> int:
        """Return the first of `count` unused microseconds. Rows without a time of their own keep their order by it."""
        first_us = time.time_ns() // 1000
        if 0 < self._next_arrival_us - first_us < _CLOCK_STEP_US_MIN:
            first_us = self._next_arrival_us
        self._next_arrival_us = first_us + count
        return first_us

    def retain(self, message: Message) -> None:
        """Keep a message for later subscribers, or report that there is no space."""
        if self.retained.store(message):
            return

        text = (
            f"{quote_value(message.topic)} is not retained: {self.retained.describe_usage(time.monotonic())}; "
            "clear unused topics with empty retained messages, or raise retained_bytes_max in [mqtt]"
        )
        self._denials.record_drop(text)
        if self._retained_log.try_acquire(time.monotonic()):
            _log.warning("%s", text)

    # Subscribing

    def subscribe(self, subscriber: Subscriber, subscription: Subscription, *, has_certificate: bool) -> int:
        """Add a subscription, and return the code for SUBACK: the granted QoS or a failure."""
        topic_filter = subscription.filter
        if not is_valid_filter(topic_filter):
            return Reason.INVALID_FILTER
        if topic_filter.startswith("$share/"):
            return Reason.NO_SHARED_SUBSCRIPTIONS
        is_new = topic_filter not in self.subscriptions and topic_filter not in self.withheld
        if is_new and len(self.subscriptions) + len(self.withheld) >= _FILTERS_MAX:
            self._denials.record_drop(f"a subscription was refused: there are {_FILTERS_MAX:,} filters; use Mosquitto")
            return Reason.QUOTA_EXCEEDED

        if has_certificate and self._must_withhold(subscriber.user or "", topic_filter):
            self.withheld.add(subscriber, subscription)
            if retained := self.retained.find(topic_filter, time.monotonic()):
                self._report_withheld(subscriber, retained[0].topic)
        elif self.allows(subscriber.user, "subscribe to", topic_filter):
            self.subscriptions.add(subscriber, subscription)
        else:
            return Reason.NOT_AUTHORIZED
        return min(subscription.qos, 1)

    def _must_withhold(self, user: str, topic_filter: str) -> bool:
        """Return True if the filter is denied, and an `on_topic` function may be behind it."""
        if not is_device(user) or topic_filter.startswith("$") or filters_overlap(topic_filter, "edgewater/#"):
            return False
        return self._access.denies(user, "subscribe to", topic_filter)

    def send_retained(self, subscriber: Subscriber, subscription: Subscription, skipped: Collection[str] = ()) -> None:
        """Send the retained messages of a subscription, except for those that match one of the filters `skipped`."""
        delivery = combine_subscriptions((subscription,))._replace(keeps_retain=True)
        for message in self.retained.find(subscription.filter, time.monotonic()):
            is_skipped = any(filter_matches(topic_filter, message.topic) for topic_filter in skipped)
            if not is_skipped and self._may_read(subscriber, message.topic):
                subscriber.offer(message, delivery)

    def unsubscribe(self, subscriber: Subscriber, topic_filter: str) -> Reason:
        existed = self.subscriptions.remove(subscriber, topic_filter)
        existed |= self.withheld.remove(subscriber, topic_filter)
        return Reason.SUCCESS if existed else Reason.NO_SUBSCRIPTION

    def remove_subscriber(self, subscriber: Subscriber) -> None:
        self.subscriptions.remove_subscriber(subscriber)
        self.withheld.remove_subscriber(subscriber)

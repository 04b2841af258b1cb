"""Notice the messages that the broker accepts although no mapping or function subscribes to them.

Other subscribers do not count, because they store nothing in the lake. A user who misses a sensor's readings is also
likely to have one running.
"""

import time
from collections.abc import Sequence
from typing import Protocol

from edgewater.errors import quote_value
from edgewater.protocol.mqtt_url import MqttAddress
from edgewater.status.unread_topics import UnreadTopicEntry, UnreadTopicList, is_control_topic
from edgewater.system.network.listen_addresses import client_host

from .settings import MqttSettings
from .subscriber_queues import Subscriber
from .subscriptions import SubscriptionTable
from .wire.incoming import Connect, Message


class Sender(Protocol):
    address: str
    user: str | None
    client: Connect


class UnreadTopics:
    def __init__(self, subscriptions: SubscriptionTable[Subscriber], settings: MqttSettings) -> None:
        self._subscriptions = subscriptions
        self._settings = settings
        self._topics = UnreadTopicList()

    def record(self, messages: Sequence[Message], sender: Sender) -> None:
        """List the topics of a third party's messages that nothing reads. An empty payload only clears a topic."""
        for message in messages:
            topic = message.topic
            if self._has_reader(topic) or message.is_denied or not message.payload or is_control_topic(topic):
                continue

            entry = UnreadTopicEntry(topic=topic, sender=_describe_sender(sender), mapping="", broker="")
            # Scripts take a new client id for each message, so the id does not identify a source.
            self._topics.add(entry, sender.user or sender.address, time.monotonic())

    def list_entries(self, port: int) -> list[UnreadTopicEntry]:
        """Return the topics that still have no reader. `port` is the broker's main port."""
        for topic in list(filter(self._has_reader, self._topics.entries)):
            self._topics.discard(topic)
        return [entry | {"broker": self._format_url(port)} for entry in self._topics.list_current(time.monotonic())]

    def _has_reader(self, topic: str) -> bool:
        for match in self._subscriptions.find_matches(topic):  # noqa: SIM110 - this runs for each message
            if not match.subscriber.is_third_party:
                return True
        return False

    def _format_url(self, port: int) -> str:
        settings = self._settings
        if settings.local_port:
            return str(MqttAddress("127.0.0.1", settings.local_port))
        return str(MqttAddress(client_host(settings.host), port, bool(settings.identity)))


def _describe_sender(sender: Sender) -> str:
    if sender.user:
        return f"{sender.user} at {sender.address}"
    if sender.client.client_id:
        return f"client {quote_value(sender.client.client_id)} at {sender.address}"
    return sender.address

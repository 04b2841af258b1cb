"""Send the same random sequence of packets to Mosquitto and to the embedded broker, and compare what clients get.

After each step, every client reads up to a marker message, so nothing depends on timing. The brokers may differ only
in these ways, which docs/internals/mqtt-conformance.md also lists:

1. The embedded broker grants at most QoS 1, so Mosquitto is asked for no more.
2. For overlapping subscriptions, it sends one message. Mosquitto's copies are merged.
3. It acknowledges a message without subscribers with 0, where Mosquitto answers 0x10.
4. The retained messages for a new subscription come in another order.
5. It keeps to a Receive Maximum. Mosquitto 2.0.11 exceeds a small one or stalls, so it is not given any.
6. Subscribing again replaces all options [MQTT-3.8.4-3]. Mosquitto 2.0.11 keeps No Local and Retain As Published, so
   there the client unsubscribes first.
"""

import random
from collections import Counter
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from paho.mqtt.subscribeoptions import SubscribeOptions

from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_wire import MQTT_5, MQTT_311, Message, WireClient
from tests.support.services.servers import EmbeddedMqtt

STEPS = 600
NAMES = ("pump", "valve", "panel", "logger")
TOPICS = ("site", "site/a", "site/b", "site/a/flow", "site//flow", "site/", "/site", "Site/a", "site/küche 1")
FILTERS = (*TOPICS, "#", "+", "+/+", "/#", "+/a/#", "site/#", "site/+", "site/+/flow", "site/a/#")
MARKER_TOPIC = "end/of/the/step"
PACKET_BYTES_MAX = 1000
HOUR_S = 3600
PROPERTIES = {
    "PayloadFormatIndicator": 1,
    "MessageExpiryInterval": 5 * HOUR_S,
    "ContentType": "text/plain; größe",
    "ResponseTopic": "replies/1",
    "CorrelationData": b"\x00\xff",
    "UserProperty": [("unit", "°C"), ("empty", ""), ("unit", "K" * 130)],
}
NO_MATCHING_SUBSCRIBERS = 0x10
SHARED_SUBSCRIPTIONS_NOT_SUPPORTED = 0x9E
DISCONNECT_WITH_WILL = 0x04


class Scenario:
    """Random steps of a few clients. The steps depend on the seed alone, never on the broker's replies."""

    def __init__(self, port: int, seed: str, *, is_mosquitto: bool) -> None:
        self.history: list[str] = []
        self._port = port
        self._random = random.Random(seed)
        self._is_mosquitto = is_mosquitto
        self._clients: dict[str, WireClient] = {}
        self._limits: dict[str, dict[str, int]] = {}
        self._message_count = 0
        self._marker_sender = WireClient(port, MQTT_311)
        self._marker_sender.connect("markers")

    def step(self) -> tuple[str, list[int]]:
        """Take one step, and return its kind and the broker's reason codes."""
        name = self._random.choice(NAMES)
        weights = {self.connect: 1, self.leave: 1, self.subscribe: 6, self.unsubscribe: 2, self.publish: 8}
        (action,) = self._random.choices(list(weights), list(weights.values()))
        if name not in self._clients:
            action = self.connect
        return action.__name__, action(name) or []

    def connect(self, name: str) -> None:
        version = self._random.choice([MQTT_311, MQTT_5, MQTT_5])
        will = self._random.choice([None, self._draw_message(version, self._random.choice(TOPICS))])
        limits = {"ReceiveMaximum": self._random.randint(1, 3), "MaximumPacketSize": PACKET_BYTES_MAX}
        self._limits[name] = self._draw_properties(version, limits)
        if self._is_mosquitto:
            self._limits[name].pop("ReceiveMaximum", None)
        self.history.append(f"{name} connects with version {version}, {self._limits[name]} and the will {will}")

        previous = self._clients.get(name)
        client = self._clients[name] = WireClient(self._port, version)
        client.connect(name, will, **self._limits[name])
        if previous:
            previous.wait_closed()
        assert client.subscribe(MARKER_TOPIC, 1) == 1

    def leave(self, name: str) -> None:
        client = self._clients.pop(name)
        manner = self._random.choice(["breaks off", "disconnects", "disconnects with its will"])
        self.history.append(f"{name} {manner}")

        if manner == "disconnects":
            client.disconnect()
        elif manner == "disconnects with its will" and client.version == MQTT_5:
            client.disconnect(DISCONNECT_WITH_WILL)
        else:
            client.break_off()

    def subscribe(self, name: str) -> list[int]:
        client = self._clients[name]
        topic_filter = self._random.choice(FILTERS)
        options = min(self._random.randrange(3), 1 if self._is_mosquitto else 2)
        if client.version == MQTT_5:
            no_local, retain_as_published, retain_handling = (self._random.randrange(count) for count in (2, 2, 3))
            is_replaced = self._is_mosquitto and client.unsubscribe(topic_filter) == 0
            if is_replaced and retain_handling == SubscribeOptions.RETAIN_SEND_IF_NEW_SUB:
                retain_handling = SubscribeOptions.RETAIN_DO_NOT_SEND
            options |= no_local << 2 | retain_as_published << 3 | retain_handling << 4
        identifier = self._random.choice([1, 128, 16_384, 268_000_000]) + len(self.history)
        properties = self._draw_properties(client.version, {"SubscriptionIdentifier": identifier})

        self.history.append(f"{name} subscribes to {topic_filter} with options {options:06b} and {properties}")
        return [client.subscribe(topic_filter, options, **properties)]

    def unsubscribe(self, name: str) -> list[int]:
        topic_filter = self._random.choice(FILTERS)
        self.history.append(f"{name} unsubscribes from {topic_filter}")
        return [self._clients[name].unsubscribe(topic_filter)]

    def publish(self, name: str) -> list[int]:
        """Publish a burst. It has one QoS, because MQTT keeps the order only within a QoS."""
        client = self._clients[name]
        qos = self._random.randrange(3)
        reasons = []
        for topic in self._random.sample(TOPICS, self._random.randint(1, 5)):
            message = replace(self._draw_message(client.version, topic), qos=qos)
            repeats = self._random.randrange(2) if qos == 2 else 0
            self.history.append(f"{name} publishes {1 + repeats} times {message}")
            reasons.append(client.publish(message, repeats))
        return reasons

    def collect(self) -> dict[str, list[Message]]:
        """Return the messages that each client has got since the last call."""
        marker = Message(MARKER_TOPIC, b"%d" % len(self.history), qos=1)
        self._marker_sender.publish(marker)
        return {name: self._read_until(name, marker) for name in self._clients}

    def close(self) -> None:
        for client in (self._marker_sender, *self._clients.values()):
            client.close()

    def _read_until(self, name: str, marker: Message) -> list[Message]:
        """Acknowledge as late as possible, so that a broker that ignores Receive Maximum exceeds it."""
        client = self._clients[name]
        receive_maximum = self._limits[name].get("ReceiveMaximum", 65_535)
        while True:
            if len(client.unacknowledged) >= receive_maximum:
                client.ping()
                assert len(client.unacknowledged) == receive_maximum, f"{name} got more than its Receive Maximum"
                client.acknowledge()
            if any(replace(message, properties={}) == marker for message in client.received):
                break
            client.receive()
        client.acknowledge()
        # A packet that the broker has not read would turn the end of the connection into a reset.
        client.ping()

        messages = [normalize(message) for message in client.received if message.topic != MARKER_TOPIC]
        client.received.clear()
        return messages

    def _draw_message(self, version: int, topic: str) -> Message:
        self._message_count += 1
        text = b"message %d" % self._message_count
        (payload,) = self._random.choices([text, text.ljust(PACKET_BYTES_MAX), b""], [8, 1, 1])
        retain = self._random.random() < 0.4
        return Message(topic, payload, self._random.randrange(3), retain, self._draw_properties(version, PROPERTIES))

    def _draw_properties(self, version: int, candidates: dict[str, Any]) -> dict[str, Any]:
        if version == MQTT_311:
            return {}
        return {name: value for name, value in candidates.items() if self._random.random() < 0.5}


def normalize(message: Message) -> Message:
    """Round the expiry interval, which counts down, and sort the subscription identifiers, which have no order."""
    properties = dict(message.properties)
    properties["SubscriptionIdentifier"] = sorted(properties.get("SubscriptionIdentifier", []))
    if "MessageExpiryInterval" in properties:
        properties["MessageExpiryInterval"] = round(properties["MessageExpiryInterval"] / HOUR_S) * HOUR_S
    return replace(message, properties=properties)


def merge_copies(copies: list[Message]) -> list[Message]:
    """Merge the copies for overlapping subscriptions. A step has at most one message for each topic."""
    merged: dict[str, Message] = {}
    for copy in copies:
        earlier = merged.get(copy.topic)
        if earlier is None:
            merged[copy.topic] = copy
            continue

        identifiers = earlier.properties["SubscriptionIdentifier"] + copy.properties["SubscriptionIdentifier"]
        if copy.qos > earlier.qos:
            del merged[copy.topic]  # It takes its place among the messages of the higher QoS.
        merged[copy.topic] = replace(
            copy,
            qos=max(earlier.qos, copy.qos),
            retain=earlier.retain or copy.retain,
            properties=copy.properties | {"SubscriptionIdentifier": sorted(identifiers)},
        )
    return list(merged.values())


def sort_messages(messages: list[Message], kind: str) -> list[Message]:
    """Keep only the order that MQTT defines: that of live messages with the same QoS."""
    if kind == "subscribe":
        return sorted(messages, key=lambda message: message.topic)
    return sorted(messages, key=lambda message: message.qos)


@pytest.mark.parametrize("run", [0, *(pytest.param(run, marks=pytest.mark.extended) for run in range(1, 6))])
def test_clients_get_the_same_replies_and_messages_as_from_mosquitto(tmp_path: Path, seed: int, run: int) -> None:
    requires("mosquitto")
    deliveries: Counter[str] = Counter()
    with (
        # Without this line, a client of MQTT 3.1.1 gets the QoS of just one of its overlapping subscriptions.
        Mosquitto(tmp_path / "mosquitto", lines="allow_duplicate_messages true\n") as mosquitto,
        EmbeddedMqtt(tmp_path / "run") as embedded,
        closing(Scenario(mosquitto.port, f"{seed}/{run}", is_mosquitto=True)) as reference,
        closing(Scenario(embedded.port, f"{seed}/{run}", is_mosquitto=False)) as scenario,
    ):
        for _ in range(STEPS):
            kind, expected_reasons = reference.step()
            expected_messages = reference.collect()
            _, reasons = scenario.step()
            history = "\n".join(scenario.history[-30:])

            assert reasons == [0 if code == NO_MATCHING_SUBSCRIBERS else code for code in expected_reasons], history
            for name, messages in scenario.collect().items():
                expected = merge_copies(expected_messages[name])
                assert sort_messages(messages, kind) == sort_messages(expected, kind), f"{name}, after:\n{history}"
                deliveries[kind] += len(messages)

    assert all(deliveries[kind] for kind in ("publish", "subscribe", "leave", "connect")), deliveries


def test_connack_announces_what_the_broker_lacks(tmp_path: Path) -> None:
    with (
        EmbeddedMqtt(tmp_path, "--packet-bytes-max", "5000") as broker,
        closing(WireClient(broker.port, MQTT_5)) as client,
    ):
        properties = client.connect("", SessionExpiryInterval=HOUR_S, TopicAliasMaximum=10)

        assert properties.pop("AssignedClientIdentifier")
        assert properties == {"MaximumPacketSize": 5000, "SessionExpiryInterval": 0, "SharedSubscriptionAvailable": 0}
        assert client.subscribe("$share/group/site", 1) == SHARED_SUBSCRIPTIONS_NOT_SUPPORTED

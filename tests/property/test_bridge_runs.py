"""A bridge that reads runs gives the same records, acknowledgements and states as one that reads single messages."""

import random
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

import pytest

from edgewater.protocol.topics import LOG_BATCHES, batch_topic, hello_topic
from stream_jobs.ingest.mqtt_client.packets import encode_qos0_publish, encode_qos1_publish
from stream_jobs.ingest.mqtt_client.pinging_connection import PingingConnection
from tests.support.fakes.bridge_harness import BridgeHarness

PARTITIONS = 2
BURSTS = 6
BATCHES_PER_BURST = 60
COUNTERS = ("received", "appended", "duplicates", "gaps", "dead_letters", "durable_batches", "durable_rows")


@dataclass
class Outcome:
    pubacks: bytearray = field(default_factory=bytearray)
    after_each_append: list[tuple[Any, ...]] = field(default_factory=list)
    """Each time that the log has answered: the bytes of PUBACKs, the acknowledgements to devices and the states."""
    records: list[list[bytes]] = field(default_factory=list)
    counters: dict[str, int] = field(default_factory=dict)


def make_messages(harness: BridgeHarness, generator: random.Random) -> list[tuple[str, bytes]]:
    """Return the devices' next batches, among repeated, early and damaged ones."""
    messages = [(hello_topic(device.name), device.connect()) for device in harness.devices]
    for _ in range(BATCHES_PER_BURST):
        device = generator.choice(harness.devices)
        device.accepted += 1
        topic, batch = batch_topic(device.name), device.message(device.accepted)

        damaged = bytearray(batch)
        damaged[generator.randrange(60)] ^= 1
        odd_messages = [
            (topic, device.message(generator.randint(1, max(1, device.accepted - 1)))),
            (topic, device.message(device.accepted + 1)),
            (topic, bytes(damaged)),
            (topic, batch[: generator.randrange(60)]),
            (batch_topic("stranger"), batch),
        ]
        if generator.random() < 0.25:
            messages.append(generator.choice(odd_messages))
        messages.append((topic, batch))
    return messages


def encode_packets(messages: list[tuple[str, bytes]], generator: random.Random, version_5: bool) -> bytes:
    packets = []
    for packet_id, (topic, payload) in enumerate(messages, 1):
        if generator.random() < 0.2:
            packets.append(encode_qos0_publish(topic, payload, version_5=version_5))
        else:
            packets.append(encode_qos1_publish(topic.encode(), payload, packet_id, version_5=version_5))
    return b"".join(packets)


def run_bridge(seed: int, version: str, window_records: int, messages_per_read: int) -> Outcome:
    """Send the seed's traffic. The log answers when the window is full, and at the end of each burst."""
    generator = random.Random(seed)
    outcome = Outcome()
    with closing(BridgeHarness(seed, bridges=1, devices=6, partitions=PARTITIONS)) as harness:
        harness.turn(0)
        harness.turn(0)
        bridge = harness.bridges[0]
        bridge._window._records_max = window_records
        connection = PingingConnection("mqtt://127.0.0.1:1", "bridge", bridge.receive, version=version)
        client = connection._client

        def answer_appends() -> None:
            harness.producers[0].complete_all()
            harness.turn(0)
            states = [bridge._bridge_log.get_partition_state(number).dedup.to_bytes() for number in range(PARTITIONS)]
            outcome.after_each_append.append((len(outcome.pubacks), sorted(harness.to_devices), states))
            harness.deliver_to_devices()
            harness.check_now()

        with mock.patch.multiple(client, socket=object, fill_buffer=bool, send_packets=outcome.pubacks.extend):
            for _ in range(BURSTS):
                stream = encode_packets(make_messages(harness, generator), generator, version == "5")
                cut = generator.randrange(len(stream))
                for chunk in (stream[:cut], stream[cut:]):
                    client.incoming.add(chunk)
                    while connection.read(messages_per_read):
                        if not bridge._window.has_capacity:
                            answer_appends()
                answer_appends()

        harness.check_end()
        for number in range(PARTITIONS):
            outcome.records.append([record.value for record in harness.log.part(LOG_BATCHES, number).records])
        outcome.counters = {name: getattr(bridge._counters, name) for name in COUNTERS}
    return outcome


@pytest.mark.parametrize("window_records", [17, 4096])
@pytest.mark.parametrize("version", ["3.1.1", "5"])
def test_runs_and_single_messages_give_the_same_outcome(seed: int, version: str, window_records: int) -> None:
    singly = run_bridge(seed, version, window_records, messages_per_read=1)

    assert run_bridge(seed, version, window_records, messages_per_read=7) == singly
    assert run_bridge(seed, version, window_records, messages_per_read=512) == singly
    assert singly.counters["durable_batches"] == BURSTS * BATCHES_PER_BURST
    assert all(singly.counters.values())

"""Test the embedded broker's subscriber queues, without a network."""

import asyncio

import pytest

from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.brokers.mqtt_broker.subscriber_queues import SubscriberQueue
from edgewater_server.brokers.mqtt_broker.subscriptions import Delivery
from edgewater_server.brokers.mqtt_broker.wire.incoming import Connect, Message


class Client:
    """A fake connection with its queue and a manual clock."""

    def __init__(self, connect=None, **settings):
        self.packets = []
        self.drops = []
        self.is_writable = True
        self.now_s = 0.0
        self.queue = SubscriberQueue(
            self, connect or Connect(), None, MqttSettings(**settings), lambda: self.now_s, self.report_drop
        )

    def report_drop(self, topic, reason):
        self.drops.append(f"{topic}: {reason}")

    def send(self, packet):
        self.packets.append(packet)

    def offer(self, payload=b"x", qos=1, **fields):
        self.queue.offer(Message("t", payload, qos, **fields), Delivery(keeps_retain=True))

    @property
    def packet_ids(self):
        return [int.from_bytes(packet[5:7]) for packet in self.packets]


@pytest.mark.parametrize(("size", "start"), [(0, b"\x32\x05"), (122, b"\x32\x7f"), (123, b"\x32\x80\x01")])
def test_publish_uses_two_length_bytes_from_128(size, start):
    client = Client()
    client.offer(bytes(size))
    assert client.packets == [start + b"\x00\x01t\x00\x01" + bytes(size)]


def test_publish_for_qos_0_has_no_packet_id_and_sets_the_retain_flag():
    client = Client()
    client.offer(qos=0, retain=True)
    assert client.packets == [b"\x31\x04\x00\x01tx"]


def test_subscriber_that_keeps_up_gets_messages_without_queueing():
    client = Client()
    for _ in range(3):
        client.offer()
    assert client.packet_ids == [1, 2, 3]
    assert (client.queue.queued_bytes, client.queue.sent) == (0, 3)


@pytest.mark.parametrize("limit", [{"in_flight_max": 2}, {"connect": Connect(receive_maximum=2)}])
def test_messages_beyond_the_in_flight_limit_wait_in_order(limit):
    client = Client(**limit)
    for number, qos in enumerate([1, 1, 1, 0]):
        client.offer(bytes([number]), qos)
    client.queue.on_pubacks([99])
    assert [packet[-1] for packet in client.packets] == [0, 1]

    client.queue.on_pubacks([1])
    assert [packet[-1] for packet in client.packets] == [0, 1, 2, 3]


def test_packet_ids_wrap_around_and_skip_those_in_flight():
    client = Client()
    client.offer()
    for packet_id in range(2, 65536):
        client.offer()
        client.queue.on_pubacks([packet_id])
    client.offer()
    assert client.packet_ids[-2:] == [65535, 2]


@pytest.mark.parametrize("make_space", [lambda queue: queue.on_pubacks([1]), SubscriberQueue.close])
def test_full_queue_releases_its_publisher_once_there_is_space(make_space):
    async def scenario():
        client = Client(in_flight_max=1, queue_messages_max=1)
        client.offer()
        client.offer()
        resumed = asyncio.Event()
        client.queue.call_when_free(resumed.set)
        client.queue.send_queued()
        await asyncio.sleep(0)
        assert not resumed.is_set()

        make_space(client.queue)
        await asyncio.sleep(0)
        assert resumed.is_set()
        assert client.queue.queued_bytes == 0

    asyncio.run(scenario())


def test_queue_is_full_at_its_byte_limit():
    client = Client(queue_bytes_max=65536)
    client.is_writable = False
    client.offer(bytes(65534))
    assert not client.queue.is_full
    client.offer(b"")
    assert client.queue.is_full


def test_messages_that_cannot_wait_overfill_a_queue_up_to_a_limit_and_the_rest_is_reported():
    client = Client(queue_messages_max=2)
    client.is_writable = False
    for _ in range(10):
        client.offer(retain=True)
    assert (client.queue.queued_bytes, len(client.drops)) == (16, 2)


def test_stalled_subscriber_times_out_counting_from_its_last_progress():
    client = Client(in_flight_max=1, queue_messages_max=1, stall_timeout_s=5)
    client.offer()
    client.now_s = 1000.0
    client.offer()
    assert not client.queue.is_stalled, "time spent idle does not count"
    client.now_s = 1005.0
    assert client.queue.is_stalled


def test_queued_message_expires_or_is_sent_with_its_remaining_time():
    client = Client(Connect(is_version_5=True))
    client.is_writable = False
    client.offer(b"a", qos=0, expiry_s=5)
    client.offer(b"b", qos=0, expiry_s=9)

    client.now_s = 6.0
    client.is_writable = True
    client.queue.send_queued()

    assert client.packets == [b"\x30\x0a\x00\x01t\x05\x02\x00\x00\x00\x03b"]


def test_message_over_the_clients_packet_limit_is_reported_and_takes_no_place_in_flight():
    client = Client(Connect(client_id="panel", packet_bytes_max=10, receive_maximum=1))
    client.offer(b"four")
    client.offer(b"one")
    assert [len(packet) for packet in client.packets] == [10]
    assert client.drops == ["t: it accepts packets of 10 bytes, not 11"]

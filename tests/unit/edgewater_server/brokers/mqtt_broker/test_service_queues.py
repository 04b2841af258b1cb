"""Test which subscribers make a publisher wait, and which lose messages instead."""

import asyncio

import msgspec
import pytest

from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, parse_grants
from edgewater_server.brokers.mqtt_broker.connection import Credentials
from edgewater_server.brokers.mqtt_broker.service_queues import choose_queue_type
from edgewater_server.brokers.mqtt_broker.subscriber_queues import SubscriberQueue
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOSTS_FILE, Host
from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_packet, encode_publish
from tests.support.fakes.journaling_broker import (
    connect_mapping,
    list_journals,
    mapping,
    publish,
    run_broker,
    subscribe,
)

LIMITS = {"in_flight_max": 1, "queue_messages_max": 2, "stall_timeout_s": 3600}


async def flood(broker, topic):
    messages = [encode_publish(topic, b"%d" % number) for number in range(10)]
    await FakeSocket(broker).send(encode_connect("sensor") + b"".join(messages))


@pytest.mark.parametrize(
    ("client_id", "certificate", "topic", "is_service"),
    [
        ("edgewater-north-1a2b3c4d", None, "edgewater/batch/1/pump", True),
        ("edgewater-bridge-1a2b3c4d", None, "edgewater/hello/1/pump", True),
        ("edgewater-controller-1a2b", None, "edgewater/reported/pump", True),
        ("edgewater-mapping-plant", None, "plant/a", True),
        ("any", "service:bridge", "edgewater/batch/1/pump", True),
        ("any", "service/mapping", "plant/a", True),
        ("forwarder", None, "plant/a", False),
        ("forwarder", None, "edgewater/batch/1/pump", False),
        ("edgewater-pump-1a2b3c4d", None, "plant/a", False),
        ("edgewater-mapping-plant", "pump", "plant/a", False),
        ("any", "service:node-red", "plant/a", False),
    ],
)
def test_full_queue_delays_the_publisher_only_for_a_service(tmp_path, client_id, certificate, topic, is_service):
    async def scenario():
        async with run_broker(tmp_path, "", **LIMITS) as broker:
            broker.router.set_access(AccessControlList(parse_grants("%u read #")), ())
            credentials = Credentials(is_open_port=not certificate, certificate_name=certificate)
            subscriber = await subscribe(broker, topic, client_id, credentials, receive_maximum=1)
            await flood(broker, topic)
            assert broker.router.received == (3 if is_service else 10)

            for _ in range(10):
                await subscriber.send(encode_packet(0x40, subscriber.messages[-1].packet_id.to_bytes(2)))
            assert [int(message.payload) for message in subscriber.messages] == list(range(10 if is_service else 3))
            assert broker.refusals.status_fields()["dropped"] == (0 if is_service else 7)

    asyncio.run(scenario())


@pytest.mark.parametrize("is_cluster", [True, False])
def test_bridge_of_a_lost_host_is_cut_off_without_a_problem_of_its_own(tmp_path, monkeypatch, is_cluster):
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(tmp_path))
    if is_cluster:
        (tmp_path / HOSTS_FILE).parent.mkdir()
        (tmp_path / HOSTS_FILE).write_bytes(msgspec.json.encode([Host("first", "a:1"), Host("b", "b:1")]))

    async def scenario():
        async with run_broker(tmp_path, "", **LIMITS | {"stall_timeout_s": 0.1}) as broker:
            broker.router.set_access(AccessControlList(parse_grants("%u read #")), ())
            credentials = Credentials(certificate_name="service:bridge")
            await subscribe(broker, "edgewater/batch/1/pump", "any", credentials, receive_maximum=1)
            await flood(broker, "edgewater/batch/1/pump")
            while broker.router.received < 10:  # noqa: ASYNC110 - the broker has no event for this
                await asyncio.sleep(0.05)
            assert (broker.refusals.status_fields()["last_drop"] is None) == is_cluster

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("client_id", "topic", "window"),
    [
        ("edgewater-bridge-1a2b3c4d", "edgewater/batch/1/pump", 16_384),
        ("edgewater-mapping-other", "plant/a", 16_384),
        ("the mapping of up", "plant/a", 16_384),
        ("edgewater-pump-1a2b3c4d", "plant/a", 1000),
        ("forwarder", "edgewater/batch/1/pump", 1000),
    ],
)
def test_only_a_service_has_more_than_in_flight_max_in_flight(tmp_path, client_id, topic, window):
    async def scenario():
        is_journaled = client_id == "the mapping of up"
        async with run_broker(tmp_path, mapping() if is_journaled else "") as broker:
            reader = await (connect_mapping(broker) if is_journaled else subscribe(broker, topic, client_id))
            for _ in range(window // 500 + 2):
                publish(broker, *[topic] * 500)
                await reader.send(b"")
            assert len(reader.messages) == window

    asyncio.run(scenario())


def test_client_with_a_password_is_no_service_whatever_its_id():
    assert choose_queue_type(Credentials(uses_tls=True), "edgewater-mapping-plant") is SubscriberQueue


def test_each_slow_subscriber_is_named_once_while_the_journal_gets_every_message(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping(), **LIMITS) as broker:
            await subscribe(broker, "plant/#", "forwarder")
            await subscribe(broker, "plant/#", "")
            await flood(broker, "plant/a")
            assert list_journals(broker) == {"plant": ["plant/a"] * 10}
            return broker.refusals.status_fields()

    status = asyncio.run(scenario())
    unnamed, named = sorted(alert["text"] for alert in status["alarms"])
    assert "for 'auto-" in unnamed
    assert "for 'forwarder' at " in named
    assert "reads too slowly" in status["last_drop"]["text"]

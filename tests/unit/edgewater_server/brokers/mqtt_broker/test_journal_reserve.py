"""Test what a full journal still keeps, and which topic its report names."""

import asyncio
from collections import Counter

from edgewater_server.brokers.mqtt_broker import stored_session
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from tests.support.fakes.broker_socket import encode_packet
from tests.support.fakes.journaling_broker import connect_mapping, list_journals, mapping, run_broker

RECORD_BYTES = 128
CAPACITY = 2048
RESERVE = CAPACITY // 8
SHARE = RESERVE // 64


def run_small_broker(folder):
    return run_broker(folder, mapping(), journal_bytes_max=CAPACITY * RECORD_BYTES)


def send(broker, topic, count=1, record_bytes=RECORD_BYTES):
    payload = b"1" * (record_bytes - 36 - len(topic.encode()))
    for _ in range(count):
        broker.router.publish(Message(topic, payload, 1))


def count_kept(broker):
    return Counter(list_journals(broker)["plant"])


def read_problem(broker):
    (problem,) = broker.mappings.list_problems()
    return problem["text"]


async def acknowledge(client, numbers):
    for start in numbers[::500]:  # The broker sends only 1,000 messages ahead.
        messages = client.messages[start : min(start + 500, numbers.stop)]
        await client.send(b"".join(encode_packet(0x40, message.packet_id.to_bytes(2)) for message in messages))


def test_loop_keeps_the_whole_journal_but_leaves_a_quiet_topic_its_share_and_is_named(tmp_path):
    async def scenario():
        async with run_small_broker(tmp_path) as broker:
            send(broker, "plant/large")
            send(broker, "plant/loop", CAPACITY - 1 + SHARE + 1000)
            send(broker, "plant/large", record_bytes=SHARE * RECORD_BYTES + 1)
            send(broker, "plant/zähler", SHARE + 1)

            assert count_kept(broker) == {"plant/large": 1, "plant/loop": CAPACITY - 1 + SHARE, "plant/zähler": SHARE}
            assert "has lost 1,002 messages" in read_problem(broker)
            assert "at least 1,000 of them had the topic 'plant/loop'" in read_problem(broker)

    asyncio.run(scenario())


def test_restart_gives_no_new_share_and_keeps_the_rest_of_the_reserve(tmp_path):
    async def scenario():
        for _ in range(SHARE):
            async with run_small_broker(tmp_path) as broker:
                send(broker, "plant/loop", CAPACITY + RESERVE)
                send(broker, "plant/meter")

        async with run_small_broker(tmp_path) as broker:
            assert count_kept(broker) == {"plant/loop": CAPACITY + SHARE, "plant/meter": SHARE}
            assert "had the topic" not in read_problem(broker)

    asyncio.run(scenario())


def test_changing_topics_get_no_more_than_the_reserve_even_across_a_restart(tmp_path):
    async def scenario():
        for start in range(2):
            async with run_small_broker(tmp_path) as broker:
                for number in range(CAPACITY + 2 * RESERVE):
                    send(broker, f"plant/{start}/{number}")
                assert count_kept(broker).total() == CAPACITY + RESERVE

    asyncio.run(scenario())


def test_shares_are_renewed_only_below_half_the_limit(tmp_path):
    async def scenario():
        async with run_small_broker(tmp_path) as broker:
            send(broker, "plant/loop", 2 * CAPACITY)
            client = await connect_mapping(broker)
            down_to_half = CAPACITY // 2 + SHARE
            await acknowledge(client, range(down_to_half))
            send(broker, "plant/loop", CAPACITY)
            assert count_kept(broker).total() == CAPACITY

            await acknowledge(client, range(down_to_half, down_to_half + CAPACITY // 2 + 1))
            send(broker, "plant/loop", CAPACITY)
            assert count_kept(broker).total() == CAPACITY + SHARE

    asyncio.run(scenario())


def test_new_report_does_not_name_the_topic_of_an_expired_one(tmp_path, monkeypatch):
    async def scenario():
        async with run_small_broker(tmp_path) as broker:
            send(broker, "plant/loop", 2 * CAPACITY)
            with monkeypatch.context() as patch:
                patch.setattr(stored_session, "LOSS_REPORT_S", 0)
                send(broker, "plant/other", SHARE + 1)
            assert "at least 1 of them had the topic 'plant/other'" in read_problem(broker)

    asyncio.run(scenario())

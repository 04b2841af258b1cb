"""Test when the broker acknowledges a message by default, and what it does during a slow sync."""

import asyncio
import contextlib
import errno
import os
import random
import threading
from unittest import mock

import pytest

from edgewater_server.brokers.mqtt_broker import acknowledgement_queue, journal, service, stored_session
from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_packet, encode_string
from tests.support.fakes.journaling_broker import (
    connect_mapping,
    create_broker,
    list_journals,
    mapping,
    publish,
    run_broker,
    subscribe,
    tick,
)
from tests.support.faults.failing_files import watch_files
from tests.support.faults.power_disk import PowerDisk
from tests.support.wait import DEADLINE_S, until

PUBACK, PUBREC, PINGRESP = 0x40, 0x50, 0xD0
PINGREQ = b"\xc0\x00"


def encode_message(number, topic="plant/a", qos=1):
    return encode_packet(0x30 | qos << 1, encode_string(topic) + number.to_bytes(2) + b"\x00%d" % number)


async def connect(broker, client_id="sensor"):
    client = FakeSocket(broker)
    await client.send(encode_connect(client_id))
    client.received = b""
    return client


def list_replies(client):
    """Return the type and the packet id of each packet."""
    replies = []
    data = client.received
    while data:
        packet, data = data[: 2 + data[1]], data[2 + data[1] :]
        replies.append((packet[0], int.from_bytes(packet[2:4])))
    return replies


async def wait_for_replies(client, count):
    await asyncio.to_thread(until, lambda: len(list_replies(client)) >= count, what="the broker's replies")
    return list_replies(client)


@contextlib.contextmanager
def stall_syncs():
    """Yield a semaphore, each release of which lets one sync finish."""
    permits = threading.Semaphore(0)
    with mock.patch.object(journal, "sync_file_data", side_effect=lambda _: permits.acquire(timeout=2 * DEADLINE_S)):
        try:
            yield permits
        finally:
            permits.release(100)


def test_power_cut_keeps_an_acknowledged_message_in_the_journal_of_each_mapping(tmp_path, seed):
    generator = random.Random(seed)
    root = tmp_path / "disk"
    root.mkdir()

    async def scenario(disk):
        async with run_broker(root, mapping() + mapping("wide", "+/a")) as broker:
            sensor = await connect(broker)
            for number in range(1, 21):
                await sensor.send(encode_message(number, qos=generator.choice([1, 2])))
                await wait_for_replies(sensor, number)

                disk.cut(tmp_path / str(number), generator)
                for name in ("plant", "wide"):
                    content = journal.read_journal(tmp_path / str(number) / "journal" / f"{name}.journal")
                    assert (len(content.records), content.unreadable_bytes) == (number, 0)

    with PowerDisk(root) as disk, watch_files(root, disk.hook):
        asyncio.run(scenario(disk))


def test_power_cut_during_overlapping_runs_keeps_each_acknowledged_message(tmp_path, seed):
    generator = random.Random(seed)
    root = tmp_path / "disk"
    root.mkdir()
    topics = {number: generator.choice(["unmapped", "plant/a", "yard/a"]) for number in range(1, 301)}

    async def scenario(disk):
        async with run_broker(root, mapping() + mapping("yard", "yard/#")) as broker:
            sensors = [await connect(broker, f"sensor-{index}") for index in range(3)]
            for first in range(1, 301, 15):
                # Later runs arrive while the sync of an earlier one is under way.
                for index, sensor in enumerate(sensors):
                    numbers = range(first + 5 * index, first + 5 * index + 5)
                    await sensor.send(b"".join(encode_message(number, topics[number]) for number in numbers))
                await wait_for_replies(generator.choice(sensors), (first + 14) // 3)

                acknowledged = {number for sensor in sensors for _, number in list_replies(sensor)}
                disk.cut(tmp_path / str(first), generator)
                for name in ("plant", "yard"):
                    records = journal.read_journal(tmp_path / str(first) / "journal" / f"{name}.journal").records
                    kept = {int(journal.decode_message(record).payload) for record in records}
                    assert {number for number in acknowledged if topics[number] == f"{name}/a"} <= kept

    with PowerDisk(root) as disk, watch_files(root, disk.hook):
        asyncio.run(scenario(disk))


def test_run_is_in_the_file_when_its_sync_begins_and_waits_for_the_journals_of_all_its_topics(tmp_path):
    permits = threading.Semaphore(0)
    counts_at_syncs = []
    path = tmp_path / "journal" / "yard.journal"

    def hold_sync_of_yard(descriptor):
        if os.fstat(descriptor).st_ino == path.stat().st_ino:
            counts_at_syncs.append(len(journal.read_journal(path).records))
            permits.acquire(timeout=2 * DEADLINE_S)

    def encode_run(first):
        topics = ("unmapped", "plant/a", "yard/a", "yard/b")
        return b"".join(encode_message(number, topic) for number, topic in enumerate(topics, first))

    async def scenario():
        async with run_broker(tmp_path, mapping() + mapping("yard", "yard/#")) as broker:
            sensor = await connect(broker)
            with mock.patch.object(journal, "sync_file_data", hold_sync_of_yard):
                try:
                    await sensor.send(encode_run(1))
                    await asyncio.to_thread(until, lambda: counts_at_syncs, what="the first sync")
                    await sensor.send(encode_run(5))
                    await broker.mappings.sessions["plant"].maintenance.wait_until_idle()
                    await sensor.send(b"")
                    assert list_replies(sensor) == []

                    permits.release()
                    await asyncio.to_thread(until, lambda: len(counts_at_syncs) == 2, what="the second sync")
                    assert await wait_for_replies(sensor, 4) == [(PUBACK, number) for number in range(1, 5)]
                    assert counts_at_syncs == [2, 4]
                finally:
                    permits.release(100)
                assert await wait_for_replies(sensor, 8) == [(PUBACK, number) for number in range(1, 9)]

    asyncio.run(scenario())


def test_slow_sync_holds_acknowledgements_in_order_but_no_subscriber_ping_or_agent(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping() + mapping("wide", "+/batch/#")) as broker:
            sensor, agent = await connect(broker), await connect(broker, "agent")
            readers = [await subscribe(broker, "plant/#"), await connect_mapping(broker)]

            with stall_syncs() as permits:
                await sensor.send(encode_message(1) + encode_message(2, "unmapped"))
                await sensor.send(encode_message(3, qos=2) * 2 + encode_message(4) + PINGREQ)
                await agent.send(encode_message(1, "edgewater/batch/1/pump") + encode_message(2, "unmapped"))
                assert list_replies(sensor) == [(PINGRESP, 0)]
                assert list_replies(agent) == [(PUBACK, 1), (PUBACK, 2)]
                assert [len(reader.messages) for reader in readers] == [3, 3]

                # The messages that arrived during the first sync share the second.
                for expected in ([(PUBACK, 1), (PUBACK, 2)], [(PUBREC, 3), (PUBREC, 3), (PUBACK, 4)]):
                    sensor.received = b""
                    permits.release()
                    assert await wait_for_replies(sensor, len(expected)) == expected

    asyncio.run(scenario())


def test_client_with_too_many_messages_in_flight_waits_for_the_sync(tmp_path, monkeypatch):
    monkeypatch.setattr(acknowledgement_queue, "PACKET_IDS", 3)

    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            sensor = await connect(broker)
            with stall_syncs():
                await sensor.send(b"".join(map(encode_message, range(1, 11))))
                assert len(list_journals(broker)["plant"]) == 4
            assert await wait_for_replies(sensor, 10) == [(PUBACK, number) for number in range(1, 11)]

    asyncio.run(scenario())


def test_orderly_stop_acknowledges_the_messages_that_it_keeps(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            sensor = await connect(broker)
            with stall_syncs():
                await sensor.send(encode_message(1))
                await sensor.send(encode_message(2))
        assert list_replies(sensor)[:2] == [(PUBACK, 1), (PUBACK, 2)]

    asyncio.run(scenario())


@pytest.mark.parametrize("operation", ["write", "sync"])
def test_full_disk_is_reported_and_messages_are_acknowledged_and_wait_in_memory(tmp_path, operation):
    def refuse(call):
        if call.operation == operation:
            raise OSError(errno.ENOSPC, "No space left on device")
        return True

    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            sensor = await connect(broker)
            with watch_files(tmp_path, refuse):
                for number in (1, 2):
                    await sensor.send(encode_message(number))
                    await wait_for_replies(sensor, number)
                assert [problem["cause"] for problem in broker.mappings.list_problems()] == ["journal-unwritable"]

            await tick(broker)
            assert not broker.mappings.list_problems()
            assert len(journal.read_journal(tmp_path / "journal" / "plant.journal").records) == 2

    asyncio.run(scenario())


def test_status_is_written_during_a_slow_sync_and_reports_it(tmp_path, monkeypatch):
    monkeypatch.setattr(service, "_STATUS_INTERVAL_S", 0.01)
    monkeypatch.setattr(stored_session, "SLOW_SYNC_S", 0.1)
    monkeypatch.setattr(service, "handle_stop_signals_in_loop", handle_signals := mock.Mock())
    statuses = []
    monkeypatch.setattr(service.StatusFile, "write", lambda _, status: statuses.append(status))

    async def scenario():
        broker = create_broker(tmp_path, mapping())
        serving = asyncio.create_task(service._serve(None, broker, None))
        await asyncio.to_thread(until, lambda: statuses, what="the start")

        with stall_syncs():
            publish(broker, "plant/a")
            (problem,) = await asyncio.to_thread(until, lambda: statuses[-1].journal_problems, what="the problem")
            assert "sync of the journal of mapping plant, so its messages are not acknowledged" in problem["text"]
        await asyncio.to_thread(until, lambda: not statuses[-1].journal_problems, what="the end of the problem")

        _, stop = handle_signals.call_args.args
        stop()
        await serving

    asyncio.run(scenario())

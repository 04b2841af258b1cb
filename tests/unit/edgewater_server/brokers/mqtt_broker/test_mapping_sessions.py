"""Test how the mappings' stored sessions follow the settings, and who gets their messages."""

import asyncio

from edgewater_server.brokers.mqtt_broker import mapping_sessions
from stream_jobs.ingest.mqtt_client.packets import PublishRun, read_arrival_us
from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_packet, encode_string, encode_subscribe
from tests.support.fakes.journaling_broker import (
    connect_mapping,
    list_journals,
    mapping,
    publish,
    run_broker,
    save,
    tick,
)
from tests.support.faults.failing_files import watch_files


def test_first_start_journals_for_the_mappings_of_this_broker_but_never_the_batches_of_agents(tmp_path):
    elsewhere = mapping("other") + 'mqtt = "mqtt://127.0.0.1:1"\n'

    async def scenario():
        async with run_broker(tmp_path, mapping() + mapping("wide", "+/batch/#") + elsewhere) as broker:
            publish(broker, "plant/a", "edgewater/batch/1/pump", "oven/batch")
            publish(broker, "plant/b", qos=0)
            assert list_journals(broker) == {"plant": ["plant/a", "plant/b"], "wide": ["oven/batch"]}

    asyncio.run(scenario())


def test_client_with_the_mappings_id_but_without_the_key_gets_nothing_and_displaces_nobody(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            publish(broker, "plant/a")
            owner = await connect_mapping(broker)
            other = await connect_mapping(broker, key="guess")

            assert (owner.has_session, other.has_session, owner.is_closing()) == (True, False, False)
            assert (len(owner.messages), other.messages) == (1, [])

    asyncio.run(scenario())


def test_unacknowledged_message_is_repeated_after_a_restart_with_its_id_and_time(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            publish(broker, "plant/a", "plant/b")
            client = await connect_mapping(broker)
            first, second = client.messages
            await client.send(encode_packet(0x40, first.packet_id.to_bytes(2)))

        async with run_broker(tmp_path, mapping()) as broker:
            (repeated,) = (await connect_mapping(broker)).messages
        assert (second.duplicate, repeated.duplicate, repeated.packet_id) == (False, True, second.packet_id)
        assert read_arrival_us(repeated.properties) == read_arrival_us(second.properties) > 0
        (start_id, number), *later_ids = (PublishRun.of(each).read_message_id(0) for each in (first, second, repeated))
        assert later_ids == [(start_id, number + 1)] * 2

    asyncio.run(scenario())


def test_retained_message_is_journaled_once_across_a_new_mapping_a_reconnection_and_a_wider_filter(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, "") as broker:
            publish(broker, "plant/a", "hall/a", retain=True)
            save(tmp_path, mapping())
            for topic in ("plant/#", "plant/#", "+/a"):
                await connect_mapping(broker, topic)
            publish(broker, "plant/b")
            assert list_journals(broker) == {"plant": ["plant/a", "hall/a"]}

    asyncio.run(scenario())


def test_backlog_follows_a_rename_outlasts_invalid_settings_and_goes_with_its_mapping(tmp_path, monkeypatch):
    monkeypatch.setattr(mapping_sessions, "REMOVAL_DELAY_S", 0)

    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            publish(broker, "plant/a")
        async with run_broker(tmp_path, "[[mappings") as broker:
            await tick(broker)
            publish(broker, "plant/b")

        async with run_broker(tmp_path, mapping("works")) as broker:
            save(tmp_path, mapping("works", "hall/#"))
            await tick(broker)
            publish(broker, "hall/c")
            assert list_journals(broker) == {"works": ["plant/a", "plant/b", "hall/c"]}

            save(tmp_path, "")
            await tick(broker)
            assert "journal with 3 messages is deleted" in str(broker.refusals.status_fields())
        assert not list((tmp_path / "journal").iterdir())

    asyncio.run(scenario())


def test_journal_is_synced_only_for_a_message_that_outlasts_two_ticks(tmp_path):
    operations = []

    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            client = await connect_mapping(broker)
            with watch_files(tmp_path, lambda call: operations.append(call.operation) or True):
                for _ in range(3):
                    publish(broker, "plant/a")
                    await tick(broker)
                    await client.send(encode_packet(0x40, client.messages[-1].packet_id.to_bytes(2)))

                publish(broker, "plant/b")
                for expected_syncs in (0, 1, 1):
                    await tick(broker)
                    assert operations.count("sync") == expected_syncs

    asyncio.run(scenario())


def test_flood_waits_for_a_working_mapping_and_each_puback_follows_its_write(tmp_path):
    flood = [encode_packet(0x32, encode_string("plant/a") + b"\x00\x01\x00" + b"%1000d" % n) for n in range(200)]

    async def scenario():
        async with run_broker(tmp_path, mapping(), journal_bytes_max=65536, stall_timeout_s=3600) as broker:
            client = await connect_mapping(broker)
            sensor = FakeSocket(broker)
            written = []
            sensor.write = lambda _data: written.append((tmp_path / "journal" / "plant.journal").read_bytes())
            await sensor.send(encode_connect("sensor") + b"".join(flood))
            assert b"plant/a" in written[0]
            assert len(client.messages) < 50

            for number in range(200):
                assert int(client.messages[number].payload) == number
                await client.send(encode_packet(0x40, client.messages[number].packet_id.to_bytes(2)))
            assert broker.mappings.list_problems() == []

    asyncio.run(scenario())


async def connect_outside_reader(broker, name="plant", *, is_clean=False, receive_maximum=0):
    client = FakeSocket(broker)
    await client.send(encode_connect(f"edgewater-mapping-{name}", is_clean=is_clean, receive_maximum=receive_maximum))
    await client.send(encode_subscribe("plant/#"))
    return client


def test_outside_reader_is_refused_only_under_the_name_of_a_journaled_mapping(tmp_path):
    elsewhere = mapping("other") + 'mqtt = "mqtt://127.0.0.1:1"\n'

    async def scenario():
        async with run_broker(tmp_path, mapping() + elsewhere) as broker:  # Its own mapping service is down.
            second = await connect_outside_reader(broker)
            admitted = [await connect_outside_reader(broker, name) for name in ("other", "plant-2024")]
            admitted.append(await connect_outside_reader(broker, is_clean=True))  # This could be an agent.
            publish(broker, "plant/a")
            await second.send(b"")

            assert (second.is_closing(), second.received[3]) == (True, 0x85)
            assert [len(client.messages) for client in admitted] == [1, 1, 1]
            assert "runs mapping plant beside `edgewater up`" in str(broker.refusals.status_fields())

    asyncio.run(scenario())


def test_earlier_reader_gets_what_came_before_the_journal_and_is_then_disconnected(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, "") as broker:
            reader = await connect_outside_reader(broker, receive_maximum=1)
            publish(broker, "plant/a", "plant/b")
            save(tmp_path, mapping())
            await tick(broker)
            publish(broker, "plant/c")

            for _ in range(2):
                await reader.send(b"")
                await tick(broker)
                assert not reader.is_closing()
                await reader.send(encode_packet(0x40, reader.messages[-1].packet_id.to_bytes(2)))
            await tick(broker)

            assert reader.is_closing()
            assert [message.topic for message in reader.messages] == ["plant/a", "plant/b"]
            assert list_journals(broker) == {"plant": ["plant/c"]}

    asyncio.run(scenario())


def test_removed_mapping_goes_to_an_outside_reader_once_its_own_service_has_left(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            owner = await connect_mapping(broker)
            save(tmp_path, "")
            await tick(broker)
            assert (await connect_outside_reader(broker)).is_closing()

            await owner.send(encode_packet(0xE0, b""))
            reader = await connect_outside_reader(broker)
            publish(broker, "plant/a")
            await reader.send(b"")
            assert (len(reader.messages), list_journals(broker)) == (1, {"plant": []})

    asyncio.run(scenario())

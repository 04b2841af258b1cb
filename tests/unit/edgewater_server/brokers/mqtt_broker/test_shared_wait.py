"""Test how long single messages wait for a shared sync, and that the wait loses and doubles nothing."""

import asyncio
import random
import shutil
from functools import partial
from unittest import mock

import pytest

from edgewater_server.brokers.mqtt_broker import journal
from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_packet, encode_string
from tests.support.fakes.journaling_broker import connect_mapping, mapping, run_broker, save, subscribe
from tests.support.fakes.manual_loop import ManualLoop
from tests.support.faults.failing_files import watch_files
from tests.support.faults.power_disk import PowerDisk

PUBACK, PUBREC, UNSUBACK = 0x40, 0x50, 0xB0
DISCONNECT = b"\xe0\x00"
LONG_PAUSE_S = 10


class Sensor(FakeSocket):
    """A client with a persistent session. Each message's payload is its packet id."""

    def __init__(self, broker, client_id="sensor", will=()):
        super().__init__(broker)
        self.in_flight = {}
        """For each unacknowledged number, a future for the seconds until its acknowledgement, and when it was sent."""
        self.acknowledgements = 0
        self._loop = asyncio.get_running_loop()
        self.feed(encode_connect(client_id, will=will, is_clean=False))

    def publish(self, number, topic="plant/a", *, qos=1, dup=False, retain=False, padding=0):
        acknowledged, _ = self.in_flight.setdefault(number, (self._loop.create_future(), self._loop.time()))
        body = encode_string(topic) + (number.to_bytes(2) if qos else b"") + b"\x00%*d" % (padding, number)
        self.feed(encode_packet(0x30 | dup << 3 | qos << 1 | retain, body))
        return acknowledged

    def write(self, data):
        while data:
            packet, data = data[: 2 + data[1]], data[2 + data[1] :]
            if packet[0] not in (PUBACK, PUBREC):
                continue
            self.acknowledgements += 1
            if (number := int.from_bytes(packet[2:4])) in self.in_flight:
                acknowledged, sent_at_s = self.in_flight.pop(number)
                acknowledged.set_result(self._loop.time() - sent_at_s)


@pytest.fixture
def syncs():
    with mock.patch.object(journal, "sync_file_data") as sync, mock.patch.object(journal, "sync_folder"):
        yield sync


def run(scenario, sync_s=0.0):
    return asyncio.run(scenario, loop_factory=partial(ManualLoop, sync_s))


def about(seconds):
    return pytest.approx(seconds, abs=0.002)


async def connect_paused(broker, *client_ids):
    sensors = [Sensor(broker, client_id) for client_id in client_ids]
    await asyncio.sleep(LONG_PAUSE_S)
    return sensors


def read_payloads(folder, name="plant"):
    """Return the payloads that a broker would find in the journal if this one were killed now."""
    records = journal.read_journal(folder / "journal" / f"{name}.journal").records
    return [journal.decode_message(record).payload.decode().strip() for record in records]


def read_numbers(folder, name="plant"):
    return list(map(int, read_payloads(folder, name)))


@pytest.mark.usefixtures("syncs")
@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize(("pause_s", "wait_s"), [(0.04, 0), (0.15, 0.015), (2, 0.2), (3, 0.25), (600, 0.25)])
def test_message_waits_a_tenth_of_the_pause_since_the_connack_or_the_last_acknowledgement(
    tmp_path, qos, pause_s, wait_s
):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            sensor = Sensor(broker)
            for number in (1, 2):
                await asyncio.sleep(pause_s)
                assert await sensor.publish(number, qos=qos) == about(wait_s)

            await asyncio.sleep(LONG_PAUSE_S)
            assert await sensor.publish(3, "unmapped", qos=qos) == 0
            await asyncio.sleep(pause_s)
            assert await sensor.publish(4, qos=qos) == about(wait_s)

    run(scenario())


@pytest.mark.usefixtures("syncs")
def test_slow_login_does_not_count_as_a_pause(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            with mock.patch.object(broker, "admit") as admit:
                sensor = Sensor(broker)
            await asyncio.sleep(0.9)
            broker.admit(*admit.call_args.args)
            assert await sensor.publish(1) == 0

    run(scenario())


@pytest.mark.usefixtures("syncs")
@pytest.mark.parametrize("pause_s", [0, 0.02, 0.051, 0.15, 1])
def test_sender_that_blocks_and_pauses_keeps_85_percent_of_its_rate(tmp_path, pause_s):
    sync_s = 0.002
    count = 50

    async def scenario():
        loop = asyncio.get_running_loop()
        async with run_broker(tmp_path, mapping()) as broker:
            sensor = Sensor(broker)
            started_s = loop.time()
            for number in range(1, count + 1):
                await asyncio.sleep(pause_s)
                await sensor.publish(number)
            return loop.time() - started_s

    assert count * (pause_s + sync_s) / run(scenario(), sync_s) >= 0.85


def test_hundred_sensors_with_ten_messages_a_second_need_about_three_syncs_a_second(tmp_path, seed, syncs):
    generator = random.Random(seed)
    numbers = list(range(1, 601))

    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            sensors = await connect_paused(broker, *(f"room-{index}" for index in range(100)))
            acknowledgements = []
            for number in numbers:
                await asyncio.sleep(generator.expovariate(10))
                acknowledgements.append(sensors[number % 100].publish(number))
            assert max(await asyncio.gather(*acknowledgements)) == about(0.25)
            assert read_numbers(tmp_path) == numbers

    run(scenario())
    assert syncs.call_count < len(numbers) / 3


def test_earliest_deadline_syncs_the_messages_of_all_sensors_and_mappings(tmp_path, syncs):
    async def scenario():
        async with run_broker(tmp_path, mapping() + mapping("yard", "yard/#")) as broker:
            early, late = await connect_paused(broker, "early", "late")
            hurried = Sensor(broker, "hurried")
            await asyncio.sleep(0.5)
            acknowledgements = early.publish(1, "yard/a"), hurried.publish(2), late.publish(3)
            assert await asyncio.gather(*acknowledgements) == [about(0.05)] * 3
            assert syncs.call_count == 2

    run(scenario())


@pytest.mark.usefixtures("syncs")
@pytest.mark.parametrize("topic", ["plant/b", "unmapped"])
def test_second_message_in_flight_ends_the_wait(tmp_path, topic):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            (sensor,) = await connect_paused(broker, "sensor")
            assert await asyncio.gather(sensor.publish(1), sensor.publish(2, topic)) == [0, 0]

    run(scenario())


@pytest.mark.usefixtures("syncs")
def test_only_the_mapping_waits_and_gets_its_messages_in_order(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping(topic="#")) as broker:
            reader, panel = await connect_mapping(broker, "#"), await subscribe(broker, "plant/#")
            sensor, beacon, agent, control = await connect_paused(
                broker, "sensor", "beacon", "edgewater-pump-1", "edgewater-alarms-1"
            )

            def list_received(client):
                return [int(message.payload) for message in client.messages]

            beacon.publish(1, qos=0)
            sensor.publish(2)
            beacon.publish(3, qos=0)
            assert await agent.publish(4, "edgewater/batch/1/pump") == 0
            await asyncio.sleep(0.1)
            assert (list_received(panel), list_received(reader)) == ([1, 2, 3], [1])

            assert await control.publish(5, "plant/a/set") == 0
            assert list_received(reader) == [1, 2, 3, 5]
            assert await agent.publish(6) == 0

    run(scenario())


@pytest.mark.usefixtures("syncs")
@pytest.mark.parametrize("sync_s", [0, 2])
@pytest.mark.parametrize("interval_s", [0.05, LONG_PAUSE_S])
def test_sender_that_resends_after_a_second_gets_each_row_once(tmp_path, interval_s, sync_s):
    numbers = list(range(1, 101))

    async def deliver(sensor, number):
        acknowledged = sensor.publish(number)
        while not (await asyncio.wait([acknowledged], timeout=1))[0]:
            sensor.publish(number, dup=True)

    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            (sensor,) = await connect_paused(broker, "sensor")
            async with asyncio.TaskGroup() as deliveries:
                for number in numbers:
                    deliveries.create_task(deliver(sensor, number))
                    await asyncio.sleep(interval_s)
            assert read_numbers(tmp_path) == numbers
            assert (sensor.acknowledgements >= 2 * len(numbers)) == (sync_s > 1)

    run(scenario(), sync_s)


@pytest.mark.usefixtures("syncs")
def test_resent_message_is_not_acknowledged_before_the_sync(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            sensor = Sensor(broker)
            await sensor.publish(1)
            sensor.publish(2)
            assert await sensor.publish(2, dup=True) == about(2)

    run(scenario(), sync_s=2)


@pytest.mark.usefixtures("syncs")
@pytest.mark.parametrize(
    ("ending", "expected"), [(DISCONNECT, ["1"]), (b"\xe0\x01\x04", ["1", "gone"])], ids=["orderly", "with will"]
)
def test_sensor_that_publishes_and_disconnects_at_once_loses_nothing(tmp_path, ending, expected):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            sensor = Sensor(broker, will=("plant/state", "gone"))
            await asyncio.sleep(LONG_PAUSE_S)
            sensor.publish(1)
            sensor.feed(ending)
            assert read_payloads(tmp_path) == ["1"]

            await asyncio.sleep(0.001)
            assert read_payloads(tmp_path) == expected

    run(scenario())


@pytest.mark.usefixtures("syncs")
def test_orderly_stop_writes_and_acknowledges_a_waiting_message_at_once(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            (sensor,) = await connect_paused(broker, "sensor")
            acknowledged = sensor.publish(1)
        assert (acknowledged.result(), read_numbers(tmp_path)) == (0, [1])

    run(scenario())


@pytest.mark.parametrize("is_power_cut", [False, True], ids=["kill", "power cut"])
def test_persistent_sessions_get_each_row_once_after_a_crash_during_the_wait(tmp_path, seed, is_power_cut):
    generator = random.Random(seed)
    root = tmp_path / "disk"
    root.mkdir()
    settings = mapping() + mapping("wide", "+/a")
    unacknowledged_at_crashes = {}

    async def send_and_crash(disk):
        async with run_broker(root, settings) as broker:
            reader = await connect_mapping(broker)
            sensors = await connect_paused(broker, *(f"room-{index}" for index in range(10)))
            for number in range(1, 21):
                generator.choice(sensors).publish(number, qos=generator.choice([1, 2]))
                await asyncio.sleep(generator.uniform(0.001, 0.2))

                image = tmp_path / str(number)
                if is_power_cut:
                    disk.cut(image, generator)
                else:
                    shutil.copytree(root, image)
                unacknowledged = [list(sensor.in_flight) for sensor in sensors]
                assert len(reader.messages) == number - sum(map(len, unacknowledged))
                unacknowledged_at_crashes[number] = unacknowledged

    async def restart_and_resend(image, unacknowledged):
        async with run_broker(image, settings) as broker:
            for index, numbers in enumerate(unacknowledged):
                sensor = Sensor(broker, f"room-{index}")
                await asyncio.gather(*(sensor.publish(number, dup=True) for number in numbers))

    with PowerDisk(root) as disk, watch_files(root, disk.hook):
        run(send_and_crash(disk))
    assert any(map(any, unacknowledged_at_crashes.values()))

    for last, unacknowledged in unacknowledged_at_crashes.items():
        image = tmp_path / str(last)
        with mock.patch.object(journal, "sync_file_data"):
            run(restart_and_resend(image, unacknowledged))
        for name in ("plant", "wide"):
            assert sorted(read_numbers(image, name)) == list(range(1, last + 1))


@pytest.mark.usefixtures("syncs")
def test_waiting_messages_count_towards_the_limit_and_go_to_all_journals_when_one_is_half_full(tmp_path):
    async def scenario():
        settings = mapping("wide", "+/a") + mapping() + mapping("last", "plant/a")
        async with run_broker(tmp_path, settings, journal_bytes_max=65536) as broker:
            first, second = await connect_paused(broker, "first", "second")
            waiting = first.publish(1, "plant/b", padding=20_000)
            assert broker.counters()["bytes_waiting"] > 20_000

            assert await asyncio.gather(waiting, second.publish(2, padding=20_000)) == [0, 0]
            assert [read_numbers(tmp_path, name) for name in ("wide", "plant", "last")] == [[2], [1, 2], [2]]

    run(scenario())


@pytest.mark.usefixtures("syncs")
def test_mapping_that_unsubscribes_gets_the_waiting_message_before_the_unsuback(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            reader = await connect_mapping(broker)
            (sensor,) = await connect_paused(broker, "sensor")
            reader.received = b""
            sensor.publish(1)
            reader.feed(encode_packet(0xA2, b"\x00\x01\x00" + encode_string("plant/#")))
            await asyncio.sleep(0.001)
            assert (len(reader.messages), reader.received[-6]) == (1, UNSUBACK)

    run(scenario())


@pytest.mark.usefixtures("syncs")
def test_retained_message_that_has_waited_does_not_wait_again_for_a_new_mapping(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            (sensor,) = await connect_paused(broker, "sensor")
            await sensor.publish(1, retain=True)
            save(tmp_path, mapping() + mapping("later"))
            broker.mappings.tick()
            await asyncio.sleep(0.001)
            assert read_numbers(tmp_path, "later") == [1]

    run(scenario())

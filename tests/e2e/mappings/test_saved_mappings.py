"""Test that saved mappings replace the running ones during traffic, and that each message still counts once."""

import asyncio
import itertools
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from types import SimpleNamespace

import msgspec
import pytest

from edgewater.status.ingest import MappingStatus
from edgewater.status.status_file import read_status
from edgewater.system.shared_files.last_good_files import version_of
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList
from edgewater_server.brokers.mqtt_broker.broker import EmbeddedBroker
from edgewater_server.brokers.mqtt_broker.journal import Journal, decode_message
from edgewater_server.brokers.mqtt_broker.mapping_sessions import SessionSource
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.stack.mapped_topics import MappedTopics
from stream_jobs.ingest.mappings.reloader import MappingReloader
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.stack_journal import JournalAccess
from tests.e2e.mappings.test_mapping import PARTITIONS, deduplicated
from tests.e2e.mappings.test_mapping_kafka import TOPIC, plant
from tests.support.ports import free_port, listens
from tests.support.required import requires
from tests.support.services.http import HttpCaller
from tests.support.services.log_thread import log_thread
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import EmbeddedMqtt
from tests.support.services.sparkplug import encode_metric, encode_payload
from tests.support.wait import DEADLINE_S, until

HOOK_KEY = "the-secret-of-the-hook"


def table(name, **keys):
    keys = {"name": name, "device": "{1}"} | keys
    return "[[mappings]]\n" + "".join(f'{key} = "{value}"\n' for key, value in keys.items() if value)


class Mappings:
    """The mapping service in a thread, and its settings file."""

    def __init__(self, directory, servers):
        self.directory = directory
        self.servers = servers
        self.file = directory / "edgewater.toml"
        self.http_port = free_port()

    @contextmanager
    def run(self, text, **options):
        self.file.write_text(text)
        settings = MappingSettings(
            bootstrap_servers=self.servers,
            run_dir=str(self.directory / "run"),
            partitions=PARTITIONS,
            flush_interval_s=0.05,
            http_port=self.http_port,
            log_timeout_s=DEADLINE_S,
            **options,
        )
        reloader = MappingReloader(self.file)
        service = MappingService(settings, reloader.mappings, reloader=reloader)
        with ThreadPoolExecutor(1) as thread:
            self._running = thread.submit(service.run)
            try:
                self.wait_until_running(text)
                yield
            finally:
                service.stop()
                self._running.result(DEADLINE_S)

    @property
    def status(self):
        if self._running.done():
            self._running.result()
        return msgspec.convert(read_status(self.directory / "run", "mapping") or {}, MappingStatus)

    def wait_until_running(self, text):
        version = version_of(text.encode()).hex()
        until(lambda: (status := self.status).config_version == version and status.ready, what="the saved version")

    def save(self, text):
        self.file.write_text(text)
        self.wait_until_running(text)

    def save_broken(self, text):
        """Return the problem that the status has then."""
        self.file.write_text(text)
        until(lambda: self.status.rejected_version == version_of(text.encode()).hex(), what="the rejection")
        until(lambda: self.status.ready, what="the last good version")
        (problem,) = self.status.find_problems("mapping")
        return str(problem)

    def wait_for_rows(self, count):
        until(lambda: self.status.durable_rows >= count, what=f"{count} rows")

    def read_rows(self):
        """Return the rows as (device, mapping, reading, value)."""
        host, port = self.servers.split(":")
        rows, letters, _ = deduplicated(SimpleNamespace(host=host, port=port))
        assert letters == []
        return Counter(
            (device, function.removeprefix("mapping."), *own) for device, _, function, *own in rows.elements()
        )


@pytest.fixture
def mappings(tmp_path):
    with log_thread(tmp_path / "log") as log:
        yield Mappings(tmp_path, log.bootstrap_servers)


@pytest.fixture
def broker(request, tmp_path):
    if getattr(request, "param", "mosquitto") == "embedded":
        broker = EmbeddedMqtt(tmp_path / "broker")
    else:
        requires("mosquitto")
        # Otherwise a message may arrive twice in the moment in which a mapping has its old and its new filter.
        broker = Mosquitto(tmp_path / "broker", lines="allow_duplicate_messages false")
    try:
        yield broker.start()
    finally:
        broker.stop()


@contextmanager
def traffic(*senders):
    """Call each sender with 0, 1, 2 and so on until the block ends. The yielded list has the numbers that were sent."""
    numbers = []
    done = threading.Event()

    def send():
        for number in itertools.count():
            for sender in senders:
                sender(number)
            numbers.append(number)
            if done.wait(0.01):
                return

    with ThreadPoolExecutor(1) as thread:
        sending = thread.submit(send)
        try:
            yield numbers
        finally:
            done.set()
            sending.result(DEADLINE_S)


@pytest.mark.parametrize("broker", ["embedded", pytest.param("mosquitto", marks=pytest.mark.extended)], indirect=True)
def test_edits_and_renames_during_traffic_count_each_message_of_every_source_once(mappings, broker, tmp_path):
    (tmp_path / "token").write_text(HOOK_KEY)

    def version(suffix, topic, prefix):
        return (
            table(f"mqtt{suffix}", topic=topic, prefix=prefix)
            + table(f"kafka{suffix}", kafka=TOPIC, device="kafka", prefix=prefix)
            + table(f"http{suffix}", http_token=f"file:{tmp_path / 'token'}", prefix=prefix)
        )

    with ExitStack() as stack:
        devices = stack.enter_context(MqttClient(broker.host, broker.port, "devices"))
        records = stack.enter_context(plant(mappings.servers))
        devices.publish("plant/mqtt", b'{"flow":-1}', retain=True)
        devices.publish("plant/fan", b'{"flow":-2}', retain=True)
        stack.enter_context(mappings.run(version("", "plant/mqtt", "a"), mqtt=broker.url))
        caller = stack.enter_context(HttpCaller(mappings.http_port))

        def post(number):
            answer = caller.request(
                "POST", "/plant/http", body=b'{"flow":%d}' % number, Authorization=f"Token {HOOK_KEY}"
            )
            assert answer.status == 204

        def publish(number):
            devices.publish("plant/mqtt", b'{"flow":%d}' % number)

        with traffic(publish, post, lambda _: records.write(1)) as numbers:
            for text in (version("", "plant/+", "b"), version("2", "plant/+", "c")):
                mappings.wait_for_rows(mappings.status.durable_rows + 30)
                mappings.save(text)
            assert "edgewater.toml:4: " in mappings.save_broken(version("2", "plant/#/x", "d"))
            mappings.wait_for_rows(mappings.status.durable_rows + 30)
        total = 3 * len(numbers) + 2
        mappings.wait_for_rows(total)
        status = mappings.status

    rows = mappings.read_rows()
    expected = Counter(itertools.product(("mqtt", "kafka", "http"), numbers)) + Counter([("mqtt", -1), ("fan", -2)])
    assert Counter((device, value) for device, _, _, value in rows.elements()) == expected
    for source in ("mqtt", "kafka", "http"):
        versions = {(mapping, reading) for device, mapping, reading, _ in rows if device == source}
        assert versions == {(source, "a.flow"), (source, "b.flow"), (f"{source}2", "c.flow")}
    assert (status.received, status.mqtt_connects, status.devices) == (total, 1, 4)
    assert [entry["messages"] for entry in status.mappings] == [len(numbers) + 2, len(numbers), len(numbers)]


def test_sparkplug_aliases_and_the_session_outlive_a_rename_also_after_a_restart(mappings, broker):
    def version(name):
        return table(name, format="sparkplug", device="", mqtt=broker.url)

    def publish_data(seq):
        node.publish("spBv1.0/plant/NDATA/pump", encode_payload(seq, encode_metric(alias=1, int_value=seq)))

    birth = encode_payload(0, encode_metric(name="flow", alias=1, datatype=3, int_value=0))
    newcomer = table("old", topic="other/+", mqtt=broker.url)
    with MqttClient(broker.host, broker.port, "node") as node:
        with mappings.run(version("old")):
            node.publish("spBv1.0/plant/NBIRTH/pump", birth)
            mappings.wait_for_rows(2)
            mappings.save(version("new"))
            publish_data(1)
            mappings.wait_for_rows(3)

        node.publish("spBv1.0/plant/NBIRTH/pump", birth)
        publish_data(1)
        # The earlier name is free again, but its client id is not.
        with mappings.run(newcomer + "\n" + version("new")):
            node.publish("other/fan", b'{"speed":7}')
            mappings.wait_for_rows(4)

    assert mappings.read_rows() == {
        ("pump", "old", "flow", 0): 1,
        ("pump", "old", "sparkplug/online", 1): 1,
        ("pump", "new", "flow", 0): 1,
        ("pump", "new", "sparkplug/online", 1): 1,
        ("pump", "new", "flow", 1): 2,
        ("fan", "old", "speed", 7): 1,
    }


@pytest.mark.extended
def test_removing_all_mappings_closes_their_sources_and_adding_them_continues(mappings, broker, tmp_path):
    (tmp_path / "token").write_text(HOOK_KEY)
    everything = (
        table("mqtt", topic="plant/+", mqtt=broker.url)
        + table("kafka", kafka=TOPIC, device="kafka")
        + table("http", http_token=f"file:{tmp_path / 'token'}")
    )
    with MqttClient(broker.host, broker.port, "devices") as devices, plant(mappings.servers) as records:
        devices.publish("plant/pump", b'{"flow":1}', retain=True)
        records.write(1)
        with mappings.run(everything):
            mappings.wait_for_rows(2)
            mappings.save("# nothing\n")
            until(lambda: mappings.status.http is None and mappings.status.mqtt == "not used", what="closed sources")
            status = mappings.status
            assert (status.mappings, status.received, status.durable_rows) == ([], 2, 2)
            assert [*status.find_problems("mapping")] == []
            assert not listens("127.0.0.1", mappings.http_port)

            devices.publish("plant/pump", b'{"flow":2}')  # The broker must not queue it for a removed mapping.
            records.write(1)
            mappings.save(everything)
            devices.publish("plant/pump", b'{"flow":3}')
            with HttpCaller(mappings.http_port) as caller:
                caller.request("POST", "/plant/hook", body=b'{"flow":4}', Authorization=f"Token {HOOK_KEY}")
            mappings.wait_for_rows(5)

    values = Counter((device, value) for device, _, _, value in mappings.read_rows().elements())
    assert values == Counter([("pump", 1), ("pump", 3), ("kafka", 0), ("kafka", 1), ("hook", 4)])


@pytest.mark.extended
def test_another_url_of_the_same_broker_during_traffic_counts_each_message_once(mappings, broker):
    with (
        MqttClient(broker.host, broker.port, "devices") as devices,
        mappings.run(table("m", topic="plant/+", mqtt=broker.url)),
    ):
        with traffic(lambda number: devices.publish("plant/pump", b'{"flow":%d}' % number)) as numbers:
            mappings.wait_for_rows(10)
            mappings.save(table("m", topic="plant/+", mqtt=f"mqtt://localhost:{broker.port}"))
        mappings.wait_for_rows(len(numbers))
    assert mappings.read_rows() == Counter(("pump", "m", "flow", number) for number in numbers)


@pytest.mark.extended
def test_version_whose_source_cannot_start_is_a_problem_and_changes_nothing(mappings, broker, tmp_path):
    good = table("m", topic="plant/+", mqtt=broker.url)
    edited = table("m", topic="plant/+", mqtt=broker.url, prefix="edited")
    hook = table("hook", http_token=f"file:{tmp_path / 'token'}")
    missing_identity = table("k", kafka=TOPIC, bootstrap_servers=mappings.servers, identity=tmp_path / "missing")
    with MqttClient(broker.host, broker.port, "devices") as devices, mappings.run(good):
        assert "missing" in mappings.save_broken(edited + missing_identity)
        assert "the http_token of mapping hook" in mappings.save_broken(edited + hook)
        (tmp_path / "token").write_text(HOOK_KEY)
        with closing(socket.create_server(("127.0.0.1", mappings.http_port))):
            assert "cannot listen on" in mappings.save_broken(hook + edited)
            devices.publish("plant/pump", b'{"flow":1}')
            mappings.wait_for_rows(1)

        mappings.wait_until_running(hook + edited)
        devices.publish("plant/pump", b'{"flow":2}')
        mappings.wait_for_rows(2)
        assert mappings.status.config_error == ""

        mappings.save(f"{hook}{edited}[mapping]\nbatch_rows_max = 9\n")
        (notice,) = mappings.status.notices
        assert notice["text"].endswith("restart the mapping service to apply the changes to [mapping]")
    assert mappings.read_rows() == {("pump", "m", "flow", 1): 1, ("pump", "m", "edited.flow", 2): 1}


def list_table(*topics):
    return table("plant") + f"topic = {list(topics)}\n"


@contextmanager
def run_journal_broker(mappings, port):
    """Run the broker of `up` in a thread, with a journal for each mapping in the settings file."""
    source = SessionSource(JournalAccess.from_environment(), MappedTopics(mappings.file).poll)
    done = threading.Event()

    async def serve():
        broker = EmbeddedBroker(MqttSettings(port=port), AccessControlList(()), source)
        await broker.start()
        try:
            await asyncio.to_thread(done.wait)
        finally:
            await broker.shutdown()

    with ThreadPoolExecutor(1) as thread:
        serving = thread.submit(asyncio.run, serve())
        try:
            until(lambda: listens("127.0.0.1", port), what="the broker")
            yield
        finally:
            done.set()
            serving.result(DEADLINE_S)


def check_edits_of_a_list(mappings, port, **options):
    """Start with the filters `a` and `b`, replace `b` by `c`, and restart."""
    with MqttClient("127.0.0.1", port, "devices") as devices:

        def publish(value, retain=False):
            for level in "abc":
                devices.publish(f"{level}/pump/{level}", b"%d" % value, retain=retain)

        publish(1, retain=True)
        with mappings.run(list_table("a/#", "b/#"), **options):
            mappings.wait_for_rows(2)
            mappings.save(list_table("c/#", "a/#"))
            mappings.wait_for_rows(3)
            (record,) = (mappings.directory / "run" / "subscriptions").iterdir()
            until(lambda: "b/#" not in record.read_text(), what="the end of the removed subscription")
            publish(2)
            mappings.wait_for_rows(5)

        publish(3)
        with mappings.run(list_table("a/#", "c/#"), **options):
            until(lambda: ("pump", "plant", "c", 3) in mappings.read_rows(), what="the last row")

    readings = [("b", 1), *itertools.product("ac", (1, 2, 3))]
    assert mappings.read_rows() == Counter(("pump", "plant", *reading) for reading in readings)


@pytest.mark.extended
def test_edited_list_of_topics_stores_each_message_of_mosquitto_once(mappings, broker):
    check_edits_of_a_list(mappings, broker.port, mqtt=broker.url)


@pytest.fixture
def journal_port(tmp_path, monkeypatch):
    monkeypatch.setattr(JournalAccess, "from_environment", lambda: JournalAccess(tmp_path / "journal", "key"))
    return free_port()


def test_edited_list_of_topics_stores_each_message_of_the_journal_once(mappings, journal_port):
    url = f"mqtt://127.0.0.1:{journal_port}"
    mappings.file.write_text(list_table("a/#", "b/#"))
    with run_journal_broker(mappings, journal_port):
        check_edits_of_a_list(mappings, journal_port, mqtt=url, embedded_mqtt=url)


def test_journal_keeps_every_filter_of_a_list_across_a_restart_with_broken_settings(mappings, journal_port):
    for text in (list_table("a/#", "b/#"), list_table("a/#", "a/+")):
        mappings.file.write_text(text)
        with run_journal_broker(mappings, journal_port), MqttClient("127.0.0.1", journal_port, "devices") as devices:
            for level in "abc":
                devices.publish(f"{level}/pump", b"1")

    with closing(Journal(mappings.directory / "journal" / "plant.journal")) as journal:
        assert [decode_message(record).topic for record in journal.records] == ["a/pump", "b/pump"] * 2


def test_victron_mapping_asks_for_all_values_and_stores_the_answer(mappings, broker):
    text = table("boat", preset="victron", device="") + 'keep_alive = ["c0619a"]\n'
    with MqttClient(broker.host, broker.port, "gx") as gx:
        gx.subscribe("R/#")
        with mappings.run(text, mqtt=broker.url):
            assert gx.wait_received(1)[0] == ("R/c0619a/keepalive", b"")
            gx.publish("N/c0619a/battery/0/Soc", b'{"value":87}')
            mappings.wait_for_rows(1)

    assert mappings.read_rows() == {("battery-0", "boat", "Soc", 87): 1}

"""Test that mappings of Kafka topics turn each record into rows exactly once, also after kills."""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer

from edgewater.tls.identity import client_context
from stream_jobs.ingest.mappings.definition.config import load_mappings
from stream_jobs.kafka.client import SourceOffset, TopicReader
from stream_jobs.kafka.client.kafka_python import KafkaAdminClient, KafkaProducer, TopicPartition
from tests.e2e.mappings.test_mapping import PARTITIONS, deduplicated, ready, status
from tests.support.cases import extended_except
from tests.support.data.certificates import Authority
from tests.support.processes import Product, edgewater
from tests.support.services.servers import EmbeddedLog, Services
from tests.support.wait import DEADLINE_S, until

TOPIC = "plant.readings"
CONFIG = f"""
[[mappings]]
name = "plant"
kafka = "{TOPIC}"
device = "{{1}}"
time = "at"
"""


def mapping(directory: Path, servers: str, *, crash: str = "", keys: str = "") -> Product:
    """Return a mapping process that has not been started."""
    config = directory / "edgewater.toml"
    config.write_text(CONFIG + keys)
    command = edgewater(
        "mapping", "run", "--config", config, "--bootstrap-servers", servers, "--run-dir", directory / "run",
        "--partitions", str(PARTITIONS), "--flush-interval-s", "0.1",
    )  # fmt: skip
    return Product(directory / "run", "mapping", command, environment={"EDGEWATER_CRASH_POINT": crash} if crash else {})


def make_topic(servers: str, **tls: Any) -> None:
    """Create the source topic with two partitions."""
    with closing(KafkaAdminClient(bootstrap_servers=servers, **tls)) as admin:
        admin.create_topics({TOPIC: {"num_partitions": 2, "replication_factor": 1}})


class Plant:
    """Devices that write into the topic."""

    def __init__(self, servers: str, **tls: Any) -> None:
        self._producer: Any = KafkaProducer(bootstrap_servers=servers, **tls)
        self.written = 0

    def write(self, count: int) -> None:
        """Write `count` more numbered records, spread over three devices."""
        for number in range(self.written, self.written + count):
            self._producer.send(TOPIC, key=f"pump-{number % 3}".encode(), value=b'{"flow":%d}' % number)
        self.written += count
        self._producer.flush(DEADLINE_S)

    @property
    def rows(self) -> Counter[tuple[Any, ...]]:
        """The rows expected from all records written so far."""
        numbers = range(self.written)
        return Counter({(f"pump-{n % 3}", "readings", "mapping.plant", "flow", float(n)): 1 for n in numbers})

    def close(self) -> None:
        self._producer.close()


@contextmanager
def plant(servers: str, **tls: Any) -> Iterator[Plant]:
    """Create the source topic and yield its writer."""
    make_topic(servers, **tls)
    with closing(Plant(servers, **tls)) as found:
        yield found


@pytest.mark.parametrize("services", extended_except(["embedded", "real"], "embedded"), indirect=True)
def test_kafka_mapping_waits_for_its_topic_and_maps_each_record_once_across_restart(services: Services) -> None:
    servers = services.bootstrap_servers
    process = mapping(services.directory, servers)
    with process:
        ready(process)
        until(lambda: TOPIC in status(process)["waiting_for"], what="waiting for the topic")
        with plant(servers) as devices:
            devices.write(50)
            until(lambda: status(process)["durable_rows"] == 50, what=f"the first rows\n{process.tail()}")
            assert process.terminate() == 0
            assert process.tail().count("does not exist yet") == 1
            devices.write(50)
            process.start()
            until(lambda: status(process).get("durable_rows") == 50, what=f"the rows since\n{process.tail()}")
            devices._producer.send(TOPIC, key=b"pump-1", value=b"{")
            until(lambda: status(process)["dead_letters"] == 1, what="the dead letter")
            assert process.terminate() == 0
    rows, letters, left_open = deduplicated(services.log)
    assert rows == devices.rows
    assert letters == [(f"{TOPIC}/pump-1", "{")]
    assert left_open == 0


@pytest.mark.extended
@pytest.mark.parametrize("crash", ["mapping.append.after:1", "mapping.append.after:2"])
def test_kafka_mapping_killed_after_an_append_maps_each_record_once(
    embedded_log: EmbeddedLog, tmp_path: Path, crash: str
) -> None:
    servers = embedded_log.bootstrap_servers
    with plant(servers) as devices:
        devices.write(100)
        process = mapping(tmp_path, servers, crash=crash)
        with process:
            until(lambda: not process.alive, what="the crash")
        devices.write(50)
        process.environment.clear()
        with process:
            until(lambda: set(deduplicated(embedded_log)[0]) == set(devices.rows), what=f"all rows\n{process.tail()}")
            devices.write(10)
            until(lambda: set(deduplicated(embedded_log)[0]) == set(devices.rows), what="rows of a new chunk")
    assert deduplicated(embedded_log)[0] == devices.rows


@pytest.mark.extended
def test_kafka_mapping_reads_a_separate_tls_cluster_with_its_own_certificate(
    embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    authority = Authority()
    server, own = (authority.identity(tmp_path / role, f"service:{role}") for role in ("log", "worker"))
    tls = {"security_protocol": "SSL", "ssl_context": client_context(own)}
    with (
        EmbeddedLog(tmp_path / "theirs", tmp_path / "theirs-run", "--identity", str(server)) as theirs,
        plant(theirs.bootstrap_servers, **tls) as devices,
    ):
        devices.write(20)
        keys = f'bootstrap_servers = "{theirs.bootstrap_servers}"\nidentity = "{own}"\n'
        with mapping(tmp_path, embedded_log.bootstrap_servers, keys=keys) as process:
            ready(process)
            until(lambda: status(process)["durable_rows"] == 20, what=f"all rows\n{process.tail()}")
        assert deduplicated(embedded_log)[0] == devices.rows


@pytest.mark.extended
def test_kafka_mapping_reports_that_its_cluster_is_away_while_it_is_idle(
    embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    with EmbeddedLog(tmp_path / "theirs", tmp_path / "theirs-run") as theirs:
        with plant(theirs.bootstrap_servers) as devices:
            devices.write(1)
        keys = f'bootstrap_servers = "{theirs.bootstrap_servers}"\n'
        with mapping(tmp_path, embedded_log.bootstrap_servers, keys=keys) as process:
            ready(process)
            # A commit would notice the outage, so wait for the last one.
            group = load_mappings(tmp_path / "edgewater.toml")[0].consumer_name
            reader = TopicReader(theirs.bootstrap_servers, TOPIC, group, client_id="test", timeout_s=DEADLINE_S)
            with closing(reader):
                until(lambda: SourceOffset(1) in map(reader.committed, (0, 1)), what="the commit")

            theirs.kill()
            until(lambda: not status(process)["ready"], what="the outage")
            assert status(process)["mappings"][0]["outage"] == "its Kafka cluster does not answer"

            theirs.start()
            until(lambda: not status(process)["mappings"][0]["outage"], what="the end of the outage")
            with closing(Plant(theirs.bootstrap_servers)) as devices:
                devices.write(20)
            until(lambda: status(process)["durable_rows"] == 21, what="all rows")


@pytest.mark.extended
def test_status_names_an_unreadable_batch_until_it_is_deleted(embedded_log, tmp_path, monkeypatch):
    monkeypatch.setattr("kafka.record.default_records.gzip_encode", lambda _: b"not gzip")
    servers = embedded_log.bootstrap_servers
    make_topic(servers)
    for codec in (None, "gzip", None):
        with closing(KafkaProducer(bootstrap_servers=servers, compression_type=codec)) as producer:
            producer.send(TOPIC, key=b"pump", value=b'{"flow": 1}', partition=0).get(DEADLINE_S)

    process = mapping(tmp_path, servers)
    with process:
        ready(process)
        problem = until(lambda: status(process)["mappings"][0].get("problem"), what="the problem")
        assert f"offset 1 of {TOPIC}/0: records cannot be decompressed as gzip" in problem
        assert status(process)["mappings"][0]["state"] == "connected"
        until(lambda: status(process)["durable_rows"] == 1, what="the row before the batch")

        with closing(KafkaAdminClient(bootstrap_servers=servers)) as admin:
            admin.delete_records({TopicPartition(TOPIC, 0): 2})
        until(lambda: status(process)["durable_rows"] == 2, what="the row after the batch")
        until(lambda: "problem" not in status(process)["mappings"][0], what="the end of the problem")


@pytest.mark.extended
def test_topic_reader_skips_aborted_transactions(kafka, monkeypatch):
    """The read starts inside a batch, and its chunks end inside batches, both compressed and uncompressed."""
    monkeypatch.setattr("stream_jobs.kafka.client.topic_reader.RECORDS_MAX", 7)
    make_topic(kafka.bootstrap_servers)
    transactions = [("none", True), ("none", False), ("gzip", True), ("zstd", False), ("lz4", True), ("snappy", True)]
    for first, (compression, kept) in zip(range(0, 140, 20), [*transactions, ("zstd", True)], strict=True):
        producer = Producer(
            {"bootstrap.servers": kafka.bootstrap_servers, "transactional.id": "t", "compression.type": compression}
        )
        producer.init_transactions(60)
        producer.begin_transaction()
        for number in range(first, first + 20):
            producer.produce(TOPIC, b"%050d" % number, b"key", 0, timestamp=1_790_000_000_000 + number)
        assert not producer.flush(DEADLINE_S)
        (producer.commit_transaction if kept else producer.abort_transaction)(30)
    with closing(TopicReader(kafka.bootstrap_servers, TOPIC, "g", client_id="c", timeout_s=DEADLINE_S)) as reader:
        found = [(one.key, int(one.value), one.timestamp) for one in reader.read_range(0, 3, 146)]
    committed = [*range(3, 20), *range(40, 60), *range(80, 140)]
    assert found == [(b"key", number, 1_790_000_000_000 + number) for number in committed]

"""Test Apache Kafka and Mosquitto as started by the fixtures and `edgewater kafka run`."""

import os
import signal
import uuid
from pathlib import Path

import pytest
from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import KafkaAdminClient, NewTopic
from kafka.errors import KafkaError

from edgewater.status.status_file import read_status
from edgewater_server.brokers.kafka import nodes
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import Kafka
from tests.support.wait import DEADLINE_S, until


def create_topic(servers: str, name: str, replicas: int = 1) -> None:
    """Create a topic with one partition."""
    admin = KafkaAdminClient(bootstrap_servers=servers)
    admin.create_topics([NewTopic(name, 1, replicas)])
    admin.close()


def produce(servers: str, topic: str, values: list[bytes]) -> None:
    """Append `values` with acks=all, and wait for each."""
    producer = KafkaProducer(bootstrap_servers=servers, acks="all")
    for future in [producer.send(topic, value) for value in values]:
        future.get(30)
    producer.close()


def consume(servers: str, topic: str, count: int) -> list[bytes]:
    """Return the first `count` values of a topic."""
    consumer = KafkaConsumer(
        bootstrap_servers=servers, consumer_timeout_ms=DEADLINE_S * 1000, auto_offset_reset="earliest"
    )
    consumer.assign([TopicPartition(topic, 0)])
    values = []
    for record in consumer:
        values.append(record.value)
        if len(values) == count:
            break
    consumer.close()
    return values


def alive(pid: int) -> bool:
    """Return whether a process exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "Z"
    except FileNotFoundError:
        return False


@pytest.mark.extended
def test_kafka_keeps_acknowledged_records_and_its_port_after_sigkill(kafka: Kafka) -> None:
    create_topic(kafka.bootstrap_servers, "kept")
    produce(kafka.bootstrap_servers, "kept", [b"1", b"2"])
    port, node = kafka.port, int(kafka.status()["pids"]["1"])
    kafka.kill()
    until(lambda: not alive(node), what="the node to die with its starter")
    kafka.start()
    assert kafka.port == port
    produce(kafka.bootstrap_servers, "kept", [b"3"])
    assert consume(kafka.bootstrap_servers, "kept", 3) == [b"1", b"2", b"3"]


def test_kafka_run_exits_0_and_stops_its_nodes_on_sigterm(kafka: Kafka) -> None:
    node = int(kafka.status()["pids"]["1"])
    assert kafka.process.terminate() == 0
    assert not alive(node)


def test_kafka_does_not_auto_create_an_unknown_topic(kafka_session: Kafka) -> None:
    producer = KafkaProducer(bootstrap_servers=kafka_session.bootstrap_servers, max_block_ms=2000)
    with pytest.raises(KafkaError):
        producer.send("misspelt", b"x").get(5)
    producer.close()
    admin = KafkaAdminClient(bootstrap_servers=kafka_session.bootstrap_servers)
    assert "misspelt" not in admin.list_topics()
    admin.close()


@pytest.mark.extended
def test_kafka_starts_with_a_cluster_id_that_begins_with_a_dash(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One random id in 64 looks like an option to Kafka's storage formatter."""
    requires("kafka")
    monkeypatch.setattr(nodes.uuid, "uuid4", lambda: uuid.UUID(bytes=b"\xfb" + bytes(15)))
    made = nodes.KafkaCluster(tmp_path, nodes.KafkaSettings())
    assert made.cluster_id.startswith("-")
    made.start()
    made.stop()


@pytest.mark.extended
def test_three_node_kafka_keeps_and_accepts_records_after_one_node_is_killed(tmp_path: Path) -> None:
    requires("kafka")
    with Kafka(tmp_path / "kafka", tmp_path / "run", "--nodes", "3", "--heap-mib", "256") as cluster:
        servers = cluster.bootstrap_servers
        create_topic(servers, "replicated", 3)
        produce(servers, "replicated", [b"1"])
        pids = cluster.status()["pids"]
        assert len(pids) == 3
        for pid in pids.values():
            assert ".jsa" in Path(f"/proc/{pid}/maps").read_text("utf-8"), "a node started without its class archive"
        os.kill(int(pids["1"]), signal.SIGKILL)
        until(lambda: len((read_status(tmp_path / "run", "kafka") or {})["pids"]) == 2, what="two nodes left")
        rest = ",".join(servers.split(",")[1:])
        produce(rest, "replicated", [b"2"])
        assert consume(rest, "replicated", 2) == [b"1", b"2"]


def test_mosquitto_restarts_on_the_same_port_without_retained_messages(mosquitto: Mosquitto) -> None:
    with MqttClient(mosquitto.host, mosquitto.port, "one") as one:
        one.publish("t", b"x", retain=True)
    port = mosquitto.port
    mosquitto.kill()
    mosquitto.start()
    assert mosquitto.port == port
    with MqttClient(mosquitto.host, mosquitto.port, "two") as two:
        two.subscribe("#")
        two.publish("t", b"y")
        assert two.wait_received(1) == [("t", b"y")]

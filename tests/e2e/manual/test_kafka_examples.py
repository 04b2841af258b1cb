"""The guide's Kafka mapping and Kafka receiver work as written under `edgewater up`."""

import json
from contextlib import closing

import pytest
from confluent_kafka import Producer

from stream_jobs.kafka.client import TopicReader
from stream_jobs.kafka.client.kafka_python import KafkaAdminClient
from stream_jobs.kafka.log_address import find_log_address
from tests.support.data.certificates import Authority
from tests.support.forked import run
from tests.support.old_site.project import read_guide_file
from tests.support.processes import edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

LATER_RECEIVERS = """
[to.later]
kafka = "plant.later"

[to.elsewhere]
kafka = "plant.elsewhere"
server = "127.0.0.1:1"
"""


def list_topics(servers):
    with closing(KafkaAdminClient(bootstrap_servers=servers)) as admin:
        return {name for name in admin.list_topics() if name.startswith("plant.")}


def test_compressed_record_goes_from_topic_to_topic_without_any_setup(tmp_path):
    settings = read_guide_file("mappings.md", "from_kafka.toml") + read_guide_file("receivers.md", "to_kafka.toml")
    config = tmp_path / "edgewater.toml"
    config.write_text(settings)
    up = RunningStack(tmp_path / "data", "--config", str(config), "--mqtt-port", "0")
    try:
        up.start()
        servers = find_log_address(up.directory)
        assert list_topics(servers) == {"plant.readings", "plant.flows"}

        producer = Producer({"bootstrap.servers": servers, "compression.type": "zstd"})
        producer.produce("plant.readings", b'{"flow": 3.5' + b" " * 500 + b"}", b"pump-1")
        assert not producer.flush(DEADLINE_S)
        config.write_text(settings + LATER_RECEIVERS)

        with closing(TopicReader(servers, "plant.flows", "test", client_id="test", timeout_s=DEADLINE_S)) as reader:
            (record,) = reader.read_range(0, 0, 1)
        assert (record.key, json.loads(record.value)["row"]["value"]) == (b"pump-1", 3.5)

        until(lambda: "plant.later" in list_topics(servers), what="the topic of the saved receiver")
        assert "plant.elsewhere" not in list_topics(servers)
        trial = run(edgewater("alarms", "try", "later", "--config", config, "--dir", up.directory))
        assert trial.returncode == 0, trial.stderr
    finally:
        up.product.kill()


@pytest.mark.extended
def test_external_log_gets_no_topic_but_is_the_receivers_default(tmp_path, embedded_log):
    servers = embedded_log.bootstrap_servers
    settings = read_guide_file("mappings.md", "from_kafka.toml") + read_guide_file("receivers.md", "to_kafka.toml")
    config = tmp_path / "edgewater.toml"
    config.write_text(f'{settings}[kafka_client]\nbootstrap_servers = "{servers}"\n')
    up = RunningStack(tmp_path / "data", "--config", str(config), "--mqtt-port", "0")
    try:
        up.start()
        assert list_topics(servers) == set()

        with closing(KafkaAdminClient(bootstrap_servers=servers)) as admin:
            admin.create_topics({"plant.flows": {"num_partitions": 1, "replication_factor": 1}})
        trial = run(edgewater("alarms", "try", "flows", "--config", config, "--dir", up.directory))
        assert trial.returncode == 0, trial.stderr
    finally:
        up.product.kill()


@pytest.mark.extended
def test_topics_are_created_and_written_in_an_embedded_log_with_tls(tmp_path):
    authority = Authority()
    settings = read_guide_file("mappings.md", "from_kafka.toml") + read_guide_file("receivers.md", "to_kafka.toml")
    for service in ("log", "bridge", "worker", "mapping"):
        identity = authority.identity(tmp_path / service, f"service:{service}")
        settings += f'[{service}]\nidentity = "{identity}"\n'
    config = tmp_path / "edgewater.toml"
    config.write_text(settings)
    up = RunningStack(tmp_path / "data", "--config", str(config), "--mqtt-port", "0")
    try:
        up.start()
        trial = run(edgewater("alarms", "try", "flows", "--config", config, "--dir", up.directory))
        assert trial.returncode == 0, trial.stderr + up.output
    finally:
        up.product.kill()

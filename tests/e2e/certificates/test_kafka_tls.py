"""Test Apache Kafka and Mosquitto with mutual TLS and the permissions of each service."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from edgewater.errors import RetryError, StopError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.tls.identity import client_context
from stream_jobs.kafka.client import LogClient, LogProducer
from stream_jobs.kafka.connection import KafkaConnection
from tests.support.data.certificates import Authority
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.servers import Kafka
from tests.support.services.tls_chain import identities, join_step_group, send_through_pipeline

pytestmark = pytest.mark.timeout(400)


def refused(what: str, act: Callable[[], object]) -> None:
    """Assert that Kafka rejects the action as not authorized."""
    with pytest.raises(StopError, match="not authorized"):
        print(what, act())


@pytest.mark.extended
def test_rows_land_over_mutual_tls_and_kafka_denies_operations_outside_each_role(tmp_path: Path) -> None:
    requires("kafka")
    requires("mosquitto")
    own = identities(Authority(), tmp_path / "identities")
    mqtt = Path(own["mqtt"])
    broker = Mosquitto(
        tmp_path / "mosquitto", cert_file=str(mqtt / "certificate.pem"), key_file=str(mqtt / "key.pem"),
        ca_file=str(mqtt / "authorities.pem"), require_certificate=True, allow_anonymous=False,
    )  # fmt: skip
    with broker, Kafka(tmp_path / "kafka", tmp_path / "run", "--identity", own["log"]) as kafka:
        servers = kafka.bootstrap_servers
        device = client_context(Path(own["pump"]))
        assert send_through_pipeline(tmp_path, broker.url, servers, own, device) == 150
        join_step_group(tmp_path, servers, own)

        with closing(
            LogProducer(KafkaConnection(bootstrap_servers=servers, identity=own["worker"]), delivery_timeout_s=5)
        ) as producer:
            refused("a worker appends", lambda: producer.append_now(LOG_BATCHES, 0, None, b"mine"))
        with closing(LogClient(KafkaConnection(bootstrap_servers=servers, identity=own["worker"]))) as worker:
            worker.delete_records(LOG_BATCHES, 0, 0)
            refused("a worker adds partitions", lambda: worker.add_partitions(9))
        with closing(LogClient(KafkaConnection(bootstrap_servers=servers, identity=own["bridge"]))) as bridge:
            refused("a bridge deletes records", lambda: bridge.delete_records(LOG_BATCHES, 0, 1))
            with pytest.raises(Exception, match="TopicDeletionDisabled"):
                bridge._admin.delete_topics([LOG_BATCHES])
        with closing(LogClient(KafkaConnection(bootstrap_servers=servers, identity=own["pump"]))) as pump:
            refused("a device reads", pump.check_topics)
        with pytest.raises(RetryError, match="requires TLS; set identity"):
            LogClient(servers)

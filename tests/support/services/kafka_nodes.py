"""A real three-node Kafka cluster whose nodes can be killed and restarted individually, plus Mosquitto.

The nodes have 180 s to become ready. All processes stop when the `with` block ends.
"""

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from edgewater.protocol.topics import LOG_BATCHES
from edgewater_server.brokers.kafka.nodes import KafkaCluster, KafkaSettings
from edgewater_server.brokers.kafka.server_properties import KafkaNode
from stream_jobs.kafka.client.kafka_python import KafkaAdminClient, kafka_errors
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.wait import until


class _ManagedCluster(KafkaCluster):
    """Nodes that give new topics one replica by default, as a managed cluster may."""

    def _configure_and_format(self, node: KafkaNode) -> None:
        super()._configure_and_format(node)
        with (self._node_folder(node.number) / "server.properties").open("a") as properties:
            properties.write("default.replication.factor=1\n")


@dataclass(frozen=True)
class KafkaNodes:
    """The Kafka nodes, with the addresses that a test pipeline needs."""

    cluster: KafkaCluster
    mqtt: Mosquitto

    @property
    def mqtt_url(self) -> str:
        """The broker's URL, in the format of the `mqtt` setting."""
        return self.mqtt.url

    @property
    def bootstrap_servers(self) -> str:
        """The addresses of all nodes, in the format that Kafka clients expect."""
        return self.cluster.bootstrap_servers

    def admin(self) -> Any:
        """Return a new admin client. The caller must close it."""
        return KafkaAdminClient(
            bootstrap_servers=self.bootstrap_servers,
            bootstrap_timeout_ms=10_000,
            request_timeout_ms=5000,
            reconnect_backoff_max_ms=500,
        )

    def _call_admin[T](self, request: Callable[[Any], T]) -> T:
        """Call `request` with an admin client until a node responds. The cluster may still advertise dead nodes."""

        def answer() -> tuple[T] | None:
            try:
                with closing(self.admin()) as admin:
                    return (request(admin),)
            except kafka_errors.KafkaConnectionError:
                return None

        return until(answer, what="a node that answers")[0]

    def quorum_leader(self) -> int:
        """Return the node that leads the controller quorum."""
        return self._call_admin(
            lambda admin: int(admin.describe_metadata_quorum()["topics"][0]["partitions"][0]["leader_id"])
        )

    def partitions(self, topic: str = LOG_BATCHES) -> list[dict[str, Any]]:
        """Return Kafka's metadata for each partition of the topic."""
        partitions: list[dict[str, Any]] = self._call_admin(
            lambda admin: admin.describe_topics([topic])[0]["partitions"]
        )
        return sorted(partitions, key=lambda partition: int(partition["partition_index"]))

    def find_coordinator(self, group: str) -> int:
        """Return the group's coordinator, which leads the partition that Java's hash of the group's name selects."""
        java_hash = 0
        for character in group:
            java_hash = (31 * java_hash + ord(character) + 2**31) % 2**32 - 2**31
        partitions = self.partitions("__consumer_offsets")
        return int(partitions[abs(java_hash) % len(partitions)]["leader_id"])

    def in_sync(self, topic: str = LOG_BATCHES) -> bool:
        """Return True if every partition of the topic has three in-sync replicas."""
        return all(len(partition["isr_nodes"]) == 3 for partition in self.partitions(topic))

    def kill(self, *numbers: int) -> float:
        """Send SIGKILL to these nodes at once, and return the monotonic time of the kill."""
        pids = self.cluster.pids
        for number in numbers:
            os.kill(pids[number], signal.SIGKILL)
        at_s = time.monotonic()
        until(lambda: self.cluster.pids.keys().isdisjoint(numbers), what="the killed nodes to exit")
        return at_s


@contextmanager
def kafka_nodes(directory: Path) -> Iterator[KafkaNodes]:
    """Start three new nodes and Mosquitto in `directory`. Skip the test if they cannot run."""
    requires("mosquitto")
    requires("kafka")
    cluster = _ManagedCluster(directory / "kafka", KafkaSettings(nodes=3))
    with Mosquitto(directory / "mosquitto") as mqtt:
        try:
            cluster.start()
            yield KafkaNodes(cluster, mqtt)
        finally:
            cluster.stop()

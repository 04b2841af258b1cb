"""Compute the `server.properties` of each node of a small KRaft cluster on one machine. This module does no I/O.

Every node is both broker and controller. One node is enough for a laptop or a test, but losing its disk loses the log.
Three nodes replicate (`min.insync.replicas` is 2 and unclean leader election is off), so one of them can be lost.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

_PRINCIPAL_MAPPING_RULES = "RULE:^CN=([^,+]+)(,.*)?$/$1/,DEFAULT"
"""The principal is the certificate's common name, including any colon. A subject not starting with CN gets no access.
"""


@dataclass(frozen=True, kw_only=True)
class KafkaNode:
    """A node's number (from 1), its client port and its controller (Raft) port."""

    number: int
    port: int
    controller_port: int


def node_properties(node: KafkaNode, nodes: Sequence[KafkaNode], host: str, data_dir: Path) -> dict[str, str]:
    """Return Kafka's settings for `node`, which is one of `nodes` and stores its data in `data_dir`."""
    replicas = min(3, len(nodes))
    in_sync = 2 if replicas == 3 else 1
    voters = ",".join(f"{voter.number}@{host}:{voter.controller_port}" for voter in nodes)
    return {
        "process.roles": "broker,controller",
        "node.id": str(node.number),
        "controller.quorum.voters": voters,
        "listeners": f"PLAINTEXT://{host}:{node.port},CONTROLLER://{host}:{node.controller_port}",
        "advertised.listeners": f"PLAINTEXT://{host}:{node.port}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
        "controller.listener.names": "CONTROLLER",
        "inter.broker.listener.name": "PLAINTEXT",
        "log.dirs": str(data_dir),
        # A misspelt topic is an error, not a new topic.
        "auto.create.topics.enable": "false",
        "default.replication.factor": str(replicas),
        "min.insync.replicas": str(in_sync),
        "unclean.leader.election.enable": "false",
        "num.partitions": "1",
        "offsets.topic.num.partitions": "4",
        "offsets.topic.replication.factor": str(replicas),
        "transaction.state.log.num.partitions": "4",
        "transaction.state.log.replication.factor": str(replicas),
        "transaction.state.log.min.isr": str(in_sync),
        "share.coordinator.state.topic.num.partitions": "1",
        "share.coordinator.state.topic.replication.factor": str(replicas),
        "share.coordinator.state.topic.min.isr": str(in_sync),
        # Dead group members are detected within seconds, and the first member does not wait for others to join.
        "group.min.session.timeout.ms": "1000",
        "group.initial.rebalance.delay.ms": "0",
        # A killed node's partitions get a new leader, and the node can rejoin, only once its session expires. The
        # default is 9 s.
        "broker.session.timeout.ms": "2000",
        "broker.heartbeat.interval.ms": "400",
        # By default the quorum replaces a lost leader after 2 s, and only then does that session timeout start.
        "controller.quorum.fetch.timeout.ms": "1000",
        "controller.quorum.election.timeout.ms": "600",
        "controller.quorum.election.backoff.max.ms": "500",
        # By default Kafka reserves 128 MiB for compaction, which can be half of a small heap.
        "log.cleaner.threads": "1",
        "log.cleaner.dedupe.buffer.size": str(4 * 1024 * 1024),
        "num.network.threads": "2",
        "num.io.threads": "4",
        "background.threads": "2",
        "num.recovery.threads.per.data.dir": "1",
        "controlled.shutdown.enable": "true" if len(nodes) > 1 else "false",
    }


def tls_properties(
    node: KafkaNode, host: str, identity: Path, authorities: Path, super_users: Sequence[str]
) -> dict[str, str]:
    """Return overrides for `node_properties` that require mutual TLS and enforce ACLs on all connections.

    `identity` is a file with both the key and the certificate. Kafka reads it only at startup, so a renewed certificate
    needs a restart. Kafka has no revocation lists, so a stolen service key can be locked out only by rotating the CA.
    """
    return {
        "listeners": f"SSL://{host}:{node.port},CONTROLLER://{host}:{node.controller_port}",
        "advertised.listeners": f"SSL://{host}:{node.port}",
        "listener.security.protocol.map": "SSL:SSL,CONTROLLER:SSL",
        "inter.broker.listener.name": "SSL",
        "ssl.client.auth": "required",
        "ssl.enabled.protocols": "TLSv1.3,TLSv1.2",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(identity),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(authorities),
        "ssl.principal.mapping.rules": _PRINCIPAL_MAPPING_RULES,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": "false",
        "super.users": ";".join(f"User:{name}" for name in super_users),
        # Workers may delete records that are in the lake, and the same permission would let them delete the topic.
        "delete.topic.enable": "false",
    }

"""The `server.properties` of each node of a small KRaft cluster on one machine, decided without touching anything.

Every node is broker and controller at once. One node is what a laptop or a test needs; three replicate
(`min.insync.replicas` 2, unclean election off), so that one may be lost.

With one node, loss of its disk is loss of the log.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

__all__ = ["Node", "node_properties", "tls_properties"]

_NAME = "RULE:^CN=([^,+]+)(,.*)?$/$1/,DEFAULT"
"""The principal is the certificate's common name, colon and all; a subject that begins otherwise has no rights."""


@dataclass(frozen=True, kw_only=True)
class Node:
    """One node: its number from 1, the port for clients and the one for the controllers' Raft."""

    number: int
    port: int
    controller_port: int


def node_properties(node: Node, nodes: Sequence[Node], host: str, data_dir: Path) -> dict[str, str]:
    """Kafka's settings for `node` of `nodes`, with its data in `data_dir`."""
    replicas = min(3, len(nodes))
    in_sync = 2 if replicas == 3 else 1
    voters = ",".join(f"{one.number}@{host}:{one.controller_port}" for one in nodes)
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
        # Members that died are noticed in seconds, and a group of one does not wait for others to join.
        "group.min.session.timeout.ms": "1000",
        "group.initial.rebalance.delay.ms": "0",
        # A killed node's partitions get another leader, and it may come back, when its session is over: 9 s by default.
        "broker.session.timeout.ms": "2000",
        "broker.heartbeat.interval.ms": "400",
        # Without its leader the quorum elects another after 2 s by default, and only then does that session begin.
        "controller.quorum.fetch.timeout.ms": "1000",
        "controller.quorum.election.timeout.ms": "600",
        "controller.quorum.election.backoff.max.ms": "500",
        # Kafka reserves 128 MiB for compaction, as much as half of a small heap.
        "log.cleaner.threads": "1",
        "log.cleaner.dedupe.buffer.size": str(4 * 1024 * 1024),
        "num.network.threads": "2",
        "num.io.threads": "4",
        "background.threads": "2",
        "num.recovery.threads.per.data.dir": "1",
        "controlled.shutdown.enable": "true" if len(nodes) > 1 else "false",
    }


def tls_properties(
    node: Node, host: str, identity: Path, authorities: Path, super_users: Sequence[str]
) -> dict[str, str]:
    """What to put over `node_properties` so that clients, nodes and controllers speak TLS only, with certificates on
    both sides, and may do what the access list says. `identity` has the key and the certificate in one file.

    Kafka reads it at its start only, so a renewed certificate needs a restart, and it knows no list of revoked ones: a
    service's stolen key is shut out by another CA."""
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
        "ssl.principal.mapping.rules": _NAME,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": "false",
        "super.users": ";".join(f"User:{name}" for name in super_users),
        # Who may delete a topic's records, as workers do with what has landed, may delete the topic otherwise.
        "delete.topic.enable": "false",
    }

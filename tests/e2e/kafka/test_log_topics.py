"""Test the startup checks of the log topics' settings and ACLs."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from kafka.admin import (
    ACL,
    ACLFilter,
    ACLOperation,
    ACLPermissionType,
    ConfigResource,
    ConfigResourceType,
    KafkaAdminClient,
    ResourcePattern,
    ResourceType,
)  # fmt: skip

from edgewater.errors import StopError
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_TABLES
from edgewater_server.brokers.kafka.nodes import KafkaCluster, KafkaSettings
from edgewater_server.brokers.kafka.server_properties import KafkaNode
from stream_jobs.kafka.client import LogClient, LogProducer, ensure_topics
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.required import requires
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import until

_CLUSTER = "kafka-cluster"
# Controllers talk to each other before they have read the ACLs, so they need their own super user. Clients and brokers
# are User:ANONYMOUS.
_RIGHTS = """
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT
sasl.mechanism.controller.protocol=PLAIN
listener.name.controller.sasl.enabled.mechanisms=PLAIN
listener.name.controller.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
username="node" password="node" user_node="node";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:node
allow.everyone.if.no.acl.found=true
"""


class _CheckedRights(KafkaCluster):
    """One node with an authorizer."""

    def _configure_and_format(self, node: KafkaNode) -> None:
        super()._configure_and_format(node)
        with (self._node_folder(node.number) / "server.properties").open("a") as properties:
            properties.write(_RIGHTS)


@contextmanager
def changed(admin: Any, topic: str, key: str, value: str) -> Iterator[None]:
    """Change a topic setting temporarily."""
    resource = ConfigResource(ConfigResourceType.TOPIC, topic)
    before = admin.describe_configs([resource], config_filter="all")["topic"][topic][key]["value"]
    for setting in (value, before):
        admin.alter_configs([ConfigResource(ConfigResourceType.TOPIC, topic, {key: setting})], incremental=True)
        if setting == value:
            yield


def test_topic_check_names_an_unsafe_setting_and_passes_once_it_is_restored(tmp_path: Path) -> None:
    with EmbeddedLog(tmp_path / "log", tmp_path / "run") as log:
        ensure_topics(log.bootstrap_servers, 2)
        with closing(LogClient(log.bootstrap_servers)) as client:
            checks: tuple[Callable[[], None], ...] = (lambda: client.ensure_topics(2), client.check_topics)
            for key, value in (
                ("cleanup.policy", "compact"), ("retention.ms", "1000"), ("retention.bytes", "1000"),
                ("message.timestamp.type", "CreateTime"), ("max.message.bytes", "1000"), ("min.insync.replicas", "2"),
            ):  # fmt: skip
                with changed(client._admin, LOG_BATCHES, key, value):
                    for refuses in checks:
                        with pytest.raises(StopError, match=f"{LOG_BATCHES} has {key}={value}, Edgewater needs"):
                            refuses()
            for accepts in checks:
                accepts()


@pytest.fixture(scope="module")
def rights(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Any]]:
    """Yield (bootstrap_servers, admin client) for a Kafka node that allows everything that no ACL denies."""
    requires("kafka")
    cluster = _CheckedRights(tmp_path_factory.mktemp("rights"), KafkaSettings())
    try:
        cluster.start()
        with closing(KafkaAdminClient(bootstrap_servers=cluster.bootstrap_servers)) as admin:
            yield cluster.bootstrap_servers, admin
    finally:
        cluster.stop()


@contextmanager
def taken(admin: Any, name: str, operation: ACLOperation) -> Iterator[None]:
    """Deny one operation on a topic or on the cluster temporarily."""
    resource = ResourceType.CLUSTER if name == _CLUSTER else ResourceType.TOPIC

    def acls(kind: Any) -> list[Any]:
        # Once a resource has an ACL, everything that no ACL allows is denied.
        rules = ((ACLOperation.ALL, ACLPermissionType.ALLOW), (operation, ACLPermissionType.DENY))
        made: Any = ResourcePattern
        return [kind("User:ANONYMOUS", "*", what, kept, made(resource, name)) for what, kept in rules]

    def in_force() -> int:
        # A node's authorizer is updated shortly after the controller responds.
        return sum(len(admin.describe_acls(each)[0]) for each in acls(ACLFilter))

    created = admin.create_acls(acls(ACL))
    assert not created["failed"], created
    until(lambda: in_force() == 2, what="the right to be taken")
    yield
    admin.delete_acls(acls(ACLFilter))
    until(lambda: in_force() == 0, what="the right to be back")


def _may_make_topics(servers: str) -> bool:
    try:
        ensure_topics(servers, 1)
    except StopError:
        return False
    return True


@pytest.mark.extended
def test_missing_acl_raises_an_error_that_names_topic_and_operation(rights: tuple[str, Any], tmp_path: Path) -> None:
    servers, admin = rights
    # CREATE on the cluster allows creating any topic.
    with (
        taken(admin, _CLUSTER, ACLOperation.CREATE),
        taken(admin, LOG_TABLES, ACLOperation.CREATE),
        pytest.raises(StopError, match=f"not authorized to Create log topic {LOG_TABLES}"),
    ):
        ensure_topics(servers, 1)
    # The controller creates topics, and it has its own authorizer.
    until(lambda: _may_make_topics(servers), what="the right to make topics to be back")
    with closing(LogClient(servers)) as client, closing(LogProducer(servers)) as producer:
        for topic, operation, named in (
            (LOG_BATCHES, ACLOperation.DESCRIBE, "Describe"),
            (LOG_BATCHES, ACLOperation.DESCRIBE_CONFIGS, "DescribeConfigs"),
            (LOG_BATCHES, ACLOperation.READ, "Read"),
            (LOG_BATCHES, ACLOperation.WRITE, "Write"),
            (LOG_CHECKPOINTS, ACLOperation.DELETE, "Delete"),
        ):
            with taken(admin, topic, operation):
                with pytest.raises(StopError, match=f"not authorized to {named} log topic {topic}.*kafka-acls --add"):
                    client.ensure_topics(1)
                if named == "Read":
                    with pytest.raises(StopError, match=f"not authorized to Read log topic {LOG_BATCHES}"):
                        client.check_topics()
        with taken(admin, LOG_BATCHES, ACLOperation.WRITE):
            client.check_topics()
            with pytest.raises(
                StopError, match=rf"appending to {LOG_BATCHES}/0: .*; not authorized; grant access with kafka-acls"
            ):
                producer.append_now(LOG_BATCHES, 0, None, b"x")
            command = edgewater(
                "bridge", "run", "--bootstrap-servers", servers, "--run-dir", tmp_path, "--partitions", "1"
            )
            ended = run(command)
            assert ended.returncode == 1
            assert f"not authorized to Write log topic {LOG_BATCHES}; grant it: kafka-acls" in ended.stderr, (
                ended.stderr
            )
        client.ensure_topics(1)
    with closing(LogProducer(servers)) as producer:
        assert producer.append_now(LOG_BATCHES, 0, None, b"x") == 0

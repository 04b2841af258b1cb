"""Check whether a bridge or a worker could use the log with the given credentials, without changing anything."""

import contextlib
import time
from typing import NamedTuple

from edgewater.errors import RetryError, StopError
from edgewater.protocol.topics import LOG_STATUS
from stream_jobs.kafka.connection import KafkaConnection

from . import topic_setup
from .acls import ADMIN_OPERATIONS, BRIDGE_GROUP, WORKER_GROUP, list_acl_rules
from .connecting import create_client
from .kafka_python import KafkaAdminClient, MemberToRemove, joining_group, kafka_errors
from .status_topic import STATUS_OPERATIONS, STATUS_TOPIC_SPEC
from .topic_checks import WRITER_OPERATIONS, required_topics

_TIMEOUT_MS = 10_000
_RETRY_DELAY_S = 0.2
_GROUPS = {"bridge": BRIDGE_GROUP, "worker": WORKER_GROUP}


class TopicState(NamedTuple):
    """The topics that a bridge will create, and the accepted settings that the log does not report."""

    missing: list[str]
    unreported_settings: list[str]


class AccessChecker:
    """Raises the errors that a service would meet. Not thread-safe."""

    def __init__(self, connection: KafkaConnection) -> None:
        """Connect and log in. Raise RetryError or StopError with the cause."""
        self._connection = connection
        self._admin = create_client(
            KafkaAdminClient, connection, client_id="edgewater-doctor", request_timeout_ms=_TIMEOUT_MS
        )

    def close(self) -> None:
        with contextlib.suppress(kafka_errors.KafkaError, OSError):
            self._admin.close()

    def check_service(self, service: str) -> TopicState:
        """Check the topics and the consumer group of "bridge", "mapping" or "worker"."""
        operations: dict[str, tuple[str, ...]] = {}
        for rule in list_acl_rules():
            is_needed = rule.name in WRITER_OPERATIONS and rule.operation not in ADMIN_OPERATIONS
            if is_needed and rule.service == f"service:{service}":
                operations[rule.name] = (*operations.get(rule.name, ()), rule.operation)
        missing = topic_setup.list_missing_topics(self._admin, list(operations))
        if service != "worker":
            specs = required_topics(1, self._connection.message_bytes_max)
            topic_setup.check_creation(self._admin, {name: specs[name] for name in missing})
        existing = {name: needed for name, needed in operations.items() if name not in missing}
        unreported = topic_setup.check_existing_topics(self._admin, self._connection, existing) if existing else []
        if service in _GROUPS:
            self.check_group(_GROUPS[service])
        self._check_record_deletion()
        return TopicState(missing, unreported)

    def _check_record_deletion(self) -> None:
        try:
            requests = {key.name for key in self._admin.api_versions()}
        except ValueError:
            return  # kafka-python fails on requests that are newer than itself, and such a server has DeleteRecords.
        if "DeleteRecords" not in requests:
            raise StopError(
                f"the log at {self._connection.bootstrap_servers} cannot delete records, which Edgewater needs to drop "
                "old checkpoints; set bootstrap_servers to another service (docs/operator/hosted.md)"
            )

    def check_status_topic(self, service: str) -> None:
        """Raise StopError if the service could not share its status. It would work without that."""
        if topic_setup.list_missing_topics(self._admin, [LOG_STATUS]):
            topic_setup.check_creation(self._admin, {LOG_STATUS: STATUS_TOPIC_SPEC})
        else:
            needed = tuple(operation for operation in STATUS_OPERATIONS[service] if operation != "Create")
            topic_setup.check_existing_topics(self._admin, self._connection, {LOG_STATUS: needed})

    def check_source(self, topic: str, group: str) -> bool:
        """Check that a mapping may read its topic. Return False if the topic does not exist yet."""
        self.check_group(group)
        if topic_setup.list_missing_topics(self._admin, [topic]):
            return False
        topic_setup.check_existing_topics(self._admin, self._connection, {topic: ("Read",)})
        return True

    def check_group(self, group: str) -> None:
        """Raise StopError unless the consumer group may be joined."""
        deadline_s = time.monotonic() + _TIMEOUT_MS / 1000
        while True:
            try:
                return self._remove_absent_member(group)
            except RetryError:
                # A new cluster elects the groups' coordinators only when the first group is used.
                if time.monotonic() > deadline_s:
                    raise
                time.sleep(_RETRY_DELAY_S)

    def _remove_absent_member(self, group: str) -> None:
        """This needs the same permission as joining. Kafka reports none for a group that does not exist yet."""
        absent = (kafka_errors.UnknownMemberIdError, kafka_errors.GroupIdNotFoundError)
        # A service that does not implement the request cannot be checked this way.
        with joining_group(group), contextlib.suppress(*absent, kafka_errors.UnsupportedVersionError):
            self._admin.remove_group_members(group, [MemberToRemove(member_id="edgewater-doctor")])

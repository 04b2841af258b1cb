"""kafka-python's clients, connected, with their errors named after what the caller must do.

The only module that imports kafka-python; its siblings take from here what they use of it.

**Delivery**: nothing is sent but what connecting needs. **Bounds**: a server that does not listen is found out in
2 s (`greeting.py`), one that does not answer in BOOTSTRAP_TIMEOUT_MS.
"""

from __future__ import annotations

import contextlib
import logging
import warnings
from collections.abc import Callable, Iterator
from typing import Any

from edgewater.errors import FencedError, RetryError, StopError
from edgewater.tls.service_context import context_of

from .reachability import greet, speaks_tls

with warnings.catch_warnings():
    # kafka-python 3.0 reads its schemas through a function that Python 3.11 and 3.12 call deprecated.
    warnings.simplefilter("ignore", DeprecationWarning)
    from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
    from kafka import errors as kafka_errors
    from kafka.admin import (
        ACL,
        ACLOperation,
        ACLPermissionType,
        ACLResourcePatternType,
        ConfigResource,
        ConfigResourceType,
        KafkaAdminClient,
        MemberToRemove,
        ResourcePattern,
        ResourceType,
    )
    from kafka.coordinator.assignors.abstract import (
        AbstractPartitionAssignor,
        ConsumerProtocolAssignment,
        ConsumerProtocolSubscription,
    )
    from kafka.net.compat import KafkaNetClient
    from kafka.net.manager import KafkaConnectionManager
    from kafka.net.selector import NetworkSelector
    from kafka.protocol.consumer import OffsetSpec, OffsetTimestamp

__all__ = [
    "ACL",
    "BOOTSTRAP_TIMEOUT_MS",
    "RECONNECT_BACKOFF_MAX_MS",
    "ACLOperation",
    "ACLPermissionType",
    "ACLResourcePatternType",
    "AbstractPartitionAssignor",
    "ConfigResource",
    "ConfigResourceType",
    "ConsumerProtocolAssignment",
    "ConsumerProtocolSubscription",
    "KafkaAdminClient",
    "KafkaConsumer",
    "KafkaProducer",
    "LogChangedError",
    "MemberToRemove",
    "OffsetAndMetadata",
    "OffsetSpec",
    "OffsetTimestamp",
    "ResourcePattern",
    "ResourceType",
    "TopicPartition",
    "connected",
    "kafka_errors",
    "mapped",
    "named",
]

BOOTSTRAP_TIMEOUT_MS = 5_000
RECONNECT_BACKOFF_MAX_MS = 500
"""A node that returns is found within this; kafka-python would wait for up to 30 s."""

# kafka-python logs each failed connection attempt; the rooms say once what it means for them.
logging.getLogger("kafka").setLevel(logging.CRITICAL)


class LogChangedError(FencedError):
    """Records that the caller counts on are deleted, or the log ends before them: discard the state, load it again."""


_STOP = (
    kafka_errors.InvalidConfigurationError,
    kafka_errors.InvalidPartitionsError,
    kafka_errors.InvalidReplicationFactorError,
    kafka_errors.KafkaConfigurationError,
    kafka_errors.MessageSizeTooLargeError,
    kafka_errors.PolicyViolationError,
    kafka_errors.SaslAuthenticationFailedError,
    kafka_errors.UnsupportedVersionError,
)


def named(error: Exception, what: str) -> RetryError | StopError:
    """kafka-python's error as one of ours; `what` says what was tried."""
    text = f"{what}: {type(error).__name__} {error}".rstrip()
    # A producer without rights fails with an error that has the real one in its text only.
    if isinstance(error, kafka_errors.AuthorizationError) or "AuthorizationFailed" in text:
        return StopError(f"{text}; no right to; grant it with kafka-acls")
    if isinstance(error, _STOP):
        return StopError(f"{text}; check the log's permissions and settings")
    return RetryError(f"{text}; the log at bootstrap_servers does not answer as it should, trying again")


@contextlib.contextmanager
def mapped(what: str) -> Iterator[None]:
    """What kafka-python raises inside, raised as one of our errors."""
    try:
        yield
    except (kafka_errors.KafkaError, OSError) as error:
        raise named(error, what) from error


class _Connections(KafkaConnectionManager):  # type: ignore[misc]
    """kafka-python's, which connects again without a word, telling of each connection before anything goes over it."""

    def __init__(self, net: Any, begun: Callable[[], None], **configs: Any) -> None:
        self._begun = begun
        self._last: dict[Any, Any] = {}
        super().__init__(net, **configs)

    def get_connection(self, node_id: Any, *args: Any, **kwargs: Any) -> Any:
        found = super().get_connection(node_id, *args, **kwargs)
        if found is not self._last.get(node_id):
            self._last[node_id] = found
            self._begun()
        return found


def connected(
    make: Callable[..., Any], begun: Callable[[], None] = lambda: None, *, identity: str = "", **configs: Any
) -> Any:
    """A client of kafka-python, with TLS where `identity` names a folder. One that cannot reach the log leaves its
    thread and sockets open; this closes them. `begun` is called for each connection to a node, in the client's own
    thread."""
    made: list[Any] = []
    servers, context = configs["bootstrap_servers"], context_of(identity)
    if context is not None:
        configs |= {"security_protocol": "SSL", "ssl_context": context}

    def connection(**kwargs: Any) -> Any:
        net = NetworkSelector(**kwargs)
        made.append(KafkaNetClient(net=net, manager=_Connections(net, begun, **kwargs), **kwargs))
        return made[-1]

    with mapped(f"connecting to the log at {servers}"):
        greet(servers, context)
        try:
            return make(kafka_client=connection, bootstrap_timeout_ms=BOOTSTRAP_TIMEOUT_MS, **configs)
        except kafka_errors.KafkaError:
            for client in made:
                client.close()
            if context is None and speaks_tls(servers):
                raise RetryError(
                    f"the log at {servers} speaks TLS and we do not; set identity to the folder with a certificate"
                ) from None
            raise

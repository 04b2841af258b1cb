"""Connect kafka-python's clients, and translate its exceptions into Edgewater's.

This is the only module that imports kafka-python. The rest of the package imports what it needs from here.

Limits: a server that is not listening is detected within 2 s (`reachability.py`), and one that does not respond within
BOOTSTRAP_TIMEOUT_MS.
"""

from __future__ import annotations

import contextlib
import logging
import warnings
from collections.abc import Callable, Iterator
from typing import Any

from edgewater.errors import FencedError, RetryError, StopError
from edgewater.tls.service_context import get_service_context

from .reachability import probe_servers, server_uses_tls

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
    "create_client",
    "kafka_errors",
    "translate_error",
    "translating_errors",
]

BOOTSTRAP_TIMEOUT_MS = 5_000
RECONNECT_BACKOFF_MAX_MS = 500
"""A restarted node is found within this time. By default, kafka-python would wait up to 30 s."""

# kafka-python logs every failed connection attempt. Callers log the failure once instead, with its consequence.
logging.getLogger("kafka").setLevel(logging.CRITICAL)


class LogChangedError(FencedError):
    """Records that the caller relies on are deleted, or the log ends before them. Discard the state and restore it."""


_FATAL_ERRORS = (
    kafka_errors.InvalidConfigurationError,
    kafka_errors.InvalidPartitionsError,
    kafka_errors.InvalidReplicationFactorError,
    kafka_errors.KafkaConfigurationError,
    kafka_errors.MessageSizeTooLargeError,
    kafka_errors.PolicyViolationError,
    kafka_errors.SaslAuthenticationFailedError,
    kafka_errors.UnsupportedVersionError,
)


def translate_error(error: Exception, action: str) -> RetryError | StopError:
    """Convert a kafka-python exception to a RetryError or StopError. `action` describes what was attempted."""
    text = f"{action}: {type(error).__name__} {error}".rstrip()
    # An unauthorized producer fails with an error that mentions the real cause only in its text.
    if isinstance(error, kafka_errors.AuthorizationError) or "AuthorizationFailed" in text:
        return StopError(f"{text}; not authorized; grant access with kafka-acls")
    if isinstance(error, _FATAL_ERRORS):
        return StopError(f"{text}; check the log's permissions and settings")
    return RetryError(f"{text}; the log at bootstrap_servers does not answer as it should, trying again")


@contextlib.contextmanager
def translating_errors(action: str) -> Iterator[None]:
    """Reraise kafka-python's exceptions and OSError as RetryError or StopError."""
    try:
        yield
    except (kafka_errors.KafkaError, OSError) as error:
        raise translate_error(error, action) from error


class _NotifyingConnectionManager(KafkaConnectionManager):  # type: ignore[misc]
    """Calls a callback for each new connection before it is used. kafka-python itself reconnects silently."""

    def __init__(self, net: Any, on_connection: Callable[[], None], **configs: Any) -> None:
        self._on_connection = on_connection
        self._last: dict[Any, Any] = {}
        super().__init__(net, **configs)

    def get_connection(self, node_id: Any, *args: Any, **kwargs: Any) -> Any:
        connection = super().get_connection(node_id, *args, **kwargs)
        if connection is not self._last.get(node_id):
            self._last[node_id] = connection
            self._on_connection()
        return connection


def create_client(
    client_class: Callable[..., Any],
    on_connection: Callable[[], None] = lambda: None,
    *,
    identity: str = "",
    **configs: Any,
) -> Any:
    """Create and connect a kafka-python client, using TLS if `identity` names a folder or `ssl_context` is given.

    `on_connection` is called in the client's thread for each new connection to a node. A client that cannot reach the
    log would leak its thread and sockets, so they are closed here.
    """
    net_clients: list[Any] = []
    servers, context = configs["bootstrap_servers"], get_service_context(identity)
    if context is not None:
        configs |= {"security_protocol": "SSL", "ssl_context": context}
    context = configs.get("ssl_context")

    def create_net_client(**kwargs: Any) -> Any:
        net = NetworkSelector(**kwargs)
        net_clients.append(
            KafkaNetClient(net=net, manager=_NotifyingConnectionManager(net, on_connection, **kwargs), **kwargs)
        )
        return net_clients[-1]

    with translating_errors(f"connecting to the log at {servers}"):
        probe_servers(servers, context)
        try:
            return client_class(kafka_client=create_net_client, bootstrap_timeout_ms=BOOTSTRAP_TIMEOUT_MS, **configs)
        except kafka_errors.KafkaError:
            for client in net_clients:
                client.close()
            if context is None and server_uses_tls(servers):
                raise RetryError(
                    f"the log at {servers} requires TLS; set identity to the folder with a certificate"
                ) from None
            raise

"""Import kafka-python, and translate its exceptions into Edgewater's.

This is the only module that imports kafka-python. The rest of the package imports what it needs from here.
"""

import contextlib
import logging
from collections.abc import Iterator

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

from edgewater.errors import FencedError, RetryError, StopError

from .topic_checks import format_group_not_authorized

__all__ = [
    "ACL",
    "ACLOperation",
    "ACLPermissionType",
    "ACLResourcePatternType",
    "AbstractPartitionAssignor",
    "ConfigResource",
    "ConfigResourceType",
    "ConsumerProtocolAssignment",
    "ConsumerProtocolSubscription",
    "KafkaAdminClient",
    "KafkaConnectionManager",
    "KafkaConsumer",
    "KafkaNetClient",
    "KafkaProducer",
    "LogChangedError",
    "MemberToRemove",
    "MessageTooLargeError",
    "NetworkSelector",
    "OffsetAndMetadata",
    "OffsetSpec",
    "OffsetTimestamp",
    "RequestFailedError",
    "ResourcePattern",
    "ResourceType",
    "TopicPartition",
    "joining_group",
    "kafka_errors",
    "translate_error",
    "translating_errors",
]

# kafka-python logs every failed connection attempt. Callers log the failure once instead, with its consequence.
logging.getLogger("kafka").setLevel(logging.CRITICAL)


class LogChangedError(FencedError):
    """Records that the caller relies on are deleted, or the log ends before them. Discard the state and restore it."""


class MessageTooLargeError(StopError):
    """The log's size limit is lower than the settings say. Sending the record again cannot help."""


class RequestFailedError(RetryError):
    """A request to the log has failed. `reason` is the message without its advice, for callers that give their own."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"{reason}; the log at bootstrap_servers does not answer as it should, trying again")
        self.reason = reason


_FATAL_ERRORS = (
    kafka_errors.InvalidConfigurationError,
    kafka_errors.InvalidPartitionsError,
    kafka_errors.InvalidReplicationFactorError,
    kafka_errors.KafkaConfigurationError,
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
    if isinstance(error, (kafka_errors.MessageSizeTooLargeError, kafka_errors.RecordListTooLargeError)):
        return MessageTooLargeError(
            f"{action}: the log refuses a message of this size; raise the topic's max.message.bytes, or lower "
            "[kafka_client] message_bytes_max to it"
        )
    if isinstance(error, _FATAL_ERRORS):
        return StopError(f"{text}; check the log's permissions and settings")
    return RequestFailedError(text)


@contextlib.contextmanager
def translating_errors(action: str) -> Iterator[None]:
    """Reraise kafka-python's exceptions and OSError as RetryError or StopError."""
    try:
        yield
    except (kafka_errors.KafkaError, OSError) as error:
        raise translate_error(error, action) from error


@contextlib.contextmanager
def joining_group(group: str) -> Iterator[None]:
    """Translate errors, and name the permission if the consumer group may not be joined."""
    with translating_errors(f"group {group}"):
        try:
            yield
        except kafka_errors.GroupAuthorizationFailedError:
            raise StopError(format_group_not_authorized(group)) from None

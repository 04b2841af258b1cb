"""Create, write and read the topic `edgewater.status`. No row depends on it, so it is optional.

Every call has a timeout. RetryError means that the log is unavailable, and StopError that the topic cannot be used.
"""

import contextlib
import queue
from collections.abc import Iterator, Mapping, Sequence

from edgewater.errors import RetryError, StopError
from edgewater.limits import MIB
from edgewater.protocol.topics import LOG_STATUS
from stream_jobs.kafka.connection import KafkaConnection

from .client import LogClient, LogRecord
from .connecting import create_client
from .kafka_python import KafkaAdminClient, kafka_errors
from .producer import LogProducer
from .topic_checks import TopicSpec, format_not_authorized
from .topic_setup import create_topic

STATUS_TOPIC_SPEC = TopicSpec(
    2,
    {
        "cleanup.policy": "delete",
        "retention.ms": str(24 * 3_600_000),
        "retention.bytes": str(256 * MIB),
        # Only closed segments are deleted. Hosted services reject segments that are much smaller than these.
        "segment.bytes": str(64 * MIB),
        "segment.ms": str(4 * 3_600_000),
        "message.timestamp.type": "LogAppendTime",
    },
)
_PUBLISH = ("Describe", "Create", "Write")
STATUS_OPERATIONS: Mapping[str, tuple[str, ...]] = {
    **dict.fromkeys(("bridge", "mapping", "alarms", "console"), (*_PUBLISH, "Read")),
    **dict.fromkeys(("worker", "controller", "gateway", "mqtt"), _PUBLISH),
}
"""The operations that each service needs. Bridges and mappings read the devices of their predecessors."""

_CLIENT_ID = "edgewater-status"
_DELIVERY_TIMEOUT_S = 10.0


@contextlib.contextmanager
def _naming_permission(operation: str) -> Iterator[None]:
    try:
        yield
    except StopError as error:
        if isinstance(error.__cause__, kafka_errors.AuthorizationError) or "AuthorizationFailed" in str(error):
            raise StopError(format_not_authorized(LOG_STATUS, operation)) from error
        raise


def _has_topic(log: LogClient) -> bool:
    """Return False if the topic does not exist. Raise StopError if it has too few partitions."""
    try:
        with _naming_permission("Describe"):
            partitions = log.partition_count(LOG_STATUS)
    except RetryError as error:
        if isinstance(error.__cause__, kafka_errors.UnknownTopicOrPartitionError):
            return False
        raise
    if partitions < STATUS_TOPIC_SPEC.partitions:
        raise StopError(
            f"log topic {LOG_STATUS} has {partitions} partition, Edgewater needs {STATUS_TOPIC_SPEC.partitions}; "
            "use kafka-topics --alter"
        )
    return True


def create_status_topic(connection: KafkaConnection, spec: TopicSpec) -> None:
    with contextlib.closing(create_client(KafkaAdminClient, connection, client_id=_CLIENT_ID)) as admin:
        create_topic(admin, LOG_STATUS, spec)


class StatusWriter:
    """Appends to the topic, which the constructor creates if it is missing."""

    def __init__(self, connection: KafkaConnection) -> None:
        with contextlib.closing(LogClient(connection, client_id=_CLIENT_ID)) as log:
            has_topic = _has_topic(log)
        if not has_topic:
            create_status_topic(connection, STATUS_TOPIC_SPEC)
        self._producer = LogProducer(connection, client_id=_CLIENT_ID, delivery_timeout_s=_DELIVERY_TIMEOUT_S)
        self._has_append_times = False

    def append(self, values: Sequence[tuple[int, bytes]]) -> float | None:
        """Append each (partition, value) and wait for all. Return the log's time of one append, if it gives one."""
        results: queue.SimpleQueue[tuple[int, Exception | None]] = queue.SimpleQueue()
        append_time_ms = -1
        with _naming_permission("Write"):
            for partition, value in values:
                self._producer.append(LOG_STATUS, partition, None, value, lambda _, ms, error: results.put((ms, error)))
            for _ in values:
                try:
                    time_ms, error = results.get(timeout=2 * _DELIVERY_TIMEOUT_S)
                except queue.Empty:
                    raise RetryError(f"appending to {LOG_STATUS}: the log does not answer") from None
                if error is not None:
                    raise error
                append_time_ms = max(append_time_ms, time_ms)
        # The result of a repeated append has no time either, so one result with a time settles it.
        self._has_append_times |= append_time_ms > 0
        if not self._has_append_times:
            raise StopError(
                f"log topic {LOG_STATUS} needs message.timestamp.type=LogAppendTime; use kafka-configs --alter"
            )
        return append_time_ms / 1000 if append_time_ms > 0 else None

    def close(self) -> None:
        self._producer.close()


class StatusReader:
    """Follows the topic's partitions, without a consumer group."""

    def __init__(self, connection: KafkaConnection) -> None:
        self._log = LogClient(connection, client_id=_CLIENT_ID)
        self._positions: dict[int, int] = {}

    def read(self, partition: int, window_s: float) -> Iterator[LogRecord]:
        """Yield the partition's new records. The first call starts `window_s` before its last record.

        Raise LogChangedError if unread records were deleted. Start again with a new reader then.
        """
        if not self._positions and not _has_topic(self._log):
            raise RetryError(f"log topic {LOG_STATUS} does not exist; the first service with the permission creates it")
        with _naming_permission("Read"):
            end = self._log.end(LOG_STATUS, partition)
            start = self._positions.get(partition)
            if start is None or start > end:
                start = self._find_start(partition, end, window_s)
            yield from self._log.read(LOG_STATUS, partition, start, end)
        self._positions[partition] = end

    def _find_start(self, partition: int, end: int, window_s: float) -> int:
        # The last record gives the log's time, which this machine's clock may not.
        first = max(self._log.offsets(LOG_STATUS, partition)[0], end - 1)
        last_records = [*self._log.read(LOG_STATUS, partition, first, end)]
        if not last_records:
            return end
        return self._log.offset_at(LOG_STATUS, partition, max(0, last_records[0].append_time_ms - int(window_s * 1000)))

    def close(self) -> None:
        self._log.close()

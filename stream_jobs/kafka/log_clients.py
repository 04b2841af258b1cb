"""Create the Kafka client and producer of a service that appends to the message log: a bridge or a mapping."""

from collections.abc import Iterator
from typing import Protocol

from edgewater.protocol.shard_tables import ShardTable
from stream_jobs.cluster.hosts import qualify_name
from stream_jobs.kafka.client import LogClient, LogProducer, LogRecord, Producer
from stream_jobs.kafka.connection import KafkaConnection


class ServiceLogClient(Protocol):
    """The methods of `kafka_client.LogClient` that bridges and mappings use."""

    @property
    def connections(self) -> int: ...

    def ensure_topics(self, partitions: int) -> list[str]: ...

    def ensure_tables(self, partitions: int, producer: Producer) -> tuple[ShardTable, ShardTable]: ...

    def all_tables(self) -> list[ShardTable]: ...

    def write_table(self, table: ShardTable, producer: Producer) -> bool: ...

    def partition_count(self, topic: str) -> int: ...

    def topic_id(self, topic: str) -> str: ...

    def offsets(self, topic: str, partition: int) -> tuple[int, int]: ...

    def end(self, topic: str, partition: int) -> int: ...

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]: ...

    def delete_records(self, topic: str, partition: int, before: int) -> None: ...

    def close(self) -> None: ...


class LogConnectionSettings(Protocol):
    """The address and timeouts of the message log. Both the bridge's and the mapping's settings provide them."""

    @property
    def log_connection(self) -> KafkaConnection: ...

    @property
    def name(self) -> str: ...

    @property
    def log_timeout_s(self) -> float: ...

    @property
    def linger_s(self) -> float: ...

    @property
    def delivery_timeout_s(self) -> float: ...


def connect_client(settings: LogConnectionSettings) -> ServiceLogClient:
    """Connect a client for metadata and reads. Raise RetryError if the log is unreachable."""
    return LogClient(
        settings.log_connection,
        client_id=f"edgewater-{qualify_name(settings.name)}",
        timeout_s=settings.log_timeout_s,
    )


def connect_producer(settings: LogConnectionSettings) -> Producer:
    """Connect a producer. Raise RetryError if the log is unreachable."""
    return LogProducer(
        settings.log_connection,
        client_id=f"edgewater-{qualify_name(settings.name)}",
        linger_s=settings.linger_s,
        delivery_timeout_s=settings.delivery_timeout_s,
    )

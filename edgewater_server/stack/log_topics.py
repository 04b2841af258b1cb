"""Create the topics of the project's Kafka mappings and receivers in the embedded log. Another Kafka is left alone.

A topic gets the log's defaults. An existing one is never changed, and none is ever deleted.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import closing
from typing import Any

from edgewater.errors import RetryError, StopError
from edgewater.protocol.topics import OWN_LOG_TOPICS, is_kafka_topic
from stream_jobs.kafka.connection import KafkaConnection

from .event_labels import WARNING
from .stack import Stack

_RETRY_S = 30.0
_TIMEOUT_MS = 5000
_DEFAULT_PARTITIONS = -1


class LogTopics:
    """Creates each topic once in a run of `up`, and tries again later if the log cannot."""

    def __init__(self, stack: Stack, on_event: Callable[[str], None]) -> None:
        self._stack = stack
        self._on_event = on_event
        self._existing: set[str] = set()
        self._retry_at_s = 0.0
        self._failure = ""

    def create_missing(self, tables: Mapping[str, Any]) -> None:
        """Create the topics that the settings in `tables` name."""
        addresses = self._stack.addresses
        if addresses is None or "log" not in self._stack.supervisor.services or time.monotonic() < self._retry_at_s:
            return
        if not (names := _list_topics(tables) - self._existing):
            return

        failure = ""
        try:
            self._create(self._stack.configuration.describe_embedded_log(addresses.bootstrap_servers), names)
        except (RetryError, StopError) as error:
            failure = f"cannot create the Kafka topic {', '.join(sorted(names - self._existing))}: {error}"
            self._retry_at_s = time.monotonic() + _RETRY_S
        if failure and failure != self._failure:
            self._on_event(f"{WARNING} {failure}")
        self._failure = failure

    def _create(self, connection: KafkaConnection, names: set[str]) -> None:
        # Most projects have no such topic, and then this process does without the library's memory.
        from stream_jobs.kafka.client.connecting import create_client
        from stream_jobs.kafka.client.kafka_python import KafkaAdminClient
        from stream_jobs.kafka.client.topic_checks import TopicSpec
        from stream_jobs.kafka.client.topic_setup import create_topic

        with closing(create_client(KafkaAdminClient, connection, request_timeout_ms=_TIMEOUT_MS)) as admin:
            for name in sorted(names):
                create_topic(admin, name, TopicSpec(_DEFAULT_PARTITIONS, {}))
                self._existing.add(name)


def _list_topics(tables: Mapping[str, Any]) -> set[str]:
    """Return the valid names of the topics in the log. The services report what is wrong with the other tables."""
    users: list[object] = []
    if isinstance(mappings := tables.get("mappings"), list):
        users += mappings
    if isinstance(receivers := tables.get("to"), dict):
        users += receivers.values()

    names: list[object] = []
    for table in users:
        if isinstance(table, dict) and not table.get("bootstrap_servers") and not table.get("server"):
            topics = table.get("kafka")
            names += topics if isinstance(topics, list) else [topics]

    # This also leaves out names with placeholders. Edgewater's own topics need settings that their services know.
    return {name for name in names if isinstance(name, str) and is_kafka_topic(name) and name not in OWN_LOG_TOPICS}

"""Append records to the message log and report the result of each append.

Guarantees: appends are idempotent and acknowledged by all in-sync replicas (acks=all). A failed append may still be in
the log or appear there later.

Limits: no request is larger than the connection's `message_bytes_max`. The caller must limit the appends in flight,
because kafka-python does not.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

from edgewater import limits
from edgewater.errors import RetryError, StopError
from stream_jobs.kafka.connection import FRAME_BYTES, KafkaConnection

from .connecting import BOOTSTRAP_TIMEOUT_MS, RECONNECT_BACKOFF_MAX_MS, as_connection, create_client
from .kafka_python import KafkaProducer, kafka_errors, translate_error, translating_errors
from .kafka_python_internals import (
    Headers,
    KeyedValue,
    RunCallback,
    extend_open_batch,
    force_close,
    refresh_metadata,
    set_linger,
)

__all__ = ["AppendCallback", "KeyedValue", "LogProducer", "Producer", "RunCallback"]

_PRODUCER_BATCH_BYTES = 512 * limits.KIB
_BACKLOG_LINGER_S = 0.075

AppendCallback = Callable[[int, int, Exception | None], None]
"""Like `RunCallback` for a single record: receives (offset, append time in ms, error)."""


class Producer(Protocol):
    """The interface of `LogProducer`, which tests implement with fakes."""

    @property
    def connections(self) -> int: ...

    def append(
        self, topic: str, partition: int, key: bytes | None, value: bytes, done: AppendCallback, headers: Headers = ()
    ) -> None: ...

    def append_run(self, topic: str, partition: int, records: Sequence[KeyedValue], done: RunCallback) -> None: ...

    def append_now(self, topic: str, partition: int, key: bytes | None, value: bytes) -> int: ...

    def set_backlogged(self, backlogged: bool) -> None: ...

    def close(self, timeout_s: float = 0.0) -> None: ...


class LogProducer:
    """An idempotent Kafka producer. Records for one partition are appended in the order of the calls."""

    def __init__(
        self,
        connection: KafkaConnection | str,
        *,
        client_id: str = "edgewater",
        linger_s: float = 0.002,
        delivery_timeout_s: float = 30.0,
    ) -> None:
        """Connect, or raise RetryError if no server responds within 5 s. An append fails after `delivery_timeout_s`."""
        self._connections = 0
        self._producer = create_client(
            KafkaProducer,
            connection,
            self._count_connection,
            client_id=client_id,
            acks="all",
            enable_idempotence=True,
            batch_size=_PRODUCER_BATCH_BYTES,
            linger_ms=linger_s * 1000,
            # This counts only record batches. The other half of the allowance is for the request around them.
            max_request_size=as_connection(connection).message_bytes_max - FRAME_BYTES // 2,
            max_block_ms=BOOTSTRAP_TIMEOUT_MS,
            delivery_timeout_ms=round(delivery_timeout_s * 1000),
            request_timeout_ms=round(min(10.0, delivery_timeout_s / 2) * 1000),
            reconnect_backoff_max_ms=RECONNECT_BACKOFF_MAX_MS,
            allow_auto_create_topics=False,
            metrics_enabled=False,
        )
        self._delivery_timeout_s = delivery_timeout_s
        self._linger_s = linger_s

    def _count_connection(self) -> None:
        self._connections += 1

    @property
    def connections(self) -> int:
        """The number of connections opened so far.

        If two append callbacks see the same number, no node was restarted between the two results.
        """
        return self._connections

    def append(
        self,
        topic: str,
        partition: int,
        key: bytes | None,
        value: bytes | bytearray,
        done: AppendCallback,
        headers: Headers = (),
    ) -> None:
        """Queue one record, and call `done` with its result later.

        Raise RetryError or StopError if the record cannot be queued. In that case `done` is not called.
        """

        def report(_start: int, _end: int, offset: int, append_time_ms: int, error: Exception | None) -> None:
            done(offset, append_time_ms, error)

        place = topic, partition
        if not extend_open_batch(self._producer, place, [(key, value)], 0, report, translate_error, headers=[headers]):
            self._start_batch(topic, partition, key, value, done, headers)

    def append_run(self, topic: str, partition: int, records: Sequence[KeyedValue], done: RunCallback) -> None:
        """Queue records in order, and call `done` later for ranges of them that cover each record once.

        If a record cannot be queued, `done` is called at once with the error, for that record and all later ones.
        """
        start = 0
        while start < len(records):
            start = extend_open_batch(self._producer, (topic, partition), records, start, done, translate_error)
            if start == len(records):
                return

            key, value = records[start]
            try:
                self._start_batch(topic, partition, key, value, partial(done, start, start + 1))
            except (RetryError, StopError) as error:
                done(start, len(records), -1, -1, error)
                return
            start += 1

    def _start_batch(
        self,
        topic: str,
        partition: int,
        key: bytes | None,
        value: bytes | bytearray,
        done: AppendCallback,
        headers: Headers = (),
    ) -> None:
        """Queue a record for which no batch is open. Raise as `append()` does."""
        try:
            future = self._send(topic, partition, key, value, headers)
        except (kafka_errors.KafkaError, OSError) as error:
            raise translate_error(error, f"appending to {topic}/{partition}") from error

        def on_success(metadata: Any) -> None:
            done(metadata.offset, metadata.timestamp or -1, None)

        def on_failure(error: Exception) -> None:
            done(-1, -1, translate_error(error, f"appending to {topic}/{partition}"))

        future.add_callback(on_success)
        future.add_errback(on_failure)

    def append_now(self, topic: str, partition: int, key: bytes | None, value: bytes) -> int:
        """Append one record, wait until it is durable, and return its offset."""
        with translating_errors(f"appending to {topic}/{partition}"):
            future = self._send(topic, partition, key, value)
            return int(future.get(self._delivery_timeout_s).offset)

    def _send(
        self, topic: str, partition: int, key: bytes | None, value: bytes | bytearray, headers: Headers = ()
    ) -> Any:
        """Pass a record to kafka-python, and return its future. Raise RetryError if the partition is unknown."""
        # The log sets the timestamp (LogAppendTime). Sending 0 reveals a response that lacks that timestamp.
        send = partial(self._producer.send, topic, value, key, list(headers), partition, timestamp_ms=0)
        try:
            return send()
        except ValueError:
            # The partition was added after the producer had read the topic's metadata.
            refresh_metadata(self._producer, BOOTSTRAP_TIMEOUT_MS / 1000)
        if partition not in self._producer.partitions_for(topic):
            raise RetryError(f"the log does not list partition {partition} of {topic} yet; trying again")
        return send()

    def set_backlogged(self, backlogged: bool) -> None:
        """Say whether the caller has more records ready. While it has, batches stay open for up to _BACKLOG_LINGER_S.

        A request costs this process and the log as much as a hundred small records, so a backlog shrinks faster with
        fewer requests. A `linger_s` of 0 is never extended.
        """
        is_extended = backlogged and 0 < self._linger_s < _BACKLOG_LINGER_S
        set_linger(self._producer, _BACKLOG_LINGER_S if is_extended else self._linger_s)

    def close(self, timeout_s: float = 0.0) -> None:
        """Send what is queued for at most `timeout_s`, then fail the rest (each `done` is called) and close."""
        try:
            self._producer.close(timeout=timeout_s)
        except kafka_errors.KafkaError, OSError:
            force_close(self._producer)

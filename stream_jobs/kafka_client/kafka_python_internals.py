"""Speed-ups and workarounds for kafka-python. This is the only module that uses its private names.

A speed-up belongs here only if it gains over a tenth end to end; benchmarks/README.md has the figures.
tests/repository/test_private_names.py fails if one of the names moves.
"""

# ruff: noqa: SLF001 - each function says why no public name serves

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

__all__ = [
    "AppendCallback",
    "append_to_open_batch",
    "close_socket",
    "continue_join",
    "deliver_last_response",
    "force_close",
    "install_fast_decoder",
    "refresh_metadata",
    "request_rejoin",
    "set_linger",
]

AppendCallback = Callable[[int, int, Exception | None], None]
"""Receives (offset or -1, append time in ms or -1, None) on success, and (-1, -1, error) on failure.

It is called in the producer's thread, so it must return quickly and must not raise.
"""

_ErrorTranslator = Callable[[Exception, str], Exception]


class _RecordCallback(msgspec.Struct):
    """Stands in for kafka-python's future of the record at `index` in a batch."""

    topic_partition: tuple[str, int]
    done: AppendCallback
    index: int
    translate_error: _ErrorTranslator

    def rebind(self, produce_future: Any, index: int) -> None:
        """Attach to record `index` of another batch. kafka-python calls this when it splits an oversized batch."""
        self.index = index
        produce_future.add_callback(self.on_result)

    def on_result(self, result: tuple[int, int | None, Callable[[int], Exception] | None]) -> None:
        first_offset, append_time_ms, get_error = result
        if get_error is not None:
            action = "appending to {}/{}".format(*self.topic_partition)
            self.done(-1, -1, self.translate_error(get_error(self.index), action))
        else:
            self.done(first_offset + self.index if first_offset >= 0 else -1, append_time_ms or -1, None)


def append_to_open_batch(
    producer: Any,
    topic_partition: tuple[str, int],
    key: bytes | None,
    value: bytes | bytearray,
    done: AppendCallback,
    translate_error: _ErrorTranslator,
) -> bool:
    """Add the record to an open batch and return True. If that returns False, call `send()`, which starts a batch.

    `send()` looks up the topic and partition, checks types and creates a future for every record. That was a third of
    the bridge's cost for a message with one reading. Each record still gets its own offset, so readers of the log see
    no difference.
    """
    accumulator = producer._accumulator
    batches = accumulator._batches.get(topic_partition)
    if not batches:
        return False
    # A batch is closed under this lock before it is sent or failed, and a closed batch accepts no records.
    with accumulator._tp_lock(topic_partition):
        if not batches:
            return False
        batch = batches[-1]
        record = batch.records.append(timestamp=0, key=key, value=value, headers=[])
        if record is None:
            return False

        callback = _RecordCallback(topic_partition, done, record.offset, translate_error)
        batch._record_futures.append(callback)
        batch.produce_future.add_callback(callback.on_result)
    return True


def set_linger(producer: Any, linger_s: float) -> None:
    """Change how long batches wait for more records, including the open ones. The public option is fixed."""
    config = producer._accumulator.config
    is_shorter = linger_s * 1000 < config["linger_ms"]
    config["linger_ms"] = linger_s * 1000
    if is_shorter:
        producer._sender.wakeup()


def refresh_metadata(producer: Any, timeout_s: float) -> None:
    """Wait up to `timeout_s` for new metadata. The producer asks for it by itself only if a whole topic is unknown."""
    refreshed = threading.Event()
    producer._metadata.request_update().add_both(lambda _: refreshed.set())
    producer._sender.wakeup()
    refreshed.wait(timeout_s)


def force_close(producer: Any) -> None:
    """Fail the producer's queued records and stop its thread.

    If records are still queued at its timeout, `KafkaProducer.close()` raises before it stops the thread.
    """
    producer._sender.force_close()
    producer._sender.join(1.0)


def close_socket(connection: Any) -> None:
    """Close the socket of a connection whose client has stopped its event loop.

    kafka-python 3.0.12 leaves it open if a request was still waiting to be sent. By then, `abort()` does nothing.
    """
    if connection.transport is not None and connection.transport._sock is not None:
        connection.transport._sock.close()


def deliver_last_response(connection: Any) -> None:
    """Make a new connection process a response that arrives together with the end of the stream.

    Kafka disconnects right after it refuses a password. kafka-python 3.0.12 discards what it has read if the same read
    finds the end, so the refusal would look like an outage. The next read finds the end again.
    """
    connection_made = connection.connection_made

    def patch_transport(transport: Any) -> None:
        receive = transport._sock_recv

        def receive_before_error() -> tuple[bytes, Exception | None]:
            data, error = receive()
            return data, None if data else error

        transport._sock_recv = receive_before_error
        connection_made(transport)

    connection.connection_made = patch_transport


class _FirstRecordOnly:
    """Wraps a record batch so that iterating over it yields only the first record."""

    def __init__(self, batch: Any) -> None:
        self._batch = batch

    def __getattr__(self, name: str) -> Any:
        return getattr(self._batch, name)

    def __iter__(self) -> Iterator[Any]:
        return itertools.islice(self._batch, 1)


class _FetchedBatches:
    """The record batches of one fetch.

    `whole` has the bytes of the last batch returned if that was reduced to its first record, and is otherwise empty.
    """

    def __init__(self, fetched: Any) -> None:
        self._fetched = fetched
        self.whole = b""

    def next_batch(self) -> Any:
        batch = self._fetched.next_batch()
        if batch is None or batch.magic != 2 or batch.is_control_batch or batch.compression_type:
            self.whole = b""
            return batch
        self.whole = bytes(batch._buffer)  # A batch has no public way to get its bytes.
        return _FirstRecordOnly(batch)


def install_fast_decoder(consumer: Any) -> None:
    """Make the consumer decode records with aiokafka's compiled reader, which is ten times as fast as its own.

    Its records may then have only offset, timestamp, key and value. kafka-python still validates each batch, skips
    those of aborted transactions, and decodes compressed batches. It has no option for another reader.
    """
    # Imported here because bridges do not need it.
    from aiokafka.record.default_records import DefaultRecordBatch  # type: ignore[import-untyped,unused-ignore]

    fetcher = consumer._fetcher

    class Records(fetcher.PartitionRecords):  # type: ignore[misc,name-defined]
        """The records of one partition in a fetch."""

        def _unpack_records(self, partition: Any, fetched: Any, *deserializers: Any) -> Iterator[Any]:
            batches = _FetchedBatches(fetched)
            for first in super()._unpack_records(partition, batches, *deserializers):
                for record in DefaultRecordBatch(batches.whole) if batches.whole else (first,):
                    self.next_fetch_offset = record.offset + 1
                    yield record

    fetcher.PartitionRecords = Records


def request_rejoin(consumer: Any) -> None:
    """Make the next poll join the group again. kafka-python lacks the Java client's `enforceRebalance()`."""
    consumer._coordinator.request_rejoin()


def continue_join(consumer: Any) -> bool:
    """Return True if the last poll ended in the middle of a join. The next poll must then follow immediately.

    kafka-python 3.0.12 starts over if a join completes between two polls. It also leaves a join unfinished forever,
    without heartbeats, if a topic change triggered it, because the leader's own assignment clears that trigger.
    Requesting a rejoin here prevents that.
    """
    coordinator = consumer._coordinator
    if coordinator.rejoining:
        coordinator.request_rejoin()
    return bool(coordinator.rejoining)

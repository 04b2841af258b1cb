"""Speed-ups and workarounds for kafka-python. This is the only module that uses its private names.

A speed-up belongs here only if it gains over a tenth end to end; benchmarks/README.md has the figures.
tests/repository/test_private_names.py fails if one of the names moves.
"""

# ruff: noqa: SLF001 - each function says why no public name serves

import itertools
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

import msgspec

from edgewater.errors import DecodeError
from edgewater.limits import MIB
from stream_jobs.kafka.compression import decompress_records

from .kafka_python import kafka_errors

BATCH_BYTES_MAX = 256 * MIB
"""A batch that decompresses to more than this is unreadable."""
# The layout of a batch's header: https://kafka.apache.org/documentation/#recordbatch
_HEADER_BYTES = 61
_LENGTH = slice(8, 12)
_CODEC_BYTE = 22

KeyedValue = tuple[bytes | None, bytes | bytearray]
Headers = Sequence[tuple[str, bytes]]

RunCallback = Callable[[int, int, int, int, Exception | None], None]
"""Receives (start, end, offset, append time in ms, error) for the records `start` to `end - 1` of a run.

On success they have consecutive offsets from `offset`, and the error is None. The offset and the time are -1 on
failure, or if the log did not report them. It is called in the producer's thread, so it must return quickly and must
not raise.
"""

_ErrorTranslator = Callable[[Exception, str], Exception]
_BatchResult = tuple[int, int | None, Callable[[int], Exception] | None]


class _RunReporter(msgspec.Struct):
    """Passes the results of kafka-python's batches to the callback of a run."""

    topic_partition: tuple[str, int]
    done: RunCallback
    translate_error: _ErrorTranslator

    def watch(self, produce_future: Any, index: int, start: int, end: int) -> None:
        """Report the result for the run's records `start` to `end - 1`, of which the first is at `index` in a batch."""
        produce_future.add_callback(partial(self._report, index, start, end))

    def _report(self, index: int, start: int, end: int, result: _BatchResult) -> None:
        first_offset, append_time_ms, get_error = result
        if get_error is None:
            self.done(start, end, first_offset + index if first_offset >= 0 else -1, append_time_ms or -1, None)
            return

        # Each record can have its own error.
        action = "appending to {}/{}".format(*self.topic_partition)
        for record_index, number in enumerate(range(start, end), index):
            self.done(number, number + 1, -1, -1, self.translate_error(get_error(record_index), action))


class _RecordFuture(msgspec.Struct, gc=False):
    """Stands in for kafka-python's future of the record `number` of a run."""

    reporter: _RunReporter
    number: int

    def rebind(self, produce_future: Any, index: int) -> None:
        """Attach to record `index` of another batch.

        kafka-python calls this for each record when it splits an oversized batch, and never completes that batch.
        """
        self.reporter.watch(produce_future, index, self.number, self.number + 1)


def extend_open_batch(
    producer: Any,
    topic_partition: tuple[str, int],
    records: Sequence[tuple[bytes | None, bytes | bytearray | None]],
    start: int,
    done: RunCallback,
    translate_error: _ErrorTranslator,
    timestamp_ms: int = 0,
    headers: Sequence[Headers] = (),
) -> int:
    """Add the records from `start` on to an open batch while they fit, and return the number of the first one left.

    Pass that one to `send()`, which starts a batch. `send()` looks up the topic and partition, checks types and creates
    a future for every record. That was a third of the bridge's cost for a message with one reading. Each record still
    gets its own offset, so readers of the log see no difference. `headers` is empty, or has those of each record.
    """
    accumulator = producer._accumulator
    batches = accumulator._batches.get(topic_partition)
    if not batches:
        return start
    # A batch is closed under this lock before it is sent or failed, and a closed batch accepts no records.
    with accumulator._tp_lock(topic_partition):
        if not batches:
            return start
        batch = batches[-1]
        first_index = batch.record_count
        reporter = _RunReporter(topic_partition, done, translate_error)

        end = start
        for key, value in records[start:]:
            if batch.records.append(timestamp_ms, key, value, headers[end] if headers else ()) is None:
                break
            batch._record_futures.append(_RecordFuture(reporter, end))
            end += 1

        if end > start:
            reporter.watch(batch.produce_future, first_index, start, end)
    return end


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
    """Wraps a record batch so that iterating over it yields only the first record.

    kafka-python iterates once it has checked the batch and knows that its transaction was not aborted. From then on,
    `plain` has the whole batch, decompressed.
    """

    is_control_batch = False

    def __init__(self, batch: Any) -> None:
        self._batch = batch
        self.plain = b""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._batch, name)

    def __iter__(self) -> Iterator[Any]:
        batch = self._batch
        self.plain = bytes(batch._buffer)  # A batch has no public way to get its bytes.
        if batch.compression_type and batch.records_count:
            self.plain = _decompress_batch(self.plain, batch.compression_type)
            batch = type(batch)(self.plain)
        return itertools.islice(batch, 1) if batch.records_count else iter(())


def _decompress_batch(batch: bytes, codec: int) -> bytes:
    """Return the batch without compression. Its checksum is not updated, because it has been checked already."""
    records = decompress_records(codec, batch[_HEADER_BYTES:], BATCH_BYTES_MAX)
    header = bytearray(batch[:_HEADER_BYTES])
    header[_LENGTH] = (_HEADER_BYTES - _LENGTH.stop + len(records)).to_bytes(4)
    header[_CODEC_BYTE] ^= codec
    return bytes(header) + records


class _FetchedBatches:
    """The record batches of one fetch. `last` is the last one returned."""

    def __init__(self, fetched: Any) -> None:
        self._fetched = fetched
        self.last: Any = None

    def next_batch(self) -> Any:
        batch = self._fetched.next_batch()
        # Compaction can empty a transaction's marker, whose record kafka-python 3.0.12 reads without a check. Wrapped,
        # the marker is a batch without records.
        is_wrapped = batch is not None and batch.magic == 2 and not (batch.is_control_batch and batch.records_count)
        self.last = _FirstRecordOnly(batch) if is_wrapped else batch
        return self.last


def install_fast_decoder(consumer: Any, on_unreadable: Callable[[int, int, str], None]) -> None:
    """Make the consumer decode records with aiokafka's compiled reader, which is ten times as fast as its own.

    Its records may then have only offset, timestamp, key and value. kafka-python still validates each batch, and skips
    those of aborted transactions. It has no option for another reader, and needs a further package for each codec.

    A partition's records end before a batch that cannot be read. `on_unreadable` then gets the partition, the offset
    of its first unread record and the reason, each time that the batch is fetched.
    """
    # Imported here because bridges do not need it.
    from aiokafka.errors import CorruptRecordException  # type: ignore[import-untyped,unused-ignore]
    from aiokafka.record.default_records import DefaultRecordBatch  # type: ignore[import-untyped,unused-ignore]

    fetcher = consumer._fetcher

    class Records(fetcher.PartitionRecords):  # type: ignore[misc,name-defined]
        """The records of one partition in a fetch."""

        next_fetch_offset: int

        def _unpack_records(self, partition: Any, fetched: Any, *deserializers: Any) -> Iterator[Any]:
            batches = _FetchedBatches(fetched)
            try:
                for first in super()._unpack_records(partition, batches, *deserializers):
                    records = [first]
                    if isinstance(batches.last, _FirstRecordOnly):
                        # No record of a damaged batch is returned, so the position must not have passed the first.
                        self.next_fetch_offset = max(first.offset, self.fetch_offset)
                        records = list(DefaultRecordBatch(batches.last.plain))
                    for record in records:
                        self.next_fetch_offset = record.offset + 1
                        yield record
                return
            except DecodeError as error:
                reason = str(error)
            except (kafka_errors.CorruptRecordError, CorruptRecordException) as error:
                reason = f"the records are damaged: {error}"
            except kafka_errors.UnsupportedCodecError:
                reason = "in the record format of Kafka 0.10 and earlier, only gzip can be decompressed"

            if isinstance(batches.last, _FirstRecordOnly) and batches.last.next_offset > self.next_fetch_offset:
                reason += f" (the next batch begins at offset {batches.last.next_offset})"
            on_unreadable(partition.partition, self.next_fetch_offset, reason)
            self.drain()

    fetcher.PartitionRecords = Records


def request_rejoin(consumer: Any) -> None:
    """Make the next poll join the group again. kafka-python lacks the Java client's `enforceRebalance()`."""
    consumer._coordinator.request_rejoin()


def is_settled(consumer: Any) -> bool:
    """Return True if the next poll has neither to find the coordinator nor to join. No public name tells that."""
    coordinator = consumer._coordinator
    return not (coordinator.rejoining or coordinator.coordinator_unknown() or coordinator.need_rejoin())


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

"""Handlers for the requests that read and write records: Produce, Fetch and ListOffsets.

Guarantees: acks=all is acknowledged after the sync that covers the batch, also for a duplicate whose original is not
yet synced. acks=1 is acknowledged after the append, and acks=0 never. Fetch and ListOffsets see only synced records.

Limits: a fetch returns at most fetch_bytes_max, or one batch if that is larger, and waits at most WAIT_MAX_S. While
slow clients have unsent_bytes_max of records outstanding, a fetch reads nothing and waits for that budget.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from edgewater.errors import DecodeError
from edgewater_server.brokers.log_server.codec import FetchResponse, KafkaRequest, ListOffsetsResponse, ProduceResponse
from edgewater_server.brokers.log_server.error_codes import ErrorCode, ProtocolError
from edgewater_server.brokers.log_server.partition import LogPartition

from .context import LEADER_EPOCH, BrokerContext, BudgetedResponse, HandlerResult

_LOG = logging.getLogger(__name__)
WAIT_MAX_S = 60.0
_ACKS_ALL = -1
_ACKS_NONE = 0
_ACKS_LEADER = 1
_LATEST = -1
_EARLIEST = -2

_PartitionResponse = ProduceResponse.TopicProduceResponse.PartitionProduceResponse
_PartitionData = FetchResponse.FetchableTopicResponse.PartitionData


class _PendingProduce:
    """A produce request in flight: its response, and the number of partitions that are not yet synced."""

    def __init__(self, broker: BrokerContext, body: Any) -> None:
        self.body = body
        self.now_ms = broker.now_ms()
        self._future: asyncio.Future[HandlerResult] = broker.loop.create_future()
        self._outstanding = 1
        self.response = ProduceResponse(responses=[], throttle_time_ms=0)

    def wait_for(self, partition: LogPartition, next_offset: int, entry: Any) -> None:
        """Delay the response until everything below `next_offset` is synced."""
        self._outstanding += 1

        def on_synced(code: ErrorCode) -> None:
            if code is not ErrorCode.NONE:
                entry.error_code = code
                entry.base_offset = -1
                entry.error_message = partition.failure
            self._count_down()

        partition.when_synced(next_offset, on_synced)

    def _count_down(self) -> None:
        self._outstanding -= 1
        if not self._outstanding and not self._future.done():
            self._future.set_result(self.response)

    def finish(self) -> asyncio.Future[HandlerResult]:
        """Return the future of the response. Call this once, after all calls of `wait_for()`."""
        self._count_down()
        return self._future


def produce(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle Produce, appending one batch to each partition."""
    body = request.body
    pending = _PendingProduce(broker, body)
    for topic in body.topic_data:
        entries = [
            _produce_to_partition(broker, topic.name, partition_data, pending)
            for partition_data in topic.partition_data
        ]
        pending.response.responses.append(
            ProduceResponse.TopicProduceResponse(name=topic.name, partition_responses=entries)
        )
    if body.acks == _ACKS_NONE:
        return None
    return pending.finish()


def _produce_to_partition(broker: BrokerContext, topic: str, data: Any, pending: _PendingProduce) -> Any:
    body = pending.body
    entry = _PartitionResponse(
        index=data.index,
        error_code=ErrorCode.NONE,
        base_offset=-1,
        log_append_time_ms=-1,
        log_start_offset=-1,
        record_errors=[],
        error_message=None,
    )

    try:
        _check_produce(body)
        partition, appended = broker.store.append(topic, data.index, data.records or b"", pending.now_ms)
    except ProtocolError as error:
        if body.acks == _ACKS_NONE:
            raise  # This producer gets no response that could carry the error.
        entry.error_code = error.code
        entry.error_message = str(error)
        return entry

    entry.base_offset = appended.base_offset
    entry.log_append_time_ms = appended.append_time_ms
    entry.log_start_offset = partition.log_start_offset
    if body.acks == _ACKS_ALL:
        pending.wait_for(partition, appended.next_offset, entry)
    return entry


def _check_produce(body: Any) -> None:
    if body.transactional_id is not None:
        message = "transactions are not supported by this log"
        raise ProtocolError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, message)
    if body.acks not in {_ACKS_ALL, _ACKS_NONE, _ACKS_LEADER}:
        raise ProtocolError(ErrorCode.INVALID_REQUIRED_ACKS, f"acks of {body.acks}; use 0, 1 or -1 (all)")


@dataclass
class _PartitionRead:
    """The result of reading one partition for a fetch."""

    topic: str
    number: int
    code: ErrorCode
    records: bytes = b""
    partition: LogPartition | None = None


def fetch(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle Fetch, waiting up to max_wait_ms for min_bytes of records."""
    reads = _read_partitions(broker, request.body)
    wait_s = min(request.body.max_wait_ms / 1000, WAIT_MAX_S)
    if wait_s <= 0 or _is_fetch_ready(broker, request.body, reads):
        return _build_budgeted_response(broker, reads)
    return broker.loop.create_task(_wait_and_fetch(broker, request.body, reads, broker.loop.time() + wait_s))


async def _wait_and_fetch(broker: BrokerContext, body: Any, reads: list[_PartitionRead], deadline_s: float) -> Any:
    while not _is_fetch_ready(broker, body, reads) and broker.loop.time() < deadline_s:
        partitions = [read.partition for read in reads if read.partition]
        del reads
        await _wait_for_change(broker, partitions, deadline_s)
        reads = _read_partitions(broker, body)
    return _build_budgeted_response(broker, reads)


def _build_budgeted_response(broker: BrokerContext, reads: list[_PartitionRead]) -> Any:
    size = sum(len(read.records) for read in reads)
    if not size:
        return _build_fetch_response(reads)
    broker.unsent.force_acquire(size)
    return BudgetedResponse(_build_fetch_response(reads), size)


async def _wait_for_change(broker: BrokerContext, partitions: list[LogPartition], deadline_s: float) -> None:
    """Wait until a partition has new records, the memory budget has space again, or the deadline passes."""
    changed: asyncio.Future[None] = broker.loop.create_future()

    def wake() -> None:
        if not changed.done():
            changed.set_result(None)

    watcher: Callable[[], None] = wake
    timer = broker.loop.call_at(deadline_s, wake)
    if not broker.unsent.available:
        broker.unsent.waiters[watcher] = None
    for partition in partitions:
        partition.watchers.add(watcher)
    try:
        await changed
    finally:
        timer.cancel()
        broker.unsent.waiters.pop(watcher, None)
        for partition in partitions:
            partition.watchers.discard(watcher)


def _read_partitions(broker: BrokerContext, body: Any) -> list[_PartitionRead]:
    budget_left = broker.unsent.available
    remaining = min(max(body.max_bytes, 0), broker.settings.fetch_bytes_max, budget_left)
    reads: list[_PartitionRead] = []
    empty = budget_left > 0
    for topic in body.topics:
        for requested in topic.partitions:
            bytes_max = min(remaining, max(requested.partition_max_bytes, 0))
            read = _read_partition(broker, topic.topic, requested, bytes_max, whole_first=empty)
            remaining = max(0, remaining - len(read.records))
            empty = empty and not read.records
            reads.append(read)
    return reads


def _read_partition(
    broker: BrokerContext, topic: str, requested: Any, bytes_max: int, *, whole_first: bool
) -> _PartitionRead:
    try:
        partition = broker.store.partition(topic, requested.partition)
    except ProtocolError as error:
        return _PartitionRead(topic, requested.partition, error.code)
    if not bytes_max and not whole_first:
        return _PartitionRead(topic, requested.partition, ErrorCode.NONE, partition=partition)
    try:
        records = partition.read(requested.fetch_offset, bytes_max, whole_first=whole_first)
    except ProtocolError as error:
        return _PartitionRead(topic, requested.partition, error.code, partition=partition)
    except (OSError, DecodeError) as error:
        _LOG.error("read of %s-%d at offset %d failed: %s", topic, requested.partition, requested.fetch_offset, error)
        return _PartitionRead(topic, requested.partition, ErrorCode.KAFKA_STORAGE_ERROR, partition=partition)
    return _PartitionRead(topic, requested.partition, ErrorCode.NONE, records, partition)


def _is_fetch_ready(broker: BrokerContext, body: Any, reads: list[_PartitionRead]) -> bool:
    """Return True if there are enough bytes to respond, or an error that the client should see."""
    min_bytes = min(body.min_bytes, body.max_bytes, broker.settings.fetch_bytes_max)
    # A storage error lasts, and clients retry it at once. Without the wait, both sides would spin.
    has_error = any(read.code not in (ErrorCode.NONE, ErrorCode.KAFKA_STORAGE_ERROR) for read in reads)
    return has_error or sum(len(read.records) for read in reads) >= min_bytes


def _build_fetch_response(reads: list[_PartitionRead]) -> Any:
    topics: dict[str, list[Any]] = {}
    for read in reads:
        synced_offset = -1
        start_offset = -1
        if read.partition is not None:
            synced_offset = read.partition.synced_offset
            start_offset = read.partition.log_start_offset

        data = _PartitionData(
            partition_index=read.number,
            error_code=read.code,
            high_watermark=synced_offset,
            last_stable_offset=synced_offset,  # There are no transactions that could hold it back.
            log_start_offset=start_offset,
            aborted_transactions=None,
            preferred_read_replica=-1,
            records=read.records,
        )
        topics.setdefault(read.topic, []).append(data)

    responses = [
        FetchResponse.FetchableTopicResponse(topic=name, partitions=partitions) for name, partitions in topics.items()
    ]
    return FetchResponse(throttle_time_ms=0, error_code=ErrorCode.NONE, session_id=0, responses=responses)


async def list_offsets(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle ListOffsets: find the earliest offset, the latest, or the first at or after a timestamp.

    The handler yields to the event loop before each search by timestamp.
    """
    topics = []
    for topic in request.body.topics:
        partitions = []
        for requested in topic.partitions:
            if requested.timestamp >= 0:
                await asyncio.sleep(0)
            partitions.append(_list_partition_offset(broker, topic.name, requested))
        topics.append(ListOffsetsResponse.ListOffsetsTopicResponse(name=topic.name, partitions=partitions))
    return ListOffsetsResponse(topics=topics)


def _list_partition_offset(broker: BrokerContext, topic: str, requested: Any) -> Any:
    code = ErrorCode.NONE
    offset = -1
    timestamp_ms = -1
    try:
        partition = broker.store.partition(topic, requested.partition_index)
        if requested.timestamp == _LATEST:
            offset = partition.synced_offset
        elif requested.timestamp == _EARLIEST:
            offset = partition.log_start_offset
        elif requested.timestamp < 0:
            code = ErrorCode.UNSUPPORTED_VERSION
        else:
            offset, timestamp_ms = partition.find_offset_by_time(requested.timestamp) or (-1, -1)
    except ProtocolError as error:
        code = error.code
    except (OSError, DecodeError) as error:
        _LOG.error("search of %s-%d by time failed: %s", topic, requested.partition_index, error)
        code = ErrorCode.KAFKA_STORAGE_ERROR

    return ListOffsetsResponse.ListOffsetsTopicResponse.ListOffsetsPartitionResponse(
        partition_index=requested.partition_index,
        error_code=code,
        timestamp=timestamp_ms,
        offset=offset,
        leader_epoch=LEADER_EPOCH if offset >= 0 else -1,
    )

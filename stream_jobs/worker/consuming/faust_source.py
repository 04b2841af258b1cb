"""Consume `edgewater.batches` with Faust, which handles group membership and partition assignment.

This is the only module that imports Faust. Records go to the sink in the chunks in which they were fetched, because
turning each into a stream event would cost more than decoding it. tests/repository/test_private_names.py fails if one
of the private names that this needs moves.

After a rebalance, Faust calls `perform_seek`, which restores the partitions from the lake and seeks to the lake's
offsets instead of the group's. The lake's offsets are also committed to the group, for tools that display lag.

`FaustMember` joins a group only for its assignment, by which engines divide a job's stateful steps.

Faust's tables, changelogs, web server and producer are not used. The pickle codecs are removed before anything is read,
so that no message can execute code.

Guarantees: if Faust repeats or skips records, the buffer still accepts only the expected offset, and the worker seeks
back to it. The consumer reconnects by itself after an outage of the log. If Faust fails, `run` raises StopError so that
a supervisor restarts the process.

Limits: in addition to the worker's buffer, memory holds the current fetch and the next one, each with at most
FETCH_BYTES_MAX per partition. `close` returns within its timeout.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import faust
from aiokafka import AIOKafkaConsumer  # type: ignore[import-untyped,unused-ignore]
from aiokafka.errors import KafkaError  # type: ignore[import-untyped,unused-ignore]
from faust.serializers import codecs
from faust.tables import TableManager
from faust.transport.drivers.aiokafka import (
    AIOKafkaConsumerThread,
    Consumer,
    Transport,
    credentials_to_aiokafka_auth,
    server_list,
)
from faust.types import TP
from yarl import URL

from edgewater import limits
from edgewater.errors import StopError
from edgewater.protocol.topics import LOG_BATCHES
from lake.snapshots.progress import SLOTS
from stream_jobs.cluster.hosts import qualify_name
from stream_jobs.group_lake import GroupLake, OtherLakeError
from stream_jobs.kafka.client import get_consumer_group
from stream_jobs.kafka.connection import KafkaConnection
from stream_jobs.kafka.held_header import decode_held_s
from stream_jobs.lake_probe import LakeProbe
from stream_jobs.worker.settings import WorkerSettings

from .faust_assignor import FailoverAssignor
from .group_offsets import GroupOffsets
from .record_buffer import ConsumedRecord

FETCH_BYTES_MAX = 4 * limits.MIB
_COMMIT_INTERVAL_S = 2.0
_REQUEST_TIMEOUT_S = 90.0
_POLL_INTERVAL_MAX_S = 24 * 3600.0
"""An unavailable lake may block consumption for this long before the worker gives up its partitions."""
_NEVER_S = 1e9
_FETCH_TIMEOUT_S = 2.0
_SMALL_FETCH_BYTES = 16 * limits.KIB
_LINGER_FRACTION = 0.2
"""The delay after a small fetch, as a fraction of the commit interval."""
_HEARTBEATS_PER_SESSION = 5
_LINK_CHECK_INTERVAL_S = 1.0
_METADATA_MAX_AGE_MS = 5000
"""How soon a worker learns of added partitions."""

_log = logging.getLogger("edgewater.worker")
_MARGIN_S = 5.0
"""How much longer a request may take than a rebalance, during which Kafka holds back its answer to a join."""
_FETCH_WAIT_MS = 1500
_FETCHER_PAUSE_MS = 2000
"""A response, a seek, a rebalance or a consumed record wakes aiokafka's fetcher, so its timer is only a fallback."""


class RecordSink(Protocol):
    """Receives assignments and records from Faust. See `stream_jobs.worker.service.WorkerService`."""

    def on_revoked(self) -> None: ...

    async def on_assigned(self, numbers: Sequence[int]) -> dict[int, int]: ...

    def get_consumed_offsets(self, numbers: Sequence[int]) -> dict[int, int]: ...

    async def offer(self, *records: ConsumedRecord) -> None: ...


def remove_pickle_codecs() -> None:
    """Remove the pickle codecs from Faust's registry, so that requesting one raises LookupError."""
    for name in [name for name in codecs.codecs if "pickle" in name]:
        del codecs.codecs[name]


class _CountingThread(AIOKafkaConsumerThread):  # type: ignore[misc,unused-ignore]
    def _create_worker_consumer(self, transport: Any) -> Any:
        """Return a consumer that gives up on a node that has gone silent with its host.

        Faust has one timeout for each request and for restoring partitions from the lake, which needs over a minute.
        A single bootstrap server keeps that timeout, because it is one node or a hosted service on a slow link.
        """
        settings = self.app.conf
        timeout_s = settings.broker_request_timeout
        if len(transport.url) > 1:
            timeout_s = settings.broker_rebalance_timeout + _MARGIN_S

        return AIOKafkaConsumer(
            bootstrap_servers=server_list(transport.url, transport.default_port),
            client_id=settings.broker_client_id,
            group_id=settings.id,
            partition_assignment_strategy=[self.app.assignor],
            request_timeout_ms=int(timeout_s * 1000),
            session_timeout_ms=int(settings.broker_session_timeout * 1000),
            heartbeat_interval_ms=int(settings.broker_heartbeat_interval * 1000),
            rebalance_timeout_ms=int(settings.broker_rebalance_timeout * 1000),
            max_poll_interval_ms=int(settings.broker_max_poll_interval * 1000),
            metadata_max_age_ms=settings.consumer_metadata_max_age_ms,
            connections_max_idle_ms=settings.consumer_connections_max_idle_ms,
            enable_auto_commit=False,
            auto_offset_reset=settings.consumer_auto_offset_reset,
            max_partition_fetch_bytes=settings.consumer_max_fetch_size,
            fetch_max_wait_ms=_FETCH_WAIT_MS,
            consumer_timeout_ms=_FETCHER_PAUSE_MS,
            check_crcs=settings.broker_check_crcs,
            **credentials_to_aiokafka_auth(settings.broker_credentials, settings.ssl_context),
        )

    def topic_partitions(self, topic: str) -> int | None:
        """Return the number of partitions. Faust's own method knows it only in the group's leader."""
        return len(self._ensure_consumer().partitions_for_topic(topic) or ()) or None


class _LakeConsumer(Consumer):  # type: ignore[misc,unused-ignore]
    """A Faust consumer that takes its offsets from the lake."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.taker: RecordSink = self.app.taker  # type: ignore[attr-defined]
        self._restore_lock = asyncio.Lock()
        self._restored_generation: int | None = None
        self._group_offsets = GroupOffsets(self.app.log_retention_s)  # type: ignore[attr-defined]

    def _new_consumer_thread(self) -> _CountingThread:
        return _CountingThread(self, loop=self.loop, beacon=self.beacon)

    async def perform_seek(self) -> None:
        """Restore the assigned partitions and seek to the lake's offsets, once per assignment."""
        async with self._restore_lock:
            generation = self.app.consumer_generation_id
            numbers = [tp.partition for tp in self.assignment() if tp.topic == LOG_BATCHES]
            if generation == self._restored_generation or not numbers:
                return

            positions = await self.taker.on_assigned(numbers)
            if positions:
                self._restored_generation = generation
                self._group_offsets.clear()
                await self.seek_all(positions)

    async def on_partitions_revoked(self, revoked: set[TP]) -> None:
        """Discard buffered records first, because another worker may own their partitions from now on."""
        self._restored_generation = None
        self.taker.on_revoked()
        await super().on_partitions_revoked(revoked)

    async def seek_all(self, positions: Mapping[int, int]) -> None:
        """Seek to these offsets, ignoring partitions that are no longer assigned."""

        async def seek() -> None:
            for tp in self.assignment():
                if tp.topic == LOG_BATCHES and tp.partition in positions:
                    await self.seek(tp, positions[tp.partition])

        # Faust would seek in this thread and remove data that aiokafka's thread is just returning, which raises
        # KeyError there. Faust has no public way to run code in that thread.
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(seek(), self._thread.thread_loop))

    async def force_commit(self, *_: Any, **__: Any) -> bool:
        """Commit the lake's offsets to the consumer group, if that is due."""
        assigned = {tp.partition: tp for tp in self.assignment() if tp.topic == LOG_BATCHES}
        consumed = self.taker.get_consumed_offsets(list(assigned))
        changed = self._group_offsets.select_due(consumed, time.monotonic(), is_last=self.app.should_stop)

        # The public `commit` would call this method again, and accepts no offsets.
        if not changed or not await self._commit({assigned[number]: offset for number, offset in changed.items()}):
            return False
        self._group_offsets.record_commit(changed, time.monotonic())
        return True

    async def _drain_messages(self, fetcher: Any) -> None:
        """Replace Faust's fetch loop with one that needs no task, wait or event for each record.

        Faust's loop also drops offsets that it has seen before. This one delivers them, as a seek back requires.
        """
        try:
            while not (self.should_stop or fetcher.should_stop):
                # The public `getmany` yields one record at a time.
                fetched, _ = await self._wait_next_records(_FETCH_TIMEOUT_S)
                if not fetched:
                    continue

                # A full buffer must not block a rebalance.
                await self.wait_first(self._offer(fetched, self.app.consumer_generation_id), self.suspend_flow.wait())

                fetched_bytes = sum(len(message.value or b"") for records in fetched.values() for message in records)
                if fetched_bytes < _SMALL_FETCH_BYTES:
                    # The log responds as soon as it has one record. Waiting lets the next request fetch several.
                    await self.sleep(self.app.gather_s)  # type: ignore[attr-defined]
        except self.consumer_stopped_errors:
            if not self.transport.app.should_stop:
                raise

    async def _offer(self, fetched: Mapping[TP, Sequence[Any]], generation: int) -> None:
        try:
            for tp, records in fetched.items():
                if not self.flow_active or generation != self.app.consumer_generation_id:
                    break  # Another worker may own these partitions by now.
                chunk = [
                    ConsumedRecord(
                        tp.partition,
                        message.offset,
                        message.timestamp,
                        message.value or b"",
                        decode_held_s(message.headers) if message.headers else 0.0,
                    )
                    for message in records
                ]
                await self.taker.offer(*chunk)
        except Exception as error:
            self.app.failed(error)  # type: ignore[attr-defined]
            raise

    async def verify_all_partitions_active(self) -> None:
        """Disable Faust's watchdog. It counts acknowledgements, and here the lake tracks progress instead."""


class _LakeTransport(Transport):  # type: ignore[misc,unused-ignore]
    """Faust's Kafka transport with `_LakeConsumer` as its consumer."""

    Consumer = _LakeConsumer


class _PausedThread(_CountingThread):
    async def on_partitions_assigned(self, assigned: set[TP], generation_id: int = 0) -> None:
        # Faust's own pause leaves aiokafka prefetching, and Faust has no public way to reach that consumer.
        consumer = self._ensure_consumer()
        consumer.pause(*consumer.assignment())
        await super().on_partitions_assigned(assigned, generation_id)


class _MemberConsumer(Consumer):  # type: ignore[misc,unused-ignore]
    """A Faust consumer that fetches nothing and commits no offsets, which would keep the log from being trimmed."""

    def _new_consumer_thread(self) -> _PausedThread:
        return _PausedThread(self, loop=self.loop, beacon=self.beacon)

    async def _drain_messages(self, fetcher: Any) -> None:
        await fetcher.wait_until_stopped()

    async def perform_seek(self) -> None: ...

    async def force_commit(self, *_: Any, **__: Any) -> bool:
        return False

    async def verify_all_partitions_active(self) -> None: ...


class _MemberTransport(Transport):  # type: ignore[misc,unused-ignore]
    Consumer = _MemberConsumer


class _NoWaitTableManager(TableManager):  # type: ignore[misc,unused-ignore]
    """Skips the second that Faust waits for tables to be declared before it joins the group. There are no tables."""

    async def sleep(self, *_: Any, **__: Any) -> None: ...


class _WorkerApp(faust.App):  # type: ignore[misc,unused-ignore]
    """A Faust application that creates no local directories."""

    taker: RecordSink
    failed: Callable[[BaseException], None]
    gather_s: float
    log_retention_s: float

    def _create_directories(self) -> None:
        # Faust creates them even for a store in memory, and has no setting against it.
        return


class _GroupMember:
    """A Faust application that is subscribed to `edgewater.batches`.

    Slot s belongs to the member that has partition s modulo the number of partitions.
    """

    def __init__(self, app: Any, transport: type[Transport], probe: LakeProbe | None, lake: GroupLake | None) -> None:
        remove_pickle_codecs()
        self._partitions: frozenset[int] | None = None
        self._stopped = asyncio.Event()
        self._failure: BaseException | None = None
        self._app = app
        app.failed = self._fail
        app.assignor = FailoverAssignor(app.assignor, probe, lake)
        app.transport = transport(app.conf.broker, app)

    @property
    def slots(self) -> frozenset[int] | None:
        """The slots of the latest assignment, or None before the first. Any thread may read this."""
        partitions = self._partitions
        if partitions is None or (count := self._app.consumer.topic_partitions(LOG_BATCHES)) is None:
            return None
        return frozenset(slot for slot in range(SLOTS) if slot % count in partitions)

    def _subscribe(self) -> None:
        topic = self._app.topic(
            LOG_BATCHES, key_type=bytes, value_type=bytes, key_serializer="raw", value_serializer="raw", acks=False
        )

        async def subscribe(stream: Any) -> None:
            """Exist only because Faust assigns the topics that an agent reads. Records bypass this agent."""
            async for event in stream.events():
                raise AssertionError(f"a record of {event.message.topic} came as an event")

        self._app.agent(topic, name="edgewater-take")(subscribe)
        # Add the topic now instead of when the agent starts. A topic that misses the first subscription waits 45 s for
        # the next.
        self._app.topics.add(topic)
        self._app.on_partitions_assigned.connect(self._on_assigned, weak=False)

    async def _on_assigned(self, _: Any, assigned: set[TP], **__: Any) -> None:
        self._partitions = frozenset(tp.partition for tp in assigned if tp.topic == LOG_BATCHES)

    async def run(self) -> None:
        """Consume until `close()` is called. Raise StopError if Faust fails, or the group refuses the lake."""
        self._app.on_startup_finished = None
        await self._app.start()

        stopped = asyncio.create_task(self._app.wait_until_stopped())
        failed = asyncio.create_task(self._stopped.wait())
        reporting = asyncio.create_task(self._report_links_forever())
        done, pending = await asyncio.wait({stopped, failed, reporting}, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()
        if reporting in done:
            reporting.result()

        failure = self._failure or self._app.crash_reason
        if isinstance(failure, StopError):
            raise failure
        if failure is not None:
            raise StopError(
                f"the log's consumer failed ({type(failure).__name__}: {failure}); it must be started again"
            )

    async def _report_links_forever(self) -> None:
        while True:
            await asyncio.sleep(_LINK_CHECK_INTERVAL_S)
            if refusal := self._app.assignor.refusal:
                raise OtherLakeError(refusal)
            if self._app.assignor.watchdog.needs_rejoin():
                # Subscribing again is the only public way to make aiokafka rejoin.
                await self._app.consumer.subscribe([LOG_BATCHES])
                await asyncio.sleep(self._app.conf.broker_session_timeout / 2)

    def _fail(self, error: BaseException) -> None:
        self._failure = error
        self._stopped.set()

    async def close(self, timeout_s: float) -> None:
        """Stop Faust. Anything that does not stop within the timeout is left running until the process exits."""
        self._stopped.set()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._app.stop(), timeout_s)


class FaustMember(_GroupMember):
    """A member of `group` that reads no records. Create it in the thread whose event loop runs it."""

    def __init__(
        self, settings: WorkerSettings, group: str, probe: LakeProbe | None = None, lake: GroupLake | None = None
    ) -> None:
        super().__init__(_create_app(settings, group, _NEVER_S), _MemberTransport, probe, lake)
        self._subscribe()


class FaustSource(_GroupMember):
    """Delivers the records of this worker's assigned partitions to a sink."""

    def __init__(
        self, settings: WorkerSettings, job: str, probe: LakeProbe | None = None, lake: GroupLake | None = None
    ) -> None:
        app = _create_app(settings, get_consumer_group(job), _POLL_INTERVAL_MAX_S)
        super().__init__(app, _LakeTransport, probe, lake)
        self._app.gather_s = settings.micro_batch_intervals_s[0] * _LINGER_FRACTION
        self._app.log_retention_s = settings.log_retention_s

    def attach(self, sink: RecordSink) -> None:
        """Set the sink. Call this once, before `run()`."""
        self._app.taker = sink
        self._subscribe()

        async def report_empty_assignment(_: Any, assigned: set[TP], **__: Any) -> None:
            if not assigned:
                await sink.on_assigned([])

        self._app.on_partitions_assigned.connect(report_empty_assignment, weak=False)

    async def seek(self, positions: Mapping[int, int]) -> None:
        """Continue reading at these offsets."""
        await self._app.consumer.seek_all(positions)

    def end_offset(self, partition: int) -> int | None:
        """Return the partition's last known end offset, or None if it is unknown."""
        try:
            highwater = self._app.consumer.highwater(TP(LOG_BATCHES, partition))
        except KafkaError, faust.exceptions.FaustError, AssertionError:
            return None  # The partition is not currently assigned.
        return None if highwater is None else int(highwater)


def _create_credentials(connection: KafkaConnection) -> Any:
    context = connection.create_tls_context()
    if connection.uses_sasl:
        return faust.SASLCredentials(
            username=connection.sasl_username,
            password=connection.read_password(),
            ssl_context=context,
            mechanism=connection.sasl_mechanism,
        )
    return None if context is None else faust.SSLCredentials(context)


def _create_app(settings: WorkerSettings, group: str, poll_interval_max_s: float) -> Any:
    broker = [URL(f"kafka://{server.strip()}") for server in settings.bootstrap_servers.split(",")]
    app = _WorkerApp(
        group,
        broker=broker,
        broker_credentials=_create_credentials(settings.log_connection),
        # `consumer_group_instance_id` is not set on purpose. A static member that rejoins gets its previous assignment
        # without a rebalance, even an empty one, so a lone worker could be left without partitions.
        broker_client_id=f"edgewater-{qualify_name(settings.name)}",
        broker_session_timeout=settings.session_timeout_s,
        broker_heartbeat_interval=settings.session_timeout_s / _HEARTBEATS_PER_SESSION,
        broker_rebalance_timeout=max(10.0, settings.session_timeout_s),
        broker_request_timeout=max(_REQUEST_TIMEOUT_S, settings.session_timeout_s, settings.lake_timeout_s + 30),
        broker_max_poll_interval=poll_interval_max_s,
        broker_commit_interval=_COMMIT_INTERVAL_S,
        broker_check_crcs=True,
        consumer_auto_offset_reset="earliest",
        consumer_max_fetch_size=FETCH_BYTES_MAX,
        consumer_metadata_max_age_ms=_METADATA_MAX_AGE_MS,
        stream_recovery_delay=0.0,
        stream_wait_empty=False,
        store="memory://",
        TableManager=_NoWaitTableManager,
        topic_allow_declare=False,
        topic_disable_leader=True,
        web_enabled=False,
        key_serializer="raw",
        value_serializer="raw",
    )
    app.boot_strategy.enable_kafka_producer = False
    app.boot_strategy.enable_sensors = False  # Nothing reads the statistics that they compute every second.
    return app

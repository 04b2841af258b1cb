"""Run Faust and the worker service in this process, with the embedded log and an in-memory lake that can fail."""

import asyncio
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from aiokafka import AIOKafkaConsumer

from edgewater.errors import RetryError, StopError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import Clock
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.kafka.client import LogClient, LogProducer, ensure_topics
from stream_jobs.kafka.held_header import encode_held_s
from stream_jobs.worker.consuming.faust_source import FaustSource
from stream_jobs.worker.service import WorkerService
from stream_jobs.worker.settings import WorkerSettings
from stream_jobs.worker.writing.lake_writer import LakeWriter
from tests.support.fakes.worker_fakes import Link, MemoryLake, readings_message
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import DEADLINE_S, PATIENCE, until_async

SESSION_TIMEOUT_S = 1.0 * PATIENCE


class _StoppedLake(MemoryLake):
    """A lake that rejects every write while `stopped` is true."""

    stopped = True

    def prepare(self, appends: Mapping[str, Any], links: Any, **options: Any) -> Any:
        if self.stopped:
            raise RetryError("the lake is stopped")
        return super().prepare(appends, links, **options)


@pytest.fixture
def log(tmp_path: Path) -> Iterator[EmbeddedLog]:
    """Yield an embedded log with one partition."""
    with EmbeddedLog(tmp_path / "log", tmp_path / "run") as log:
        ensure_topics(log.bootstrap_servers, 1)
        with closing(LogClient(log.bootstrap_servers)) as client:
            producer = LogProducer(log.bootstrap_servers)
            client.ensure_tables(1, producer)
            producer.close()
        yield log


@pytest.mark.extended
def test_worker_keeps_group_membership_and_a_bounded_buffer_during_a_lake_outage(
    log: EmbeddedLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    """aiokafka is not thread-safe, so this also checks that `seek()` is called in the consumer's thread."""
    seek, seeking = AIOKafkaConsumer.seek, set()
    monkeypatch.setattr(AIOKafkaConsumer, "seek", lambda *what: (seeking.add(threading.current_thread()), seek(*what)))
    lake = _StoppedLake()
    reports: list[Mapping[str, Any]] = []
    settings = WorkerSettings(
        bootstrap_servers=log.bootstrap_servers, session_timeout_s=SESSION_TIMEOUT_S, commit_interval_s=0.05,
        buffer_bytes_max=2 << 20, transaction_bytes_max=1 << 20,
    )  # fmt: skip
    batches = [("pi", seq, 1000) for seq in range(1, 201)]

    def make_writer(clock: Clock, alarm: Callable[[str], None]) -> LakeWriter:
        return LakeWriter(
            job=default_job, lake=lake, link=Link, open_log=lambda: LogClient(log.bootstrap_servers), clock=clock,
            alarm=alarm,
        )  # fmt: skip

    producer = LogProducer(log.bootstrap_servers)
    for device, seq, rows in batches:
        producer.append(LOG_BATCHES, 0, b"pi", readings_message(device, seq, rows=rows), lambda *_: None)
    producer.close(DEADLINE_S)

    async def scenario() -> None:
        source = FaustSource(settings, "readings")
        service = WorkerService(settings, make_writer, source, reports.append)
        source.attach(service)
        tasks = [asyncio.create_task(source.run()), asyncio.create_task(service.run())]
        try:
            await until_async(lambda: service._buffer.full, what="a full buffer")
            generation = source._app.consumer_generation_id
            held = service._buffer.bytes
            await asyncio.sleep(3 * SESSION_TIMEOUT_S)
            assert service._buffer.bytes == held < (2 << 20) + 50_000
            assert source._app.consumer_generation_id == generation
            lake.stopped = False
            await until_async(lambda: lake.row_count("readings") == 200_000, what="all rows")
            assert source._app.consumer_generation_id == generation
            assert not any(task.done() for task in tasks)
        finally:
            await service.stop()
            await source.close(5)
            await asyncio.gather(*tasks, return_exceptions=True)

    asyncio.run(scenario())
    assert lake.row_count("readings") == 200_000
    assert {seq for part in lake.tables["readings"] for seq in part["seq"].unique().to_pylist()} == set(range(1, 201))
    assert reports[-1]["alarms"] == []
    assert seeking
    assert threading.current_thread() not in seeking


def test_worker_raises_stop_error_when_partition_state_is_unreadable(log: EmbeddedLog) -> None:

    class Damaged(MemoryLake):
        def read_position(self, job: str, partition: int) -> Link | None:
            raise StopError("state file is missing or damaged; restore it from a copy of the lake")

    settings = WorkerSettings(bootstrap_servers=log.bootstrap_servers, session_timeout_s=SESSION_TIMEOUT_S)

    def make_writer(clock: Clock, alarm: Callable[[str], None]) -> LakeWriter:
        return LakeWriter(
            job=default_job, lake=Damaged(), link=Link, open_log=lambda: LogClient(log.bootstrap_servers),
            clock=clock, alarm=alarm,
        )  # fmt: skip

    async def scenario() -> None:
        source = FaustSource(settings, "readings")
        service = WorkerService(settings, make_writer, source, lambda _: None)
        source.attach(service)
        with pytest.raises(StopError, match="restore it from a copy"):
            await asyncio.wait_for(source.run(), DEADLINE_S)
        await service.stop()
        await source.close(3)

    asyncio.run(scenario())


def test_worker_gets_the_time_for_which_each_record_was_held(log: EmbeddedLog) -> None:
    lake = MemoryLake()
    settings = WorkerSettings(bootstrap_servers=log.bootstrap_servers, commit_interval_s=0.05)
    held_s: list[float] = []

    def make_writer(clock: Clock, alarm: Callable[[str], None]) -> LakeWriter:
        return LakeWriter(
            job=default_job, lake=lake, link=Link, open_log=lambda: LogClient(log.bootstrap_servers), clock=clock,
            alarm=alarm,
        )  # fmt: skip

    # The first record starts a Kafka batch, and the others extend it.
    producer = LogProducer(log.bootstrap_servers, linger_s=0.2)
    for seq, headers in enumerate(map(encode_held_s, (1.8, 0, 0.9)), 1):
        producer.append(LOG_BATCHES, 0, b"pi", readings_message("pi", seq, rows=1), lambda *_: None, headers)
    producer.close(DEADLINE_S)

    async def scenario() -> None:
        source = FaustSource(settings, "readings")
        service = WorkerService(settings, make_writer, source, lambda _: None)
        service._schedule.on_held_record = held_s.append
        source.attach(service)
        tasks = [asyncio.create_task(source.run()), asyncio.create_task(service.run())]
        try:
            await until_async(lambda: lake.row_count("readings") == 3, what="all rows")
        finally:
            await service.stop()
            await source.close(5)
            await asyncio.gather(*tasks, return_exceptions=True)

    asyncio.run(scenario())
    assert held_s == [1.8, 0.9]

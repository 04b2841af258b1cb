"""Tests for `edgewater worker run`: its options, logging and exit status."""

import argparse
import asyncio
import logging
from unittest.mock import AsyncMock, Mock

import pytest
from kafka.errors import KafkaError

from edgewater.errors import EdgewaterError, SettingsError, StopError
from edgewater.settings.loading import flags_from, load_settings
from stream_jobs.cli.service_commands import add_worker_commands
from stream_jobs.hosting import process as worker_process
from stream_jobs.worker.consuming import event_loop
from stream_jobs.worker.consuming.library_logs import OneLineLogFilter
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.settings import WorkerSettings


def test_settings_are_options_with_checked_bounds() -> None:
    parser = argparse.ArgumentParser()
    add_worker_commands(parser)
    arguments = parser.parse_args(
        ["run", "--bootstrap-servers", "h:1", "--lake", "l", "--run-dir", "r", "--session-timeout-s", "2"]
    )
    settings = load_settings(WorkerSettings, "worker", flags=flags_from(arguments, WorkerSettings), environment={})
    assert (settings.bootstrap_servers, settings.lake, settings.session_timeout_s) == ("h:1", "l", 2.0)
    with pytest.raises(SettingsError, match="commit-interval-s"):
        load_settings(WorkerSettings, "worker", flags={"commit_interval_s": "-1"}, environment={})


def record(name: str, error: Exception | None = None) -> logging.LogRecord:
    """Build a log record as a library would emit it."""
    info = (type(error), error, None) if error else None
    return logging.LogRecord(name, logging.ERROR, "", 0, "Commit\nOffsets %s", ("x",), info)


def test_library_logs_are_shortened_and_rate_limited() -> None:
    one_line = OneLineLogFilter()
    first = record("aiokafka.consumer", OSError("refused"))
    assert one_line.filter(first)
    assert first.getMessage() == "Commit Offsets x (OSError: refused)"
    assert first.exc_info is None
    assert not one_line.filter(record("aiokafka.consumer"))
    assert one_line.filter(record("aiokafka.other"))
    ours = record("edgewater.worker")
    assert one_line.filter(ours)
    assert ours.getMessage() == "Commit\nOffsets x"


def test_worker_exits_even_if_a_task_swallows_its_cancellation(monkeypatch: pytest.MonkeyPatch) -> None:
    """aiokafka's tasks do this when they are cancelled while connecting."""
    monkeypatch.setattr(event_loop, "_CANCEL_TIMEOUT_S", 0.05)
    swallowed: list[bool] = []
    tasks: list[asyncio.Task[None]] = []

    async def stubborn() -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            swallowed.append(True)
        await asyncio.Event().wait()

    async def work() -> int:
        tasks.append(asyncio.create_task(stubborn()))
        await asyncio.sleep(0)
        return 3

    assert event_loop.run_event_loop(work()) == 3
    assert swallowed == [True]
    loop = tasks[0].get_loop()
    tasks[0].cancel()
    loop.run_until_complete(asyncio.wait(tasks))
    loop.close()


@pytest.mark.parametrize(
    ("error", "status"),
    [(StopError("no consumer"), 1), (OSError("refused"), 1), (KafkaError("gone"), 1), (ValueError("a bug"), 70)],
)
@pytest.mark.parametrize("place", ["micro-batch", "taker"])
def test_internal_error_exits_70_and_other_failures_exit_1(
    monkeypatch: pytest.MonkeyPatch, error: Exception, status: int, place: str
) -> None:

    class Service(AsyncMock):
        """A micro-batch fails, or taking a record does."""

        async def run(self) -> None:
            """For ever, or to the error."""
            if place == "micro-batch":
                raise error
            await asyncio.Event().wait()

        async def offer(self, _record: object) -> None:
            """Fails."""
            raise error

    class Source(AsyncMock):
        """Faust, which makes a StopError of everything."""

        async def run(self) -> None:
            """One record."""
            try:
                await taker.offer(ConsumedRecord(0, 0, 0, b""))
            except (EdgewaterError, OSError, KafkaError, ValueError) as found:
                raise StopError(str(found)) from None

    taker = worker_process._ErrorRecordingSink(Service())
    source = AsyncMock() if place == "micro-batch" else Source()
    source.run = source.run if place == "taker" else asyncio.Event().wait
    process = worker_process._WorkerProcess(WorkerSettings(), Mock())
    monkeypatch.setattr(process, "_wait_for_topics", AsyncMock(return_value=True))
    monkeypatch.setattr(process, "_check_lake", AsyncMock(return_value=True))
    monkeypatch.setattr(process, "_build_components", lambda: (taker._service, source, taker))
    monkeypatch.setattr(process, "_watch_unowned_partitions", lambda _: asyncio.Event().wait())
    monkeypatch.setattr(process, "_beat_forever", lambda _: asyncio.Event().wait())
    assert asyncio.run(process.run()) == status

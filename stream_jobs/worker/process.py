"""Run the worker process: wait for the log's topics, run all components until a signal, and log why it stopped.

Guarantees: the worker resumes by itself after a restart of the message log. If its consumer does not survive the
restart, the process exits immediately and must be restarted.

Limits: shutdown takes at most twice `stop_timeout_s`, plus 3 s.
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
import signal
import threading
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from edgewater.errors import EdgewaterError, RetryError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import Clock, SystemClock
from edgewater.system.gc_tuning import tune_garbage_collector
from edgewater.system.status_file import StatusFile
from lake.maintenance.retention_policy import parse_retention
from stream_jobs.jobs.idle_process import stand_by
from stream_jobs.jobs.step_watchdog import start_step_watchdog

from .settings import WorkerSettings
from .unowned_partitions import watch_unowned_partitions

if TYPE_CHECKING:
    from lake.commits import Commits
    from stream_jobs.jobs.job import Job
    from stream_jobs.kafka_client import LogClient
    from stream_jobs.stateful.runner import Follower, FollowerThread

    from .job_names import JobNameWatch
    from .maintenance_thread import MaintenanceThread
    from .record_buffer import ConsumedRecord
    from .service import WorkerService

__all__ = ["EXIT_FAILED", "EXIT_INTERNAL_ERROR", "run_worker"]

_log = logging.getLogger("edgewater.worker")

_KAFKA_PACKAGES = ("aiokafka", "faust", "kafka", "mode")
"""An unexpected exception from one of these packages is taken to mean that the message log is unavailable."""
EXIT_FAILED = 1
EXIT_INTERNAL_ERROR = 70
"""The same status that `edgewater` uses for a bug in Edgewater (edgewater/cli/error_messages.py)."""
_TOPICS_POLL_INTERVAL_S = 0.2
_CLOSE_TIMEOUT_S = 3.0
_CANCEL_TIMEOUT_S = 1.0
_UNOWNED_CHECK_INTERVAL_S = 5.0


def run_worker(
    settings: WorkerSettings, begins: Callable[[Job, WorkerSettings], None] = lambda *_: None, *, stays: bool = True
) -> int:
    """Run the configured job until a signal arrives, and return the exit status.

    `begins` is called once the job is loaded. If `stays` is True, the process keeps running even for a job that has
    only views and so has nothing to execute. Raise StopError if the job file is invalid.
    """
    from stream_jobs.jobs.loader import load_job

    job = load_job(settings.job)
    if not job.is_default and settings.name == WorkerSettings.name:
        settings = dataclasses.replace(settings, name=f"{WorkerSettings.name}-{job.name}")
    begins(job, settings)
    if not job.is_default and (job.steps or job.stateful_steps):
        start_step_watchdog(settings.step_timeout_s, settings.step_memory_bytes_max)
    if job.steps or job.is_default:
        return _run_event_loop(_WorkerProcess(settings, job).run())
    _save_job_views(settings, job)
    if job.reads_from_lake:
        _run_without_consumer(settings, job)
    elif stays and settings.run_dir:
        stand_by(
            settings.run_dir,
            settings.name,
            {"state": "running", "job": job.name, "rows_landed": 0, "queries": len(job.queries)},
        )
    return 0


def _run_without_consumer(settings: WorkerSettings, job: Job) -> None:
    """Run stateful steps and materialized views until a signal. They read the lake, so no consumer is needed."""
    from lake.commits import open_commits

    from .job_names import JobNameWatch

    stopping = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopping.set())
    status = StatusFile(settings.run_dir or None, settings.name)
    with open_commits(settings.lake) as lake, JobNameWatch(lake, job, parse_retention(settings.retention)) as names:
        runner = _create_stateful_runner(lake, job, settings)
        runner.run(stopping, lambda fields: status.write(job=job.name, **fields, **names.fields()))
    status.write(job=job.name, **{**runner.fields(), "state": "stopped"})


def _create_stateful_runner(lake: Commits, job: Job, settings: WorkerSettings) -> Follower:
    from stream_jobs.stateful.runner import Follower
    from stream_jobs.stateful.watermark import WatermarkTracker

    watermark = WatermarkTracker(lake, lambda: _connect_to_log(settings), SystemClock())
    return Follower(lake, job, SystemClock(), watermark.get_watermark, parse_retention(settings.retention))


def _save_job_views(settings: WorkerSettings, job: Job) -> None:
    from lake.commits import open_commits
    from lake.names.checker import check_names
    from stream_jobs.jobs.queries import save_views

    from .job_names import list_job_query_references

    with open_commits(settings.lake, create=True) as lake:
        save_views(lake, job)
        if not job.reads_from_lake:  # This process does not stay to check again.
            references = list_job_query_references(job.name, (query.text for query in job.queries.values()))
            for warning in check_names(lake.snapshot(), references):
                _log.warning("%s", warning)


def _run_event_loop(main: Coroutine[Any, Any, int]) -> int:
    """Run `main` like `asyncio.run`, but wait only _CANCEL_TIMEOUT_S for cancelled tasks.

    `asyncio.run` could hang forever, because aiokafka's tasks swallow a cancellation that arrives while they connect to
    an unavailable log.
    """
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    try:
        return loop.run_until_complete(main)
    finally:
        tasks = asyncio.all_tasks(loop)
        for task in tasks:
            task.cancel()
        if tasks:
            loop.run_until_complete(asyncio.wait(tasks, timeout=_CANCEL_TIMEOUT_S))


def _is_internal_error(error: BaseException) -> bool:
    """Return True if `error` is a bug in Edgewater, not a problem of the machine, the lake's disk or the log."""
    if isinstance(error, (EdgewaterError, OSError, MemoryError)):
        return False
    return type(error).__module__.partition(".")[0] not in _KAFKA_PACKAGES


class _ErrorRecordingSink:
    """Wraps the service for Faust and records internal errors, which would otherwise surface only as a StopError."""

    def __init__(self, service: WorkerService) -> None:
        self._service = service
        self.on_revoked = service.on_revoked
        self.get_consumed_offsets = service.get_consumed_offsets
        self.internal_errors: list[Exception] = []

    async def on_assigned(self, numbers: Sequence[int]) -> dict[int, int]:
        try:
            return await self._service.on_assigned(numbers)
        except Exception as error:
            self._record_error(error)
            raise

    async def offer(self, record: ConsumedRecord) -> None:
        try:
            await self._service.offer(record)
        except Exception as error:
            self._record_error(error)
            raise

    def _record_error(self, error: Exception) -> None:
        if _is_internal_error(error):
            self.internal_errors.append(error)


def _connect_to_log(settings: WorkerSettings) -> LogClient:
    from stream_jobs.kafka_client import LogClient

    return LogClient(settings.bootstrap_servers, timeout_s=settings.log_timeout_s, identity=settings.identity)


def _log_failures(failures: Sequence[BaseException]) -> None:
    """Log why the worker is exiting."""
    for error in failures:
        if isinstance(error, EdgewaterError):
            _log.error("%s", error)
            continue
        hint = "; this is a bug in Edgewater: please report it" if _is_internal_error(error) else ""
        _log.error("unexpected %s: %s%s", type(error).__name__, error, hint, exc_info=error)


class _WorkerProcess:
    """Builds and runs the components of a worker that consumes the message log."""

    def __init__(self, settings: WorkerSettings, job: Job) -> None:
        self._settings = settings
        self._job = job
        self._stop = asyncio.Event()
        self._retention_s = parse_retention(settings.retention)
        self._status = StatusFile(settings.run_dir or None, settings.name)

    async def run(self) -> int:
        """Run until a signal or a failure, and return the exit status."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        if not await self._wait_for_topics():
            return 0
        service, source, sink, maintenance, stateful_runner, names = self._build_components()
        tune_garbage_collector()
        tasks = {
            asyncio.create_task(source.run(), name="log"),
            asyncio.create_task(service.run(), name="steps"),
            asyncio.create_task(self._stop.wait(), name="signal"),
            asyncio.create_task(self._watch_unowned_partitions(service), name="orphans"),
        }
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        failures = [error for task in done if (error := task.exception()) is not None]
        if failures:
            failures += sink.internal_errors[-1:]
        _log_failures(failures)
        for component in (maintenance, stateful_runner, names):
            if component is not None:
                component.close()
        if not failures:
            await service.stop()
        await source.close(_CLOSE_TIMEOUT_S)
        if any(map(_is_internal_error, failures)):
            return EXIT_INTERNAL_ERROR
        return EXIT_FAILED if failures or not self._stop.is_set() else 0

    async def _watch_unowned_partitions(self, service: WorkerService) -> None:
        from .faust_source import get_consumer_group

        group = get_consumer_group(self._job.name)

        def fetch_unowned_partitions() -> set[int]:
            client = _connect_to_log(self._settings)
            try:
                return client.unowned_partitions(group, LOG_BATCHES)
            finally:
                client.close()

        await watch_unowned_partitions(
            lambda: service.owns_partitions,
            fetch_unowned_partitions,
            max(_UNOWNED_CHECK_INTERVAL_S, self._settings.session_timeout_s),
        )

    async def _wait_for_topics(self) -> bool:
        """Wait until the first bridge has created the topics and the shard table. Return False if stopped first."""
        has_logged = False
        while not self._stop.is_set():
            try:
                await asyncio.get_running_loop().run_in_executor(None, self._check_topics)
            except RetryError as error:
                if not has_logged:
                    _log.info("waiting for the log and its topics: %s", error)
                    has_logged = True
            else:
                return True
            try:
                await asyncio.wait_for(self._stop.wait(), _TOPICS_POLL_INTERVAL_S)
            except TimeoutError:
                continue
        return False

    def _check_topics(self) -> None:
        client = _connect_to_log(self._settings)
        try:
            client.check_topics()
            if client.tables() is None:
                raise RetryError("the log has no shard table yet; the first bridge writes it")
        finally:
            client.close()

    def _build_components(
        self,
    ) -> tuple[WorkerService, Any, _ErrorRecordingSink, MaintenanceThread | None, FollowerThread | None, JobNameWatch]:
        from lake.commits import open_commits
        from lake.tables.staging import PositionUpdate
        from stream_jobs.jobs.queries import save_views
        from stream_jobs.stateful.runner import FollowerThread

        from .faust_source import FaustSource
        from .job_names import JobNameWatch
        from .lake_writer import LakeWriter
        from .log_trimming import LogTrimmer
        from .maintenance_thread import MaintenanceThread
        from .service import WorkerService

        settings, job = self._settings, self._job
        commits = open_commits(settings.lake, create=True)
        if not job.is_default:
            save_views(commits, job)

        def open_log() -> LogClient:
            return _connect_to_log(settings)

        def make_writer(clock: Clock, alarm: Callable[[str], None]) -> LakeWriter:
            return LakeWriter(
                job=job,
                lake=commits,
                link=PositionUpdate,
                open_log=open_log,
                clock=clock,
                alarm=alarm,
                check=commits.check,
                tables=lambda: commits.snapshot().tables,
                retention_s=self._retention_s,
                held_s=settings.held_s,
            )

        def report(fields: Mapping[str, Any]) -> None:
            # `edgewater import` reads this to warn about rows that are older than the retention period.
            retention = {"retention_s": self._retention_s} if settings.upkeep else {}
            if stateful_runner is not None:
                stateful_fields = stateful_runner.fields()
                fields = {
                    **fields,
                    "keys": stateful_fields["keys"],
                    "failing": [*fields["failing"], *stateful_fields["failing"]],
                }
            self._status.write(
                **fields, **names.fields(), **retention, **({"upkeep": maintenance.fields()} if maintenance else {})
            )

        maintenance, stateful_runner = None, None
        source = FaustSource(settings, job.name)
        service = WorkerService(settings, make_writer, source, report)
        names = JobNameWatch(commits, job, self._retention_s, lambda: service.writer.counts.streams)
        names.start()
        sink = _ErrorRecordingSink(service)
        source.attach(sink)
        if settings.upkeep:
            trimmer = LogTrimmer(open_log, commits.list_positions, settings.log_kept_s, SystemClock())
            maintenance = MaintenanceThread(
                lambda: commits.maintenance(self._retention_s),
                settings.upkeep_share,
                SystemClock(),
                service.raise_alert,
                settings.upkeep_bytes_per_s,
                trimmer if settings.trim_log else None,
            )
            maintenance.start()
        if job.reads_from_lake:
            stateful_runner = FollowerThread(_create_stateful_runner(commits, job, settings), service.raise_alert)
            stateful_runner.start()
        return service, source, sink, maintenance, stateful_runner, names

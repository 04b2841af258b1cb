"""A worker as a process: waits for the log's topics, runs all parts until a signal, says why it ended.

**Delivery**: when the log restarts the worker goes on by itself; when its consumer does not survive that, it ends at
once and is to be started again. **Bounds**: ends within twice `stop_timeout_s` and 3 s more.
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
from edgewater.system.gc_tuning import collect_seldom
from edgewater.system.status_file import StatusFile
from lake.maintenance.retention_policy import parsed_retention
from stream_jobs.jobs.idle_process import stand_by
from stream_jobs.jobs.step_watchdog import watch_steps

from .settings import WorkerSettings
from .unowned_partitions import watch_orphans

if TYPE_CHECKING:
    from lake.commits import Commits
    from stream_jobs.jobs.job import Job
    from stream_jobs.kafka_client import LogClient
    from stream_jobs.stateful.runner import Follower, FollowerThread

    from .job_names import JobNameWatch
    from .maintenance_thread import UpkeepThread
    from .record_buffer import Record
    from .service import WorkerService

__all__ = ["EXIT_FAILED", "EXIT_FAULT", "run_worker"]

_log = logging.getLogger("edgewater.worker")

_OF_THE_LOG = ("aiokafka", "faust", "kafka", "mode")
"""Packages whose errors, unexpected as they are, say that the log went away."""
EXIT_FAILED = 1
EXIT_FAULT = 70
"""As `edgewater` itself ends with a fault of its own (edgewater/cli/error_messages.py)."""
_TOPICS_PAUSE_S = 0.2
_CLOSE_TIMEOUT_S = 3.0
_CANCEL_TIMEOUT_S = 1.0
_ORPHANS_INTERVAL_S = 5.0


def run_worker(
    settings: WorkerSettings, begins: Callable[[Job, WorkerSettings], None] = lambda *_: None, *, stays: bool = True
) -> int:
    """Run the job that the settings name until a signal; the exit status. StopError: the job file is no job.

    `stays`: also with a job that has nothing to run, since all its tables are queries."""
    from stream_jobs.jobs.loader import load_job

    job = load_job(settings.job)
    if not job.is_default and settings.name == WorkerSettings.name:
        settings = dataclasses.replace(settings, name=f"{WorkerSettings.name}-{job.name}")
    begins(job, settings)
    if not job.is_default and (job.steps or job.keyed):
        watch_steps(settings.step_timeout_s, settings.step_memory_bytes_max)
    if job.steps or job.is_default:
        return _run(_Process(settings, job).run())
    _keep_queries(settings, job)
    if job.follows_the_lake:
        _follow(settings, job)
    elif stays and settings.run_dir:
        stand_by(
            settings.run_dir,
            settings.name,
            {"state": "running", "job": job.name, "rows_landed": 0, "queries": len(job.queries)},
        )
    return 0


def _follow(settings: WorkerSettings, job: Job) -> None:
    """Run steps with a memory and written queries until a signal: they read the lake, so there is no consumer."""
    from lake.commits import open_commits

    from .job_names import JobNameWatch

    stopping = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopping.set())
    status = StatusFile(settings.run_dir or None, settings.name)
    with open_commits(settings.lake) as lake, JobNameWatch(lake, job, parsed_retention(settings.retention)) as names:
        follower = _follower(lake, job, settings)
        follower.run(stopping, lambda fields: status.write(job=job.name, **fields, **names.fields()))
    status.write(job=job.name, **{**follower.fields(), "state": "stopped"})


def _follower(lake: Commits, job: Job, settings: WorkerSettings) -> Follower:
    from stream_jobs.stateful.runner import Follower
    from stream_jobs.stateful.watermark import Landed

    landed = Landed(lake, lambda: _connected(settings), SystemClock())
    return Follower(lake, job, SystemClock(), landed.until, parsed_retention(settings.retention))


def _keep_queries(settings: WorkerSettings, job: Job) -> None:
    from lake.commits import open_commits
    from lake.names.checker import check_names
    from stream_jobs.jobs.queries import keep_queries

    from .job_names import list_job_query_references

    with open_commits(settings.lake, create=True) as lake:
        keep_queries(lake, job)
        if not job.follows_the_lake:  # This process does not stay to check again.
            references = list_job_query_references(job.name, (query.text for query in job.queries.values()))
            for warning in check_names(lake.snapshot(), references):
                _log.warning("%s", warning)


def _run(main: Coroutine[Any, Any, int]) -> int:
    """As `asyncio.run`, which waits for every task for ever: aiokafka's swallow a cancellation that comes while they
    connect to a log that is gone. What does not end in `_CANCEL_TIMEOUT_S` is left to the end of the process."""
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


def _is_fault(error: BaseException) -> bool:
    """Whether `error` is one of Edgewater itself, and not of the machine, the lake's disk or the log."""
    if isinstance(error, (EdgewaterError, OSError, MemoryError)):
        return False
    return type(error).__module__.partition(".")[0] not in _OF_THE_LOG


class _Taker:
    """The service as Faust sees it. What comes out of it ends as a StopError of Faust's; a fault is kept here."""

    def __init__(self, service: WorkerService) -> None:
        self._service = service
        self.revoked = service.revoked
        self.positions = service.positions
        self.faults: list[Exception] = []

    async def assigned(self, numbers: Sequence[int]) -> dict[int, int]:
        try:
            return await self._service.assigned(numbers)
        except Exception as error:
            self._keep(error)
            raise

    async def offer(self, record: Record) -> None:
        try:
            await self._service.offer(record)
        except Exception as error:
            self._keep(error)
            raise

    def _keep(self, error: Exception) -> None:
        if _is_fault(error):
            self.faults.append(error)


def _connected(settings: WorkerSettings) -> LogClient:
    from stream_jobs.kafka_client import LogClient

    return LogClient(settings.bootstrap_servers, timeout_s=settings.log_timeout_s, identity=settings.identity)


def _tell(failures: Sequence[BaseException]) -> None:
    """Say in the log why the worker ends."""
    for error in failures:
        if isinstance(error, EdgewaterError):
            _log.error("%s", error)
            continue
        hint = "; this is a fault of Edgewater: please report it" if _is_fault(error) else ""
        _log.error("unexpected %s: %s%s", type(error).__name__, error, hint, exc_info=error)


class _Process:
    """The parts, put together."""

    def __init__(self, settings: WorkerSettings, job: Job) -> None:
        self._settings = settings
        self._job = job
        self._stop = asyncio.Event()
        self._retention_s = parsed_retention(settings.retention)
        self._status = StatusFile(settings.run_dir or None, settings.name)

    async def run(self) -> int:
        """Until a signal; the exit status."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        if not await self._topics():
            return 0
        service, source, taker, upkeep, follower, names = self._parts()
        collect_seldom()
        tasks = {
            asyncio.create_task(source.run(), name="log"),
            asyncio.create_task(service.run(), name="steps"),
            asyncio.create_task(self._stop.wait(), name="signal"),
            asyncio.create_task(self._watch_orphans(service), name="orphans"),
        }
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        failures = [error for task in done if (error := task.exception()) is not None]
        if failures:
            failures += taker.faults[-1:]
        _tell(failures)
        for part in (upkeep, follower, names):
            if part is not None:
                part.close()
        if not failures:
            await service.stop()
        await source.close(_CLOSE_TIMEOUT_S)
        if any(map(_is_fault, failures)):
            return EXIT_FAULT
        return EXIT_FAILED if failures or not self._stop.is_set() else 0

    async def _watch_orphans(self, service: Any) -> None:
        from .faust_source import group_of

        group = group_of(self._job.name)

        def unowned() -> set[int]:
            client = _connected(self._settings)
            try:
                return client.unowned_partitions(group, LOG_BATCHES)
            finally:
                client.close()

        await watch_orphans(
            lambda: service.owns_any, unowned, max(_ORPHANS_INTERVAL_S, self._settings.session_timeout_s)
        )

    async def _topics(self) -> bool:
        """Wait until the first bridge has made the log's topics and its shard table; False when told to end."""
        told = False
        while not self._stop.is_set():
            try:
                await asyncio.get_running_loop().run_in_executor(None, self._look_for_topics)
            except RetryError as error:
                if not told:
                    _log.info("waiting for the log and its topics: %s", error)
                    told = True
            else:
                return True
            try:
                await asyncio.wait_for(self._stop.wait(), _TOPICS_PAUSE_S)
            except TimeoutError:
                continue
        return False

    def _look_for_topics(self) -> None:
        client = _connected(self._settings)
        try:
            client.check_topics()
            if client.tables() is None:
                raise RetryError("the log has no shard table yet; the first bridge writes it")
        finally:
            client.close()

    def _parts(self) -> tuple[WorkerService, Any, _Taker, UpkeepThread | None, FollowerThread | None, JobNameWatch]:
        from lake.commits import open_commits
        from lake.tables.staging import Link
        from stream_jobs.jobs.queries import keep_queries
        from stream_jobs.stateful.runner import FollowerThread

        from .faust_source import FaustSource
        from .job_names import JobNameWatch
        from .lake_writer import LakeWriter
        from .log_trimming import Trimming
        from .maintenance_thread import UpkeepThread
        from .service import WorkerService

        settings, job = self._settings, self._job
        opened = open_commits(settings.lake, create=True)
        if not job.is_default:
            keep_queries(opened, job)

        def open_log() -> LogClient:
            return _connected(settings)

        def make_writer(clock: Clock, alarm: Callable[[str], None]) -> LakeWriter:
            return LakeWriter(
                job=job,
                lake=opened,
                link=Link,
                open_log=open_log,
                clock=clock,
                alarm=alarm,
                check=opened.check,
                tables=lambda: opened.snapshot().tables,
                retention_s=self._retention_s,
                held_s=settings.held_s,
            )

        def report(fields: Mapping[str, Any]) -> None:
            # `edgewater import` tells who brings older rows.
            retention = {"retention_s": self._retention_s} if settings.upkeep else {}
            if follower is not None:
                more = follower.fields()
                fields = {**fields, "keys": more["keys"], "failing": [*fields["failing"], *more["failing"]]}
            self._status.write(
                **fields, **names.fields(), **retention, **({"upkeep": upkeep.fields()} if upkeep else {})
            )

        upkeep, follower = None, None
        source = FaustSource(settings, job.name)
        service = WorkerService(settings, make_writer, source, report)
        names = JobNameWatch(opened, job, self._retention_s, lambda: service.writer.counts.streams)
        names.start()
        taker = _Taker(service)
        source.attach(taker)
        if settings.upkeep:
            trimming = Trimming(open_log, opened.chains, settings.log_kept_s, SystemClock())
            upkeep = UpkeepThread(
                lambda: opened.maintenance(self._retention_s),
                settings.upkeep_share,
                SystemClock(),
                service.alarm,
                settings.upkeep_bytes_per_s,
                trimming if settings.trim_log else None,
            )
            upkeep.start()
        if job.follows_the_lake:
            follower = FollowerThread(_follower(opened, job, settings), service.alarm)
            follower.start()
        return service, source, taker, upkeep, follower, names

"""Build the threads that run SQL and steps from a worker's settings, and the engine of a job that shares none."""

import threading
import time
from collections.abc import Callable, Collection
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from edgewater.status.jobs import StepsEntry
from edgewater.system.clock import SystemClock
from edgewater.system.pacing import compute_period_s
from lake.commits import Commits
from lake.query.engine import QueryLimits
from lake.stores.wake_ups import WakeUpListener
from stream_jobs.engine.slow_tables import SLOW_S, SlowTables
from stream_jobs.engine.sql_engine import SqlEngine, build_refresh_limits
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.protocol import StepRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.engine.watermark import WatermarkTracker
from stream_jobs.group_lake import GroupLake
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.outages import describe_waiting_steps
from stream_jobs.jobs.step_watchdog import describe_blocked_call
from stream_jobs.lake_probe import LakeProbe
from stream_jobs.worker.consuming.log_connection import connect_to_log
from stream_jobs.worker.settings import WorkerSettings

from .engine_thread import INTERVAL_S, EngineThread
from .hurrying import Hurrying
from .job_retention import read_job_retention
from .status_files import STOP_TIMEOUT_S, list_table_failures, merge_fields, read_engine_statuses
from .step_group import StepGroup
from .table_watch import TableWatch


def _track_watermark(lake: Commits, settings: WorkerSettings) -> WatermarkTracker:
    return WatermarkTracker(lake, lambda: connect_to_log(settings), SystemClock())


def _get_limits(settings: WorkerSettings) -> QueryLimits:
    return build_refresh_limits(settings.refresh_timeout_s, settings.refresh_memory_bytes_max)


class SqlThreads:
    """Refreshes the stored and final tables of the job with the id `job`, or of all jobs.

    Slow tables get a second thread, so that they do not delay the others. Writers wake neither, because these
    tables are refreshed when their time has come.
    """

    def __init__(
        self, lake: Commits, settings: WorkerSettings, get_slots: Callable[[], Collection[int]], job: str | None = None
    ) -> None:
        clock = SystemClock()
        limits = _get_limits(settings)
        retention_s = read_job_retention(settings)
        slow = SlowTables(clock, min(SLOW_S, settings.refresh_timeout_s))

        def start(name: str, *, takes_slow: bool) -> EngineThread[SqlEngine]:
            tracker = _track_watermark(lake, settings)

            def create() -> SqlEngine:
                return SqlEngine(
                    lake,
                    clock,
                    tracker.get_watermark,
                    retention_s,
                    limits,
                    job=job,
                    slow_tables=slow,
                    takes_slow=takes_slow,
                )

            return EngineThread(name, create, get_slots, lambda _: tracker.close())

        self._threads = start("refresh", takes_slow=False), start("slow refresh", takes_slow=True)

    @property
    def waiting_for(self) -> str:
        """Why the last step of a thread failed, or an empty string."""
        return self._threads[0].waiting_for or self._threads[1].waiting_for

    def stop(self) -> None:
        """Ask the threads to end after their current steps."""
        for thread in self._threads:
            thread.stop()

    def join(self, deadline_s: float) -> None:
        """Wait for the threads until the monotonic time `deadline_s`."""
        for thread in self._threads:
            thread.join(deadline_s)


def start_steps(
    lake: Commits, settings: WorkerSettings, runner: StepRunner, group: StepGroup, wake_ups: WakeUpListener
) -> EngineThread[StepEngine]:
    """Start running the steps of `runner` on the slots that `group` assigns."""
    tracker = _track_watermark(lake, settings)
    retention_s = read_job_retention(settings)
    hurrying = Hurrying(settings)

    def create() -> StepEngine:
        return StepEngine(
            lake,
            SystemClock(),
            runner,
            tracker.get_watermark,
            retention_s,
            _get_limits(settings),
            settings.commit_delay_max_s,
            journal_dir=Path(settings.run_dir) if settings.run_dir else None,
        )

    def finish(engine: StepEngine) -> None:
        engine.close()
        tracker.close()

    def find_rest_end(engine: StepEngine, started_s: float) -> float:
        is_hurried = hurrying.includes_any(table for step in runner.describe().steps for table in step.tables)
        return compute_rest_end_s(started_s, time.monotonic(), engine.committed_s, is_hurried=is_hurried)

    name = f"job {runner.describe().name}"
    return EngineThread(name, create, group.get_slots, finish, wake_ups, StepEngine.list_input_tables, find_rest_end)


def compute_rest_end_s(started_s: float, ended_s: float, committed_s: float, *, is_hurried: bool) -> float:
    """Return the time before which no wake-up starts the next pass of a job's steps.

    They rest in proportion to their last pass, so that frequent writes are taken together. The mapping's flush does
    that for hurried steps. All rest after a commit, or late rows would cause a transaction for each wake-up.
    """
    rested_s = ended_s if is_hurried else started_s + compute_period_s(ended_s - started_s, INTERVAL_S)
    return max(rested_s, committed_s + INTERVAL_S)


def get_step_fields(steps: EngineThread[StepEngine]) -> StepsEntry:
    engine = steps.engine
    fields: StepsEntry = engine.fields() if engine else {}
    return fields | {"waiting_for": steps.waiting_for}


class OwnEngine:
    """Runs a job's stateful steps and refreshes its SQL tables in this process.

    The SQL is left to an engine process while one is alive in the same run directory. One on another machine cannot be
    seen from here, so both refresh the tables then, and fencing lets only one of them commit.
    """

    def __init__(self, lake: Commits, settings: WorkerSettings, job: Job, job_id: str) -> None:
        self._run_dir = settings.run_dir
        self._job_id = job_id
        self._probe = LakeProbe(lake.storage)
        self._group = StepGroup(settings, job_id, self._probe, GroupLake(lake))
        self._stopping = threading.Event()
        runner = LocalRunner(job, self._stopping.is_set)
        self._steps: EngineThread[StepEngine] | None = None
        self._cleanup = ExitStack()
        if job.stateful_steps:
            wake_ups = self._cleanup.enter_context(WakeUpListener(lake.storage))
            self._steps = start_steps(lake, settings, runner, self._group, wake_ups)
        has_sql = any(query.is_materialized for query in job.queries.values())
        self._sql = SqlThreads(lake, settings, self._get_sql_slots, job_id) if has_sql else None
        self._watch = TableWatch(lake, SystemClock(), job_id)
        self._watch.start()

    def fields(self) -> dict[str, Any]:
        """Return the fields for the job's status file."""
        tables = self._watch.tables
        return merge_fields(
            {"waiting_for": self._probe.describe_outage() or describe_waiting_steps()},
            get_step_fields(self._steps) if self._steps else {},
            {"waiting_for": self._sql.waiting_for if self._sql else ""},
            {
                "slots": sorted(self._group.get_slots()),
                "stalled": describe_blocked_call() or self._group.describe_stall(),
            },
            {"tables": tables, "failing": list_table_failures(tables, self._job_id)},
            {"notices": self._watch.notices},
        )

    def close(self) -> None:
        """Store the checkpoints of steps if that is possible within STOP_TIMEOUT_S, and leave the group."""
        self._watch.close()
        threads = [thread for thread in (self._steps, self._sql) if thread is not None]
        for thread in threads:
            thread.stop()
        self._stopping.set()

        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        for thread in threads:
            thread.join(deadline_s)
        self._cleanup.close()
        self._group.close()

    def _get_sql_slots(self) -> Collection[int]:
        return () if read_engine_statuses(self._run_dir) else self._group.get_slots()

"""Connect a worker's maintenance thread to its lake, its log and its slots."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.system.clock import SystemClock
from stream_jobs.jobs.job import DEFAULT_JOB, Job
from stream_jobs.worker.consuming.log_connection import connect_to_log
from stream_jobs.worker.log_trimming import LogTrimmer
from stream_jobs.worker.maintenance_thread import MaintenanceThread
from stream_jobs.worker.positions.removed_steps import list_jobs_without_steps
from stream_jobs.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.maintenance.scheduler import Maintenance
    from lake.transaction_log.log_state import PositionState
    from stream_jobs.cluster.lake_digests import ProjectWatch
    from stream_jobs.group_lake import GroupLake


def choose_maintenance_slots(job: Job, assigned: frozenset[int] | None, commits: Commits) -> frozenset[int] | None:
    """Return the slots that a worker of `job` maintains, or None if the leader maintains all files."""
    if job.is_default:
        return assigned
    # A job's workers have a group of their own, whose slots would overlap with those of the default job.
    has_default_workers = any(name == DEFAULT_JOB for name, _ in commits.list_positions())
    return frozenset() if has_default_workers else None


def create_maintenance_thread(
    settings: WorkerSettings,
    commits: Commits,
    retention_s: Mapping[str, int],
    *,
    group_lake: GroupLake,
    project: ProjectWatch,
    may_expire: Callable[[], bool],
    get_slots: Callable[[], frozenset[int] | None],
    raise_alert: Callable[[str], None],
) -> MaintenanceThread:
    """Return a thread that has not been started."""

    def create_maintenance() -> Maintenance:
        # Loading these must not delay the worker's start.
        from lake.maintenance.scheduler import Maintenance
        from stream_jobs.hosting.superseded_rows import SupersededRowDeleter

        deleter = SupersededRowDeleter(commits, Path(settings.run_dir)) if settings.run_dir else None
        return Maintenance(
            commits,
            retention_s,
            may_expire,
            verifies=commits.storage.options() is None or settings.verify_bucket,
            stores_minutes=True,
            has_valid_ages=project.has_first_retention,
            get_slots=get_slots,
            delete_superseded=(lambda: None) if deleter is None else deleter.step,
        )

    return MaintenanceThread(
        create_maintenance,
        settings.maintenance_share or None,
        SystemClock(),
        raise_alert,
        settings.maintenance_bytes_per_s,
        _create_trimmer(settings, commits) if settings.trim_log else None,
        # The positions in another lake say nothing about this log.
        may_trim=lambda: group_lake.is_admitted and project.has_first_retention(),
    )


def _create_trimmer(settings: WorkerSettings, commits: Commits) -> LogTrimmer:
    def list_current_positions() -> dict[tuple[str, int], PositionState]:
        commits.catch_up()  # Trimming must know of a job that has just started on another machine.
        return commits.list_positions()

    return LogTrimmer(
        lambda: connect_to_log(settings),
        list_current_positions,
        settings.log_retention_s,
        SystemClock(),
        commits.coordinator.find_trusted_time,
        list_jobs_without_steps=lambda: list_jobs_without_steps(commits),
        list_job_names=lambda: {entry.job: entry.job_name for entry in commits.snapshot(held=False).catalog},
    )

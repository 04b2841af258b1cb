"""Compare a worker's lake with that of its job's other workers, before it creates the lake or registers the job."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from edgewater.status.jobs import WorkerStatus
from edgewater.status.status_file import StatusFile
from stream_jobs.group_lake import check_group_lake
from stream_jobs.worker.settings import WorkerSettings

from .status_files import can_share_engine

if TYPE_CHECKING:
    from stream_jobs.jobs.job import Job


def check_job_lake(
    settings: WorkerSettings, job: Job, status: StatusFile, is_stopping: Callable[[], bool] = lambda: False
) -> None:
    """Raise OtherLakeError if a group that this worker would join uses another lake. `status` gets the reason too."""
    has_consumer = bool(job.steps) or job.is_default
    has_engine = job.reads_from_lake and not can_share_engine(settings)
    if not (has_consumer or has_engine):
        return

    from stream_jobs.kafka.client import get_consumer_group

    from .step_group import get_step_group

    def report(refusal: str) -> None:
        status.write(WorkerStatus(job=job.name, state="starting", refusal=refusal or None))

    job_id = job.name if job.is_default else _find_job_id(settings.lake, job.name)
    groups = [get_consumer_group(job_id)] if has_consumer else []
    if has_engine:
        groups.append(get_step_group(job_id))
    check_group_lake(settings.log_connection, groups, settings.lake, settings.session_timeout_s, report, is_stopping)


def _find_job_id(location: str, name: str) -> str:
    """Return the name under which the job's groups are known. They keep the first one after `jobs rename`."""
    from lake.commits import open_commits
    from lake.derived.catalog_listing import list_entries
    from lake.snapshots.catalog import find_job_id
    from lake.stores.location import has_lake

    if not has_lake(location):
        return name
    with open_commits(location) as lake:
        return find_job_id(list_entries(lake.snapshot(held=False, merged=False)), name) or name

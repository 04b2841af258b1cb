"""Choose the ages by which jobs freeze their results until maintenance has recorded some in the lake."""

from lake.compaction.retention_policy import parse_retention
from stream_jobs.cluster.digests import is_further_host
from stream_jobs.worker.settings import WorkerSettings


def read_job_retention(settings: WorkerSettings) -> dict[str, int]:
    """A further host goes only by the lake, because its own ages may be stale, and frozen results stay frozen."""
    return {} if is_further_host() else parse_retention(settings.retention)

"""Ask a cluster's workers how long each table keeps its rows. `edgewater import` loads this module by name."""

from pathlib import Path

from edgewater.errors import RetryError
from edgewater.status.jobs import WorkerStatus

from .topic_source import find_cluster, follow_cluster


def read_retention(directory: Path, file: Path | None) -> dict[str, int]:
    """Return the shortest retention in seconds that a living worker reports for each table.

    It is empty if the settings in `file` name no cluster. Raise RetryError if the cluster's status cannot be read.
    """
    if (connection := find_cluster(directory, file)) is None:
        return {}
    from .reader import observe_stack

    with follow_cluster(directory, connection, reads_registry=False):
        cluster = observe_stack(directory).cluster
    if cluster is None:
        return {}  # Only `up` uses the log, and its workers have status files.
    if cluster.problem:
        raise RetryError(cluster.problem)
    retention_s: dict[str, int] = {}
    for service in cluster.services.values():
        if service.is_alive and isinstance(service.status, WorkerStatus):
            for table, age_s in (service.status.retention_s or {}).items():
                retention_s[table] = min(age_s, retention_s.get(table, age_s))
    return retention_s

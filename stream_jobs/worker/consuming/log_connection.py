"""Connect to the message log with a worker's settings."""

import contextlib
from typing import TYPE_CHECKING

from edgewater.errors import RetryError
from stream_jobs.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from stream_jobs.kafka.client import LogClient


def connect_to_log(settings: WorkerSettings) -> LogClient:
    from stream_jobs.kafka.client import LogClient

    return LogClient(settings.log_connection, timeout_s=settings.log_timeout_s)


def check_group(settings: WorkerSettings, job_id: str) -> None:
    """Raise StopError if the worker may not join its job's consumer group. Faust would wait for that forever."""
    from stream_jobs.kafka.client import get_consumer_group
    from stream_jobs.kafka.client.access_check import AccessChecker

    if settings.log_connection.has_security_settings:
        # An outage is no reason to stop, because Faust reconnects by itself.
        with contextlib.suppress(RetryError), contextlib.closing(AccessChecker(settings.log_connection)) as checker:
            checker.check_group(get_consumer_group(job_id))


def check_topics(settings: WorkerSettings) -> None:
    """Raise RetryError until the first bridge has created the topics and the shard table."""
    client = connect_to_log(settings)
    try:
        client.check_topics()
        if client.tables() is None:
            raise RetryError("the log has no shard table yet; the first bridge writes it")
    finally:
        client.close()

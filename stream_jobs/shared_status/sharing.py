"""Start sharing a service's status if its settings say so. A service that does not share imports nothing more."""

import contextlib
from pathlib import Path

from edgewater.settings.loading import load_settings
from stream_jobs.kafka.connection import KafkaConnection, load_log_connection

from .settings import StatusSettings


def find_status_log(file: Path | None, connection: KafkaConnection | None = None) -> KafkaConnection | None:
    """Return the log through which the status is shared, or None if there is none or `[status] share` is false.

    `connection` is the service's own. By default it is that of `[kafka_client]` in `file` and the environment.
    """
    if not load_settings(StatusSettings, "status", file=file).share:
        return None
    connection = connection or load_log_connection(file)
    return connection if connection.bootstrap_servers else None


def share_status(
    connection: KafkaConnection | None, *, reports_stop: bool = True
) -> contextlib.AbstractContextManager[None]:
    """Publish each `StatusFile.write()` of this process to `connection`, if there is one, during a `with` block.

    If `reports_stop`, a block that ends without an exception marks the service as stopped, and so as no problem.
    """
    if connection is None:
        return contextlib.nullcontext()
    from .publisher import publish_status

    return publish_status(connection, reports_stop=reports_stop)

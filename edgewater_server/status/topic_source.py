"""Decide whether a reader of the status follows a cluster. One that does not imports nothing of Kafka."""

import argparse
import contextlib
from pathlib import Path

from edgewater.errors import SettingsError
from edgewater.status.decoding import load_status
from edgewater.status.services import UpStatus
from edgewater.system.shared_files.last_good_files import is_under_up
from stream_jobs.kafka.connection import KafkaConnection, load_log_connection
from stream_jobs.kafka.log_address import add_credential_options
from stream_jobs.shared_status.sharing import find_status_log
from stream_jobs.shared_status.stack_id import get_stack_id


def add_cluster_options(parser: argparse.ArgumentParser) -> None:
    """Add `--bootstrap-servers`, `--identity` and `--config`."""
    parser.add_argument(
        "--bootstrap-servers",
        default="",
        metavar="HOST:PORT,...",
        help="message log of services on other machines (default: from [kafka_client])",
    )
    add_credential_options(parser)


def resolve_cluster(arguments: argparse.Namespace) -> KafkaConnection | None:
    """Return the log that the options of `add_cluster_options()` describe, or None if there are only status files."""
    if arguments.bootstrap_servers:
        return load_log_connection(arguments.config).override(arguments.bootstrap_servers, identity=arguments.identity)
    connection = find_cluster(arguments.dir, arguments.config)
    return connection and connection.override(connection.bootstrap_servers, identity=arguments.identity)


def find_cluster(directory: Path, file: Path | None) -> KafkaConnection | None:
    """Like `find_cluster_log()`, but return None if the status is not shared, or the settings of `up` are broken."""
    try:
        connection = find_cluster_log(directory, file)
        return connection and find_status_log(file, connection)
    except SettingsError:
        if not is_directory_of_up(directory):
            raise
        return None  # `up` may run on its last good settings, so `status` must work while the file is broken.


def find_cluster_log(directory: Path, file: Path | None) -> KafkaConnection | None:
    """Return the log that the settings name, unless an `up` that runs in `directory` uses another."""
    up = load_status(directory / "run", "up", UpStatus)
    if up is not None and not up.is_running:
        up = None
    if up is not None and not up.stack_id:
        return None
    if is_under_up() and not get_stack_id():  # On a full disk, `up` may have no status.
        return None

    connection = load_log_connection(file)
    if up is not None and up.bootstrap_servers not in ("", connection.bootstrap_servers):
        return None
    return connection if connection.bootstrap_servers else None


def is_directory_of_up(directory: Path) -> bool:
    """Return True if `up` runs in `directory`, or has run there."""
    return load_status(directory / "run", "up", UpStatus) is not None


def follow_cluster(
    directory: Path, connection: KafkaConnection | None, *, reads_registry: bool = True
) -> contextlib.AbstractContextManager[None]:
    """Make `observe_stack(directory)` include the services of the cluster, if there is one, during a `with` block.

    Unless it `reads_registry`, every device counts as expected.
    """
    if connection is None:
        return contextlib.nullcontext()
    from .topic_follower import follow_topic

    return follow_topic(directory, connection, reads_registry=reads_registry)

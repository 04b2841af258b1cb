"""Decide whether a reader of the status follows a cluster. One that does not imports nothing of Kafka."""

from __future__ import annotations

import argparse
import contextlib
from pathlib import Path

from edgewater.status.status_file import read_status
from stream_jobs.kafka_connection import KafkaConnection, load_log_connection
from stream_jobs.log_address import add_credential_options
from stream_jobs.shared_status.sharing import find_status_log

__all__ = ["add_cluster_options", "find_cluster", "find_cluster_log", "follow_cluster", "resolve_cluster"]


def add_cluster_options(parser: argparse.ArgumentParser) -> None:
    """Add `--bootstrap-servers`, `--identity` and `--config`."""
    parser.add_argument(
        "--bootstrap-servers",
        default="",
        metavar="HOST:PORT,...",
        help="message log of services on other machines (default: from [kafka_client], unless `up` runs in --dir)",
    )
    add_credential_options(parser)


def resolve_cluster(arguments: argparse.Namespace) -> KafkaConnection | None:
    """Return the log that the options of `add_cluster_options()` describe, or None if there are only status files."""
    if arguments.bootstrap_servers:
        return load_log_connection(arguments.config).override(arguments.bootstrap_servers, identity=arguments.identity)
    connection = find_cluster(arguments.dir, arguments.config)
    return connection and connection.override(connection.bootstrap_servers, identity=arguments.identity)


def find_cluster(directory: Path, file: Path | None) -> KafkaConnection | None:
    """Return the log that the settings name, unless the status is not shared or `directory` is that of `up`."""
    if read_status(directory / "run", "up") is not None:
        return None  # `up` may run on its last good settings, so `status` must work while the file is broken.
    return find_status_log(file) and find_cluster_log(directory, file)


def find_cluster_log(directory: Path, file: Path | None) -> KafkaConnection | None:
    """Return the log that the settings name, unless `directory` is that of `up`."""
    connection = load_log_connection(file)
    return connection if connection.bootstrap_servers and read_status(directory / "run", "up") is None else None


def follow_cluster(
    directory: Path, connection: KafkaConnection | None, *, reads_registry: bool = True
) -> contextlib.AbstractContextManager[None]:
    """Make `observe_stack(directory)` include the services of the cluster, if there is one, during a `with` block.

    Unless it `reads_registry`, every device counts as expected.
    """
    if connection is None:
        return contextlib.nullcontext()
    from .cluster_follower import follow_topic

    return follow_topic(directory, connection, reads_registry=reads_registry)

"""The commands `edgewater cluster status` (Kafka's health and the assignments) and `edgewater cluster topics`.

The exit status of `status` is 0 if the cluster is healthy, and 1 if it has a problem or does not respond in time.
"""

import argparse
import contextlib
import json
import os
import shutil
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import RetryError, StopError
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES
from edgewater_server.status.kafka_report_types import ClusterReport
from stream_jobs.kafka.connection import KafkaConnection
from stream_jobs.kafka.log_address import add_log_options, resolve_log_connection

if TYPE_CHECKING:
    from edgewater.protocol.shard_tables import ShardTable
    from stream_jobs.kafka.client.health import PartitionState

_TOPICS = (LOG_BATCHES, LOG_CHECKPOINTS, LOG_TABLES, LOG_SHARDS)
_TIMEOUT_S = 10.0
_RETRY_DELAY_S = 0.2
_EXAMPLES = """\
examples:
  edgewater cluster status --bootstrap-servers 10.0.0.1:9092,10.0.0.2:9092
  edgewater cluster status --dir kafka-data --verbose
  edgewater cluster status --bootstrap-servers log.lan:9092 --identity identities/operator
  edgewater cluster status --json
"""


def add_cluster_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater cluster`."""
    commands = parser.add_subparsers(dest="cluster_command", metavar="COMMAND", required=True)
    status = commands.add_parser(
        "status",
        help="show the quorum, replicas, and shard and partition assignments",
        description="Shows the Kafka cluster: the quorum's leader, epoch and voters, each topic's leaders and in-sync "
        "replicas, which bridge serves how many shards, and which worker has which partitions. Exit status: 0 if "
        "the cluster is healthy, 1 if it has a problem.",
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add_log_options(status, "directory of `edgewater kafka up` or `edgewater up`")
    status.add_argument("--verbose", action="store_true", help="list every partition, and the shards of each bridge")
    status.add_argument("--json", action="store_true", help="print the status as one JSON document")
    status.set_defaults(run=_run)
    topics = commands.add_parser(
        "topics",
        help="list the topics, their settings and the permissions that each service needs",
        description="Lists what an administrator must create for Edgewater to use a Kafka without admin rights. It "
        "connects to nothing.",
        epilog="examples:\n  edgewater cluster topics\n  edgewater cluster topics --config edgewater.toml\n",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    topics.add_argument(
        "--config", type=Path, default=None, metavar="FILE.toml", help="settings file, for [bridge] and [kafka_client]"
    )
    topics.set_defaults(run=_print_topics)


def fetch_cluster_status(connection: KafkaConnection) -> ClusterReport:
    """Return the report on Kafka (see `status/kafka_report.py`). Raise StopError if no node responds in time."""
    from stream_jobs.kafka.client.kafka_python import RequestFailedError
    from stream_jobs.kafka.client.reachability import UnreachableError

    deadline_s = time.monotonic() + _TIMEOUT_S
    while True:
        try:
            return _fetch_status_once(connection)
        except RetryError as error:
            # kafka-python picks any node that it knows, including one that has just stopped.
            if time.monotonic() > deadline_s:
                if isinstance(error, UnreachableError):
                    raise StopError(str(error)) from None  # It has the cause and the setting already.
                reason = error.reason if isinstance(error, RequestFailedError) else str(error)
                raise StopError(
                    f"the log at {connection.bootstrap_servers} does not answer: {reason}; start enough of its nodes, "
                    "or give --bootstrap-servers or --dir of another cluster"
                ) from None
            time.sleep(_RETRY_DELAY_S)


def _fetch_status_once(connection: KafkaConnection) -> ClusterReport:
    from edgewater_server.status.kafka_report import WORKER_GROUP_PREFIX, build_cluster_report
    from stream_jobs.kafka.client import BRIDGE_GROUP
    from stream_jobs.kafka.client.health import ClusterClient

    with contextlib.closing(ClusterClient(connection, timeout_s=_TIMEOUT_S)) as client:
        partitions = client.describe_partitions(_TOPICS)
        names = [
            name for name in client.list_group_names() if name.startswith(WORKER_GROUP_PREFIX) and name != BRIDGE_GROUP
        ]
        return build_cluster_report(
            nodes=client.list_nodes(),
            quorum=client.describe_quorum(),
            partitions=partitions,
            groups=client.describe_groups([BRIDGE_GROUP, *names]),
            table=_read_shard_table(connection)
            if any(_is_readable_shard_topic(state) for state in partitions)
            else None,
            now_s=time.time(),
        )


def _is_readable_shard_topic(state: PartitionState) -> bool:
    """Return True if this partition holds the shard tables and has a leader."""
    return state.topic == LOG_TABLES and state.leader >= 0


def _read_shard_table(connection: KafkaConnection) -> ShardTable | None:
    """Return the current shard table, or None if none has been written."""
    from stream_jobs.kafka.client import LogClient

    log = LogClient(connection, client_id="edgewater-status", timeout_s=_TIMEOUT_S)
    with contextlib.closing(log):
        tables = log.tables()
    return None if tables is None else tables[1]


def print_cluster_report(document: ClusterReport, *, verbose: bool = False) -> None:
    """Print a cluster status document as text."""
    from edgewater_server.status.kafka_report_text import format_cluster_report

    colour = sys.stdout.isatty() and "NO_COLOR" not in os.environ and os.environ.get("TERM") != "dumb"
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    print("\n".join(format_cluster_report(document, verbose=verbose, colour=colour, width=width, now_s=time.time())))


def _print_topics(arguments: argparse.Namespace) -> int:
    from edgewater.settings.loading import load_settings
    from stream_jobs.ingest.bridge.settings import BridgeSettings
    from stream_jobs.kafka.client.requirements import format_requirements

    settings = load_settings(BridgeSettings, "bridge", file=arguments.config)
    print("\n".join(format_requirements(settings.partitions, settings.kafka_client.message_bytes_max)))
    return 0


def _run(arguments: argparse.Namespace) -> int:
    document = fetch_cluster_status(resolve_log_connection(arguments))
    if arguments.json:
        print(json.dumps(document, indent=2))
    else:
        print_cluster_report(document, verbose=arguments.verbose)
    return 1 if document["problems"] else 0

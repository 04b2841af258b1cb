"""The command `edgewater status`, which shows the status of a running stack.

The exit status is 0 if the stack is healthy. It is 1 if nothing is running, or a service is down, stale or stuck.
"""

import argparse
import json
import os
import shutil
import sys
import time
from pathlib import Path

from edgewater.errors import StopError, quote_value
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.reader import LakeStatsReader, get_lake_location, observe_stack
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_types import StatusReport
from edgewater_server.status.topic_source import add_cluster_options, follow_cluster, resolve_cluster
from stream_jobs.kafka.connection import KafkaConnection

SAMPLE_S = 1.1
WATCH_INTERVAL_S = 2.0
CLUSTER_SAMPLE_S = 3.0
"""A rate needs two heartbeats of its service."""
_EXAMPLES = """\
examples:
  edgewater status
  edgewater status --dir site-7 --watch
  edgewater status --json > status.json
  edgewater status --bootstrap-servers log.lan:9092
"""


def add_status_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater status` to its parser."""
    parser.description = (
        "Shows the status of `edgewater up` or of a cluster: its problems, devices, functions, jobs and alarms, "
        "and then its processes and rates. Exit status: 0 if there is no problem; 1 if there is one, or nothing runs."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES
    parser.add_argument(
        "--dir", type=Path, default=DIRECTORY_DEFAULT, help="the stack's directory (default: %(default)s)"
    )
    parser.add_argument("--json", action="store_true", help="print the status as one JSON document")
    parser.add_argument("--watch", action="store_true", help="refresh every 2 s until Ctrl-C")
    add_cluster_options(parser)
    parser.add_argument("--forget", metavar="NAME", help="stop listing a service of a cluster that is gone for good")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    cluster = resolve_cluster(arguments)
    with follow_cluster(arguments.dir, cluster, reads_registry=arguments.forget is None):
        before = observe_stack(arguments.dir)
        if arguments.forget is not None:
            return _forget_service(arguments.forget, before, cluster)
        return _show_status(arguments, before, 0.0 if before.cluster is None else CLUSTER_SAMPLE_S)


def _forget_service(name: str, observation: StackObservation, cluster: KafkaConnection | None) -> int:
    if cluster is None or observation.cluster is None:
        raise StopError("--forget is for the services of a cluster; give its --bootstrap-servers")
    if observation.cluster.problem:
        raise StopError(observation.cluster.problem)
    ended = [other for other, service in observation.cluster.services.items() if not service.is_alive]
    if name not in ended:
        raise StopError(f"{quote_value(name)} is not a service that has ended; those are: {', '.join(ended) or 'none'}")
    from stream_jobs.shared_status.publisher import forget_service

    forget_service(cluster, observation.cluster.services[name].instance)
    print(f"{name} is not listed any more")
    return 0


def _show_status(arguments: argparse.Namespace, before: StackObservation, interval_min_s: float) -> int:
    lake = LakeStatsReader(get_lake_location(arguments.dir))
    if any(before.alive.values()):
        time.sleep(max(SAMPLE_S, interval_min_s))
    while True:
        now = observe_stack(arguments.dir, lake, with_memory=True)
        document = build_status_report(now, before)
        _print_status(document, as_json=arguments.json, again=arguments.watch)
        if not arguments.watch:
            return 0 if document["ok"] else 1
        before = now
        time.sleep(max(WATCH_INTERVAL_S, interval_min_s))


def _print_status(document: StatusReport, *, as_json: bool, again: bool) -> None:
    terminal = sys.stdout.isatty() and os.environ.get("TERM", "dumb") != "dumb"
    if as_json:
        text = json.dumps(document, indent=None if again else 2, allow_nan=False)
    else:
        from edgewater_server.status.report_text import StatusRenderer

        colour = terminal and "NO_COLOR" not in os.environ
        text = StatusRenderer(document, colour, shutil.get_terminal_size().columns if terminal else None).render()
        if again and terminal:
            text = "\x1b[H\x1b[2J" + text
        elif again:
            text += "\n"
    print(text, flush=True)

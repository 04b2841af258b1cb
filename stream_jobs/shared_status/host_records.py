"""What the records of a cluster's host have beyond those of other services."""

import functools
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import StopError
from edgewater.status.agent import AgentStatus
from edgewater.status.base import Status
from edgewater.status.decoding import load_status
from edgewater.status.services import UpStatus
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, FIRST_HOST, get_cluster, get_host_name

RELAYING_SERVICES = ("bridge", "worker")
"""These also publish the status of `up` and of its agents, which have no connection to the log. One may be down."""


class RelayedStatus(NamedTuple):
    """The JSON of another process's status. Both relaying services give it the same `instance`."""

    name: str
    instance: str
    uptime_s: float
    data: bytes


def find_cluster_host() -> str:
    """Return the name of this process's host, or "" if it is in no cluster."""
    name = get_host_name()
    try:
        return name if name != FIRST_HOST or get_cluster() is not None else ""
    except StopError:
        return name  # `status` reports the damaged list.


@functools.cache
def get_release() -> str:
    from importlib import metadata

    try:
        return metadata.version("edgewater")
    except metadata.PackageNotFoundError:
        return ""


def read_relayed_statuses() -> Iterator[RelayedStatus]:
    """Yield the status of the `up` that has started this process, and those of its running agents."""
    run_dir = Path(os.environ[DIRECTORY_VARIABLE], "run")
    if (up := load_status(run_dir, "up", UpStatus)) is None:
        return
    up.history = None
    yield _prepare("up", up)

    for service in up.services:
        agent = load_status(run_dir, service["name"], AgentStatus) if service["name"].startswith("agent") else None
        if agent is not None and agent.pid == service["pid"]:
            yield _prepare(service["name"], agent)


def _prepare(name: str, status: Status) -> RelayedStatus:
    started_at = status.started_at or status.at
    data = json.dumps(status.to_document(), separators=(",", ":")).encode()
    return RelayedStatus(name, f"{name}-{status.pid}-{started_at}", status.at - started_at, data)

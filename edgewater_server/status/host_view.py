"""The processes that publish their status to the log, and the hosts of a cluster to which they may belong."""

import enum
from collections.abc import Mapping
from typing import NamedTuple

from edgewater.status.base import Status
from stream_jobs.cluster.hosts import FIRST_HOST, Cluster, Host

TAKEOVER_S = 60.0
"""The time that the other hosts get to take over the work of one that has gone, and its agents to move to them."""


class ClockOffset(NamedTuple):
    """The least and the most by which the log's clock has recently been ahead of another."""

    low_s: float
    high_s: float


class RemoteService(NamedTuple):
    """A process that publishes its status to the log. The times in `status` are by the reader's clock.

    `is_replaced` says that it has ended and that other services do its work. `name` is its own, without `~2`.
    `clock_offset` is None for a process that has only just started.
    """

    instance: str
    host: str
    status: Status
    memory_bytes: int | None
    is_alive: bool
    is_replaced: bool
    unheard_s: float
    name: str
    stack_id: str
    cluster_host: str = ""
    release: str = ""
    clock_offset: ClockOffset | None = None


class Membership(NamedTuple):
    """A data folder's list of hosts, and the time at which that last changed."""

    cluster: Cluster
    changed_at: float


class HostState(enum.Enum):
    RUNNING = "running"
    STARTING = "starting"
    STOPPED = "stopped"
    LOST = "lost"
    UNKNOWN = "unknown"
    """The reader's own host is cut off from the log."""

    @property
    def is_away(self) -> bool:
        return self is not HostState.RUNNING


class HostView(NamedTuple):
    """A host, with the last records of its services. `heard_at` is None if the log has none."""

    entry: Host
    state: HostState
    services: Mapping[str, RemoteService]
    release: str = ""
    heard_at: float | None = None
    is_own: bool = False
    failure: str = ""
    """Why the `up` of the reader's own host has ended."""

    @property
    def name(self) -> str:
        return self.entry.name

    @property
    def is_first(self) -> bool:
        return self.name == FIRST_HOST

    def is_being_taken_over(self, now_s: float) -> bool:
        has_gone = self.state in (HostState.STOPPED, HostState.LOST)
        return has_gone and self.heard_at is not None and now_s - self.heard_at < TAKEOVER_S

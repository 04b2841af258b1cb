"""The statuses of all services of a stack at one point in time."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from edgewater.status.base import Status
from edgewater.status.decoding import DEVICES_SUFFIX
from edgewater.status.ingest import DeviceEntry
from edgewater.status.services import UpStatus
from stream_jobs.cluster.hosts import qualify_name

from .disk_space import DiskSpace
from .host_view import HostView, Membership, RemoteService
from .report_types import LakeStats

CLUSTER_DEVICES = f"cluster{DEVICES_SUFFIX}"
"""The name under which an observation has the devices of all services in the topic `edgewater.status`."""


class ClusterView(NamedTuple):
    """The part of an observation that comes from the log.

    Attributes:
        problem: Why the topic cannot be read, or "".
        warning: Why a recent record was skipped, or "".
        services: The services whose status comes from the log, by name.
        list_devices: Returns all devices, and the time up to which the list is complete, if there is one.
    """

    problem: str
    warning: str
    services: Mapping[str, RemoteService]
    list_devices: Callable[[], tuple[list[DeviceEntry], float | None]]


@dataclass(frozen=True, slots=True)
class StackObservation:
    """A stack at one point in time. `files`, `alive` and `memory_bytes` are keyed by the name of the status file."""

    directory: str
    at_s: float
    files: Mapping[str, Status]
    alive: Mapping[str, bool]
    memory_bytes: Mapping[str, int | None]
    lake: LakeStats
    disks: tuple[DiskSpace, ...] = ()
    cluster: ClusterView | None = None
    """It is None beside an `up` that is the only known user of its log."""
    sharing_problem: str = ""
    """Why the log cannot tell whether such an `up` has company."""
    membership: Membership | None = None
    """It is None unless the directory belongs to a cluster of hosts, whose log the reader follows."""
    hosts: tuple[HostView, ...] = ()
    """The hosts of that cluster. With them, the names of a further host's services end in its own."""

    @property
    def up_name(self) -> str:
        """The name of the status of the directory's own `up`."""
        return self.qualify_name("up")

    def qualify_name(self, name: str) -> str:
        """Return the name by which all hosts know something of the directory's own host."""
        return next((qualify_name(name, host.name) for host in self.hosts if host.is_own), name)

    def get_remote_service(self, name: str) -> RemoteService | None:
        return None if self.cluster is None else self.cluster.services.get(name)

    def get_running_up(self) -> UpStatus | None:
        up = self.get_status(self.up_name, UpStatus)
        return up if up is not None and up.is_running_if(is_alive=self.alive.get(self.up_name, False)) else None

    def get_status[S: Status](self, name: str, status_type: type[S]) -> S | None:
        status = self.files.get(name)
        return status if isinstance(status, status_type) else None

    def select[S: Status](self, status_type: type[S]) -> dict[str, S]:
        """Return the statuses of one type by name, including those of processes that have ended."""
        return {name: status for name, status in self.files.items() if isinstance(status, status_type)}

    def select_alive[S: Status](self, status_type: type[S]) -> dict[str, S]:
        return {name: status for name, status in self.select(status_type).items() if self.alive.get(name)}

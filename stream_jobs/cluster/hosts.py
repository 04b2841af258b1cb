"""Tell a service or a command whether its `edgewater up` is one of several hosts, and which the others are.

    DIR/cluster/hosts.json   the hosts, which the CA records on the first host and the others fetch
    DIR/cluster/host-name    this host's name; the first host has no such file
    DIR/cluster/ROLE         the key and certificate with which a service reaches the other hosts' brokers

A stack is no cluster until a further host has joined, nor once the last of them has been retired.
"""

import os
from dataclasses import dataclass
from pathlib import Path

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.network.listen_addresses import Address

CLUSTER_FOLDER = "cluster"
HOSTS_FILE = Path(CLUSTER_FOLDER, "hosts.json")
HOST_NAME_FILE = Path(CLUSTER_FOLDER, "host-name")
FIRST_HOST = "first"
"""The name of the host with the CA, which no other host can take."""
DIRECTORY_VARIABLE = "EDGEWATER_HOST_DIRECTORY"
"""The data folder of an `up` with an external log, in the environment of its services."""


class Host(msgspec.Struct, frozen=True):
    """One `edgewater up` of a cluster. `broker` is the HOST:PORT at which its MQTT broker accepts certificates."""

    name: str
    broker: str
    joined_s: int = 0
    is_up_to_date: bool = True
    """False while it has not fetched the CA's newest revocations, passwords and list of hosts."""


@dataclass(frozen=True, slots=True)
class Cluster:
    """The hosts as the one in `directory` last learned them. The first host comes first."""

    directory: Path
    own_name: str
    hosts: tuple[Host, ...]

    @property
    def is_first(self) -> bool:
        return self.own_name == FIRST_HOST

    @property
    def others(self) -> tuple[Host, ...]:
        return tuple(host for host in self.hosts if host.name != self.own_name)

    @property
    def own_broker(self) -> Address | None:
        """The address at which the other hosts know this one's broker, if the list has it."""
        broker = next((host.broker for host in self.hosts if host.name == self.own_name), "")
        return Address.parse(broker) if broker else None

    def get_identity(self, role: str) -> Path:
        """Return the folder with the certificate for `service:ROLE`, such as that of the bridge or the gateway."""
        return self.directory / CLUSTER_FOLDER / role


def read_host_name(directory: Path) -> str:
    """Return the name under which the data folder has joined a cluster, or else FIRST_HOST."""
    try:
        return (directory / HOST_NAME_FILE).read_text("utf-8", "replace").strip()
    except FileNotFoundError, NotADirectoryError:
        return FIRST_HOST


def read_cluster(directory: Path) -> Cluster | None:
    """Return the cluster of the data folder, or None if it is in none. Raise StopError if the list is damaged."""
    path = directory / HOSTS_FILE
    try:
        hosts = msgspec.json.decode(path.read_bytes(), type=prepare_type(tuple[Host, ...]))
    except FileNotFoundError, NotADirectoryError:
        return None
    except DECODE_ERRORS as error:
        raise StopError(f"{path} is damaged ({error}); delete it, and `up` gets it from the CA again") from None

    own_name = read_host_name(directory)
    return Cluster(directory, own_name, hosts) if any(host.name != own_name for host in hosts) else None


def has_other_hosts(directory: Path) -> bool:
    """Return True if the data folder is in a cluster, or may be because its list of hosts cannot be read."""
    try:
        return read_host_name(directory) != FIRST_HOST or read_cluster(directory) is not None
    except StopError, OSError:
        return True


def is_in_cluster() -> bool:
    """Return `has_other_hosts()` for the `up` that has started this process."""
    directory = os.environ.get(DIRECTORY_VARIABLE, "")
    return bool(directory) and has_other_hosts(Path(directory))


def require_first_host(directory: Path) -> None:
    """Raise StopError if the data folder is that of a further host of a cluster, and name the first."""
    name = read_host_name(directory)
    if name == FIRST_HOST:
        return

    cluster = read_cluster(directory)
    address = "" if cluster is None else f", {cluster.hosts[0].broker.rpartition(':')[0]}"
    raise StopError(f"this is host:{name} of a cluster; run this command on the first host{address}")


def get_cluster() -> Cluster | None:
    """Return the cluster of the `up` that has started this process. Each call reads the list, which can change."""
    directory = os.environ.get(DIRECTORY_VARIABLE)
    return read_cluster(Path(directory)) if directory else None


def get_host_name() -> str:
    """Return the name of the host whose `up` has started this process, or else FIRST_HOST."""
    directory = os.environ.get(DIRECTORY_VARIABLE)
    return read_host_name(Path(directory)) if directory else FIRST_HOST


def qualify_name(name: str, host: str = "") -> str:
    """Return the name by which all hosts know a service of `host`, by default of this process's host."""
    host = host or get_host_name()
    return name if host == FIRST_HOST else f"{name}.{host}"

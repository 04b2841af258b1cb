"""The part of `edgewater up` that differs between the first host and a further host of a cluster.

A stack that is in no cluster has the first host's role. See `first_host.py` and `further_host.py`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

from edgewater.status.services import HostSyncEntry
from edgewater_server.stack.stack import StackAddresses
from edgewater_server.stack_files.data_directory import SavedPorts


class BrokerPorts(NamedTuple):
    """The port for devices (0: any free one) and, if that has TLS, the one for this machine's services."""

    port: int
    local_port: int


class RoleLines(NamedTuple):
    """What a role adds to the banner. `gateway` is the URL for calls, and `join` says how to add a device."""

    mqtt_host: str
    console: str
    gateway: str = ""
    join: str = ""


class HostRole(Protocol):
    """`up` calls the methods from `prepare` to `start_servers` once, in this order. Each may raise StopError."""

    host: str
    """The address at which the broker listens."""
    http_host: str
    """The address at which HTTP functions listen."""

    def prepare(self, saved_ports: SavedPorts) -> BrokerPorts:
        """Reserve the broker's ports, and get what this host needs for its certificates."""

    def check_lake(self) -> None:
        """Raise StopError if the lake cannot be used, or if a start would leave rows behind or divide them."""

    def check_generation(self) -> None:
        """Replace the old first host after a restore, or raise StopError if this one has been replaced."""

    def start_console(self, saved_ports: SavedPorts) -> None: ...

    def list_broker_options(self) -> Sequence[str]: ...

    def start_servers(self, addresses: StackAddresses, saved_ports: SavedPorts) -> dict[str, int]:
        """Start the servers that need the broker, and return the role's ports for the next run."""

    def note_functions(self, functions: Sequence[Path]) -> None:
        """Learn that the agent is about to start with these files."""

    def note_first_mapping(self) -> None: ...

    def get_console_url(self) -> str: ...

    def format_lines(self) -> RoleLines: ...

    def get_sync_status(self) -> HostSyncEntry | None: ...

    def poll(self) -> None:
        """Do what is due while the stack runs. Raise StopError if the stack must stop."""

    def close(self) -> None: ...

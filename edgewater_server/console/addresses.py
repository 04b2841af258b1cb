"""Tell users at which addresses they can reach the console."""

from __future__ import annotations

import shlex
import socket
from pathlib import Path

from edgewater.system.listen_addresses import client_host
from edgewater_server.ca.machine_addresses import machine_addresses
from edgewater_server.status.data_directory import DIRECTORY_DEFAULT

__all__ = ["format_remote_access_hint", "list_reachable_addresses"]


def list_reachable_addresses(host: str) -> list[str]:
    """Return the addresses at which other machines can reach a server that listens on `host`, the most likely first."""
    if client_host(host) == host:
        return [host]
    return machine_addresses(6 if ":" in host else 4)[:10] or [socket.gethostname()]


def format_remote_access_hint(directory: Path) -> str:
    """Return a hint on how to make the console available to other machines."""
    dir_option = "" if directory == DIRECTORY_DEFAULT else f" --dir {shlex.quote(str(directory))}"
    return f"this machine only; for others: edgewater console password NAME{dir_option}, then start again"

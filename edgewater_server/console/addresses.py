"""Tell users at which addresses they can reach the console."""

from __future__ import annotations

import shlex
import socket
from pathlib import Path

from edgewater.system.listen_addresses import client_host
from edgewater_server.ca.machine_addresses import machine_addresses
from edgewater_server.status.data_directory import DIRECTORY_DEFAULT

__all__ = ["addresses", "how_to_open"]


def addresses(host: str) -> list[str]:
    """By which other machines reach what listens at `host`, the most likely one first."""
    if client_host(host) == host:
        return [host]
    return machine_addresses(6 if ":" in host else 4)[:10] or [socket.gethostname()]


def how_to_open(directory: Path) -> str:
    """What lets other machines in."""
    at = "" if directory == DIRECTORY_DEFAULT else f" --dir {shlex.quote(str(directory))}"
    return f"this machine only; for others: edgewater console password NAME{at}, then start again"

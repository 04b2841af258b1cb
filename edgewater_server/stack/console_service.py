"""The console as a part of `edgewater up`: where it listens, and its process.

**Delivery**: rows need none of it, so a console that cannot run leaves the others alone. **Bounds**: 127.0.0.1 until
somebody can sign in, also where the stack listens for other machines.
"""

from __future__ import annotations

import importlib.util
from collections.abc import Mapping
from pathlib import Path

from edgewater.system.listen_addresses import host_port, is_loopback
from edgewater.system.own_command import edgewater_command
from edgewater_server.console.addresses import addresses, how_to_open
from edgewater_server.console.users import has_users
from edgewater_server.stack.stack import Stack
from edgewater_server.stack.supervisor import Service
from edgewater_server.status.data_directory import any_free_ports, port_taken

__all__ = ["PORT", "line", "start_console"]

PORT = 8088
_HOST = "127.0.0.1"


def start_console(stack: Stack, kept: Mapping[str, int], host: str) -> int:
    """Start it; its port: the one of the last start, else the usual one, else any free one. 0: it is not installed."""
    if any(importlib.util.find_spec(name) is None for name in ("starlette", "uvicorn")):
        return 0
    if not has_users(stack.directory) and not is_loopback(host):
        host = _HOST
    ports = (kept.get("console", PORT), PORT)
    port = next((port for port in ports if not port_taken(host, port)), 0) or any_free_ports(host, 1)
    command = edgewater_command(
        "console", "--dir", stack.directory, "--host", host, "--port", str(port), "--run-dir", stack.supervisor.run_dir
    )
    stack.supervisor.start(Service("console", command, group="services", needed=False))
    return port


def line(port: int, directory: Path, host: str) -> str:
    """What `edgewater up` says of the console of a stack that listens at `host`."""
    if not port:
        return "console not installed: pip install 'edgewater[console]'"
    if is_loopback(host):
        return f"console http://{host_port(host, port)}"
    if has_users(directory):
        return f"console https://{host_port(addresses(host)[0], port)}"
    return f"console http://{_HOST}:{port}   ({how_to_open(directory)})"

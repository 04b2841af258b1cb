"""Manage a stack's data directory: lock it, and choose and save its ports.

    DIR/up.lock  DIR/ports.json  DIR/log  DIR/lake  DIR/run  DIR/agent/<device>

Ports are saved because devices on other machines are configured with them. `ports.json` is replaced atomically and
synced, and the directory is usable without it. The lock is released however its process exits.
"""

import errno
import json
import os
import secrets
import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from pathlib import Path

from edgewater.errors import StopError, quote_value
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_data_folder
from edgewater.system.files.file_locks import try_lock
from edgewater_server.stack_files.port_owner import describe_port_owner

DIRECTORY_DEFAULT = Path("edgewater-data")
RESTORING = "restore.partial"
"""The folder that a stack's directory contains from the start of `edgewater restore` until it has finished."""
_PORT_MAX = 65_535
_RANDOM_PORT_RANGE = range(20_000, 32_000)
"""Below the ephemeral range, where an outgoing connection could take a port before its server starts or restarts."""
_MAX_ATTEMPTS = 50


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedPorts:
    """The ports of earlier runs, under their names in `ports.json`. A service that has never run has None."""

    mqtt: int | None = None
    mqtts: int | None = None
    log: int | None = None
    http: int | None = None
    """The port of the first HTTP function."""
    console: int | None = None
    gateway: int | None = None
    ca: int | None = None
    controller: int | None = None

    @classmethod
    def from_mapping(cls, ports: Mapping[str, int]) -> SavedPorts:
        """Pick the known services from what `DirectoryLock.load_ports()` has returned."""
        return cls(**{field.name: ports.get(field.name) for field in fields(cls)})


class DirectoryLock:
    """Locks `directory` for this process and stores its ports. Raises StopError if another process has the lock."""

    def __init__(self, directory: Path, *, for_restore: bool = False) -> None:
        if not for_restore:
            check_not_restoring(directory)
        self._ports_path = directory / "ports.json"
        path = directory / "up.lock"
        create_directory(directory)
        try:
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise _unusable_error(directory, error) from None
        if not try_lock(self._descriptor):
            owner_pid = os.read(self._descriptor, 20).decode(errors="replace").strip()
            os.close(self._descriptor)
            raise StopError(
                f"the directory {directory} is in use by process {owner_pid or '(unknown)'}, which runs a stack there; "
                f"stop it first (kill {owner_pid or 'PID'}, or Ctrl-C where it runs), or choose another --dir; "
                f"to see its state, run: edgewater status --dir {directory}"
            )
        os.truncate(self._descriptor, 0)
        os.write(self._descriptor, f"{os.getpid()}\n".encode())

    def close(self) -> None:
        """Release the lock."""
        os.close(self._descriptor)

    def load_ports(self) -> dict[str, int]:
        """Return the ports of the last run, keyed by service. Raise StopError if the file is invalid."""
        try:
            ports = json.loads(self._ports_path.read_bytes())
        except FileNotFoundError:
            return {}
        except (OSError, ValueError) as error:
            raise StopError(f"{self._ports_path} cannot be read ({error}); remove it to choose new ports") from None
        if not isinstance(ports, dict) or not all(
            isinstance(port, int) and not isinstance(port, bool) and 0 < port <= _PORT_MAX for port in ports.values()
        ):
            raise StopError(f"{self._ports_path} holds {quote_value(ports)}, not ports; remove it to choose new ports")
        return ports

    def save_ports(self, ports: dict[str, int]) -> None:
        """Save the ports for the next run, even if that follows a power loss."""
        with open_replacement(self._ports_path, Sync.FILE_AND_FOLDER) as file:
            file.write(json.dumps(ports, indent=2).encode() + b"\n")


def create_directory(directory: Path) -> None:
    """Create a private data directory, unless it exists. Raise StopError if that is not possible."""
    try:
        make_data_folder(directory)
    except OSError as error:
        raise _unusable_error(directory, error) from None


def _unusable_error(directory: Path, error: OSError) -> StopError:
    return StopError(f"cannot use the directory {directory}: {error.strerror}; choose another --dir")


def check_not_restoring(directory: Path) -> None:
    """Raise StopError if `directory` holds an unfinished restore."""
    if os.path.exists(directory / RESTORING):
        raise StopError(
            f"a restore into {directory} has not finished; wait for it, or run `edgewater restore` again if it was "
            "interrupted"
        )


def find_lock_holder(directory: Path) -> int | None:
    """Return the pid of the process that has locked `directory`, or None."""
    try:
        descriptor = os.open(directory / "up.lock", os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        if not try_lock(descriptor):
            text = os.read(descriptor, 20).decode(errors="replace").strip()
            return int(text) if text.isdecimal() else None
    finally:
        os.close(descriptor)
    return None


def choose_port(
    service: str, *, wanted: int | None, kept: int | None, usual: int, taken: Callable[[int], str]
) -> int | None:
    """Return the port for `service`, or None for any free port.

    The order of preference is `wanted` (0 means any, at best `kept`), then `kept` from the last run, then `usual`.
    `taken(port)` returns why a port is unavailable, or "". Raise StopError if `wanted` or `kept` is unavailable,
    because the user or the devices rely on it.
    """
    if wanted is not None:
        if wanted and (reason := taken(wanted)):
            raise StopError(
                f"port {wanted} for {service} is unavailable: {reason}; choose another --{service}-port (0: any)"
            )
        if not wanted and kept and not taken(kept):
            return kept  # Any port will do, and devices know this one.
        return wanted or None
    if kept is not None:
        if reason := taken(kept):
            raise StopError(
                f"port {kept} for {service}, kept from the last start (ports.json) because clients use it, is "
                f"unavailable: {reason}; stop the program that uses it, "
                f"or choose another --{service}-port (0: any)"
            )
        return kept
    return None if taken(usual) else usual


def check_port(host: str, port: int) -> str:
    """Return why `host`:`port` cannot be bound, such as `in use by mosquitto, process 712`, or "" if it can."""
    try:
        with socket.create_server((host, port), family=_get_address_family(host), backlog=1):
            return ""
    except OSError as error:
        if error.errno == errno.EADDRINUSE and (owner := describe_port_owner(port)):
            return f"in use by {owner}"
        # Remove the address that `create_server` appends, because the callers' messages already contain it.
        return (error.strerror or str(error)).partition(" (while")[0]


def find_free_ports(host: str, count: int, reserve: Callable[[int], bool] = lambda _: True) -> int:
    """Return the first of `count` consecutive free ports, or the last candidate if every attempt fails.

    A port also counts as taken if `reserve(port)` returns False.
    """
    first = 0
    for _ in range(_MAX_ATTEMPTS):
        first = _RANDOM_PORT_RANGE[secrets.randbelow(len(_RANDOM_PORT_RANGE) - count)]
        if all(not check_port(host, port) and reserve(port) for port in range(first, first + count)):
            break
    return first


def _get_address_family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET

"""Keep stacks that start at the same time from choosing the same port.

A chosen port stays free until its service has started, so a check alone is not enough. A reservation ends with its
stack, even if that is killed.

Limits: only Linux has reservations; elsewhere, ports are only checked. Other programs ignore reservations.
"""

from collections.abc import Iterable
from contextlib import ExitStack
from functools import partial

from edgewater.system.network.name_claims import claim_name
from edgewater_server.stack_files.data_directory import check_port, find_free_ports

_LOOPBACK = "127.0.0.1"
_INCLUDE_LOOPBACK = ("0.0.0.0", "localhost")  # noqa: S104 - compared, not bound


class PortReservations:
    """The ports that one stack has reserved."""

    def __init__(self) -> None:
        self._claims: dict[str, ExitStack] = {}
        self._conflicts: dict[str, str] = {}

    def reserve(self, host: str, port: int) -> bool:
        """Reserve `host`:`port`, or return False if it is unavailable. A stack may reserve its own port again."""
        name = _name_port(host, port)
        if reason := check_port(host, port):
            self._conflicts[name] = reason
            return False
        claim = self._claims.get(name) or claim_name(name)
        if claim is None:
            self._conflicts[name] = "reserved by another Edgewater stack"
            return False
        self._claims[name] = claim
        self._conflicts.pop(name, None)
        return True

    def get_conflict(self, host: str, port: int) -> str:
        """Return why the last attempt to reserve `host`:`port` failed, or "" if none did."""
        return self._conflicts.get(_name_port(host, port), "")

    def reserve_or_explain(self, host: str, port: int) -> str:
        """Reserve `host`:`port` and return "", or return why it is unavailable."""
        return "" if self.reserve(host, port) else self.get_conflict(host, port)

    def reserve_first(self, host: str, ports: Iterable[int]) -> int:
        """Reserve and return the first available port of `ports`, or else a random one."""
        return next((port for port in ports if self.reserve(host, port)), 0) or self.reserve_random(host)

    def reserve_random(self, host: str, count: int = 1) -> int:
        """Reserve `count` consecutive ports, and return the first."""
        return find_free_ports(host, count, partial(self._reserve_unused, host))

    def _reserve_unused(self, host: str, port: int) -> bool:
        return _name_port(host, port) not in self._claims and self.reserve(host, port)

    def reserve_configured(self, host: str, port: int) -> int:
        """Reserve and return a port from the settings, or a random one for 0. Its service reports a conflict."""
        if not port:
            return self.reserve_random(host)
        self.reserve(host, port)
        return port

    def release(self) -> None:
        """Release all ports."""
        while self._claims:
            self._claims.popitem()[1].close()


def _name_port(host: str, port: int) -> str:
    return f"edgewater-port-{_LOOPBACK if host in _INCLUDE_LOOPBACK else host}:{port}"

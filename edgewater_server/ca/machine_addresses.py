"""List the addresses and host names under which other machines can reach this one.

Only the kernel and the system's settings are consulted, never the network.

Limits: on macOS only the names are listed.
"""

from __future__ import annotations

import array
import fcntl
import ipaddress
import socket
import struct
from pathlib import Path

from edgewater.errors import RejectError
from edgewater.system.operating_system import IS_MACOS

from .subject_names import check_host

__all__ = ["machine_addresses", "machine_names"]

_SIOCGIFCONF = 0x8912
"""The ioctl that lists all IPv4 addresses, also the secondary ones of an interface. See netdevice(7)."""
_ENTRY_BYTES = struct.calcsize("16sLLHBBB0L")
"""The size of `struct ifreq`, which depends on the processor."""
_ENTRIES_MAX = 4096
_ROUTES = Path("/proc/net/route")
_ADDRESSES_6 = Path("/proc/net/if_inet6")
_GLOBAL_SCOPE = "00"
"""The scope of an IPv6 address that is valid beyond its own link."""
_VIRTUAL_INTERFACE_PREFIXES = (
    "docker",
    "br-",
    "veth",
    "virbr",
    "lxc",
    "cni",
    "podman",
    "tun",
    "tap",
    "wg",
    "tailscale",
)
"""Name prefixes of interfaces that lead to local containers or into a tunnel."""


def machine_addresses(version: int = 4) -> list[str]:
    """Return this machine's addresses, physical interfaces before virtual ones. IPv4 starts with the default route."""
    if IS_MACOS:
        return []
    return _ipv6_addresses() if version == 6 else _ipv4_addresses()


def _ipv6_addresses() -> list[str]:
    lines = _ADDRESSES_6.read_text("ascii").splitlines() if _ADDRESSES_6.exists() else []
    candidates = [
        (line.split()[5].startswith(_VIRTUAL_INTERFACE_PREFIXES), line[:32])
        for line in lines
        if line.split()[3] == _GLOBAL_SCOPE
    ]
    return [str(ipaddress.IPv6Address(int(digits, 16))) for _, digits in sorted(candidates)]


def _ipv4_addresses() -> list[str]:
    default_interface = _default_route_interface()
    ranks: dict[str, tuple[bool, bool]] = {}
    for name, address in _list_interface_addresses():
        if not ipaddress.ip_address(address).is_loopback:
            ranks.setdefault(address, (name != default_interface, name.startswith(_VIRTUAL_INTERFACE_PREFIXES)))
    return sorted(ranks, key=lambda address: ranks[address])


def _list_interface_addresses() -> list[tuple[str, str]]:
    """Return each IPv4 address with the name of its interface, whose primary address comes first."""
    buffer = array.array("B", bytes(_ENTRIES_MAX * _ENTRY_BYTES))
    request = struct.pack("iP", len(buffer), buffer.buffer_info()[0])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as ioctl_socket:
        used_bytes, _ = struct.unpack("iP", fcntl.ioctl(ioctl_socket.fileno(), _SIOCGIFCONF, request))

    addresses = []
    for offset in range(0, used_bytes, _ENTRY_BYTES):
        name, address = struct.unpack_from("16s4x4s", buffer, offset)
        addresses.append((name.partition(b"\0")[0].decode(errors="replace"), socket.inet_ntoa(address)))
    return addresses


def _default_route_interface() -> str:
    """Return the name of the default route's interface, or ""."""
    try:
        lines = _ROUTES.read_text("ascii").splitlines()[1:]
    except OSError:
        return ""
    routes = (line.split() for line in lines)
    return next((route[0] for route in routes if len(route) > 1 and route[1] == "00000000"), "")


def machine_names() -> list[str]:
    """Return the hostname and its mDNS form (`NAME.local`), or [] if a certificate cannot contain them."""
    name = socket.gethostname()
    try:
        return [check_host(host) for host in (name, *([] if "." in name else [f"{name}.local"]))]
    except RejectError:
        return []

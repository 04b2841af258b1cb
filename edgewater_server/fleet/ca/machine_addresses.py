"""List the addresses and host names under which other machines can reach this one.

Only the kernel and the system's settings are consulted, never the network.
"""

import ipaddress
import socket
from pathlib import Path

import psutil

from edgewater.errors import RejectError

from .subject_names import check_host

_ROUTES = Path("/proc/net/route")
_VIRTUAL_INTERFACE_PREFIXES = (
    "docker",
    "br-",
    "veth",
    "virbr",
    "lxc",
    "cni",
    "podman",
    "tun",
    "utun",
    "tap",
    "wg",
    "tailscale",
)
"""Name prefixes of interfaces that lead to local containers or into a tunnel."""


def machine_addresses(version: int = 4) -> list[str]:
    """Return this machine's addresses, physical interfaces before virtual ones. IPv4 starts with the default route."""
    return _ipv6_addresses() if version == 6 else _ipv4_addresses()


def _ipv6_addresses() -> list[str]:
    """Return the addresses that are valid beyond their own link, sorted because the kernel lists the newest first."""
    candidates = []
    for name, text in _list_interface_addresses(socket.AF_INET6):
        address = ipaddress.IPv6Address(text)
        if not (address.is_loopback or address.is_link_local or address.is_site_local):
            candidates.append((name.startswith(_VIRTUAL_INTERFACE_PREFIXES), address))
    return [str(address) for _, address in sorted(candidates)]


def _ipv4_addresses() -> list[str]:
    default_interface = _default_route_interface()
    ranks: dict[str, tuple[bool, bool]] = {}
    for name, address in _list_interface_addresses(socket.AF_INET):
        if not ipaddress.ip_address(address).is_loopback:
            ranks.setdefault(address, (name != default_interface, name.startswith(_VIRTUAL_INTERFACE_PREFIXES)))
    return sorted(ranks, key=lambda address: ranks[address])


def _list_interface_addresses(family: socket.AddressFamily) -> list[tuple[str, str]]:
    """Return each address with the name of its interface."""
    interfaces = psutil.net_if_addrs()
    return [
        (name, entry.address) for name, entries in interfaces.items() for entry in entries if entry.family == family
    ]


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

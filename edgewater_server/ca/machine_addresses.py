"""Under which addresses and names other machines reach this one, as the kernel and the system's settings say.

**Bounds**: of IPv4 one address of each network interface; nothing is asked of the network.
"""

from __future__ import annotations

import fcntl
import ipaddress
import socket
import struct
from pathlib import Path

from edgewater.errors import RejectError

from .subject_names import check_host

__all__ = ["machine_addresses", "machine_names"]

_ADDRESS_OF = 0x8915
"""SIOCGIFADDR (netdevice(7))."""
_ROUTES = Path("/proc/net/route")
_ADDRESSES_6 = Path("/proc/net/if_inet6")
_EVERYWHERE = "00"
"""The scope of an IPv6 address that is good beyond its own cable."""
_INNER = ("docker", "br-", "veth", "virbr", "lxc", "cni", "podman", "tun", "tap", "wg", "tailscale")
"""How interfaces begin that lead to this machine's own containers, or into another network."""


def machine_addresses(version: int = 4) -> list[str]:
    """The most likely one first: that of the way out, then those of real networks."""
    return _addresses_6() if version == 6 else _addresses_4()


def _addresses_6() -> list[str]:
    lines = _ADDRESSES_6.read_text("ascii").splitlines() if _ADDRESSES_6.exists() else []
    found = [(line.split()[5].startswith(_INNER), line[:32]) for line in lines if line.split()[3] == _EVERYWHERE]
    return [str(ipaddress.IPv6Address(int(digits, 16))) for _, digits in sorted(found)]


def _addresses_4() -> list[str]:
    outward = _way_out()
    found: dict[str, tuple[bool, bool]] = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asked:
        for _, name in socket.if_nameindex():
            try:
                answer = fcntl.ioctl(asked.fileno(), _ADDRESS_OF, struct.pack("256s", name.encode()[:15]))
            except OSError:
                continue  # it has none, or is gone
            address = socket.inet_ntoa(answer[20:24])
            if not ipaddress.ip_address(address).is_loopback:
                found.setdefault(address, (name != outward, name.startswith(_INNER)))
    return sorted(found, key=lambda address: found[address])


def _way_out() -> str:
    """The interface of the default route, or nothing."""
    try:
        lines = _ROUTES.read_text("ascii").splitlines()[1:]
    except OSError:
        return ""
    routes = (line.split() for line in lines)
    return next((route[0] for route in routes if len(route) > 1 and route[1] == "00000000"), "")


def machine_names() -> list[str]:
    """Those a certificate can have: the host's, also as neighbours find it (`NAME.local`)."""
    name = socket.gethostname()
    try:
        return [check_host(one) for one in (name, *([] if "." in name else [f"{name}.local"]))]
    except RejectError:
        return []

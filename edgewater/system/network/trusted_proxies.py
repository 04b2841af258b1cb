"""Parse the networks of trusted reverse proxies, and the addresses that are compared with them."""

from __future__ import annotations

import ipaddress

from edgewater.errors import SettingsError, quote_value

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def parse_trusted_proxies(text: str, setting: str) -> tuple[Network, ...]:
    """Parse addresses and networks, separated by commas. Raise SettingsError about `setting` if one is invalid."""
    entries = filter(None, map(str.strip, text.split(",")))
    return tuple(_parse_network(entry, setting) for entry in entries)


def _parse_network(text: str, setting: str) -> Network:
    try:
        network = ipaddress.ip_network(text, strict=False)
    except ValueError:
        raise SettingsError(
            f"{setting} has {quote_value(text)}; write addresses or networks, as in 127.0.0.1,10.42.0.0/16"
        ) from None
    if network.prefixlen == 0:
        raise SettingsError(f"{setting} has {text}, which would trust every client; give the proxies' own network")
    return network


def parse_peer_address(text: str) -> Address | None:
    """Parse an IP address, or return None. Some proxies append the client's port."""
    text = text.strip()
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address

"""Describe how browsers reach a console that is behind a reverse proxy or a forwarded port.

The public scheme, host and path come from the setting `url`, never from a request. The only forwarded header whose
value is used is X-Forwarded-For, and only if the peer is in `trusted_proxies`. The proxy removes the path of `url` from
each request. The pages and redirects use relative addresses, so only the cookie needs that path.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from edgewater.errors import SettingsError, quote_value, redact_url
from edgewater.system.network.listen_addresses import format_host_port
from edgewater.system.network.trusted_proxies import Address, Network, parse_peer_address, parse_trusted_proxies
from edgewater_server.stack_files.console_settings import ConsoleSettings

Scope = Mapping[str, Any]

_DEFAULT_PORTS = {"http": 80, "https": 443}
_URL = re.compile(
    r"https?://(?:[a-z0-9_.-]+|\[[0-9a-f:.]+\])(?::[0-9]+)?(?:/[a-z0-9_~-][a-z0-9_.~-]*)*/?", re.IGNORECASE | re.ASCII
)
_FORWARDING_HEADERS = {b"forwarded", b"via", b"x-real-ip"}


@dataclass(frozen=True, slots=True)
class PublicUrl:
    """The setting `url`, normalized as browsers do. `host` has no default port, and `path` ends in a slash."""

    scheme: str
    hostname: str
    host: str
    path: str

    @property
    def origin(self) -> str:
        """The value of the Origin header in requests from the console's own pages."""
        return f"{self.scheme}://{self.host}"

    def __str__(self) -> str:
        return self.origin + self.path


@dataclass(frozen=True, slots=True)
class ProxyConfig:
    """The console's public URL and its trusted proxies. By default it has neither."""

    url: PublicUrl | None = None
    networks: tuple[Network, ...] = ()

    def check_peer(self, scope: Scope) -> str:
        """Return the reason to reject a request that bypasses the proxies, or "" if it is acceptable."""
        peer = _get_peer(scope)
        if not self.networks or self._is_trusted(peer) or (peer is not None and peer.is_loopback):
            return ""
        return f"this console is served at {self.url}; if {peer} is its proxy, add it to [console] trusted_proxies"

    def find_public_url(self, scope: Scope) -> PublicUrl | None:
        """Return `url` if the request was sent to it, or None if it was sent to the console's own port."""
        if self.url is None:
            return None
        is_proxied = self._is_trusted(_get_peer(scope)) and looks_forwarded(scope)
        return self.url if is_proxied or _get_headers(scope, b"host") == [self.url.host] else None

    def find_client(self, scope: Scope) -> str:
        """Return the client's address: the last one in X-Forwarded-For that a trusted proxy added."""
        client = _get_peer(scope)
        # Each proxy appends its peer. Whatever precedes the first untrusted address was written by the client.
        hops = ",".join(_get_headers(scope, b"x-forwarded-for")).split(",")
        while hops and self._is_trusted(client) and (previous := parse_peer_address(hops.pop())) is not None:
            client = previous
        return "" if client is None else str(client)

    def _is_trusted(self, address: Address | None) -> bool:
        return address is not None and any(address in network for network in self.networks)


def looks_forwarded(scope: Scope) -> bool:
    """Return True if the request has the marks of a proxy.

    A bare `proxy_pass` of nginx adds no header, but it uses HTTP/1.0, which no browser does.
    """
    names = (name.lower() for name, _ in scope["headers"])
    has_header = any(name in _FORWARDING_HEADERS or name.startswith(b"x-forwarded-") for name in names)
    return has_header or scope.get("http_version") == "1.0"


def parse_proxy_config(settings: ConsoleSettings) -> ProxyConfig:
    """Parse `url` and `trusted_proxies`. Raise SettingsError if one is invalid."""
    networks = parse_trusted_proxies(settings.trusted_proxies, "[console] trusted_proxies")
    if networks and not settings.url:
        raise SettingsError(
            "[console] trusted_proxies needs [console] url, the address that browsers use, such as "
            "https://example.com/edgewater/"
        )
    return ProxyConfig(_parse_url(settings.url) if settings.url else None, networks)


def _parse_url(text: str) -> PublicUrl:
    error = SettingsError(
        f"[console] url is {quote_value(redact_url(text))}; write https://HOST[:PORT][/PATH/] in ASCII, without a "
        "user or a query"
    )
    if _URL.fullmatch(text) is None:
        raise error
    try:
        parts = urlsplit(text)
        hostname, port = parts.hostname or "", parts.port
    except ValueError:
        raise error from None
    default_port = _DEFAULT_PORTS[parts.scheme]
    host = format_host_port(hostname, port or default_port).removesuffix(f":{default_port}")
    return PublicUrl(parts.scheme, hostname, host, parts.path.rstrip("/") + "/")


def _get_headers(scope: Scope, header_name: bytes) -> list[str]:
    return [value.decode("latin-1") for name, value in scope["headers"] if name.lower() == header_name]


def _get_peer(scope: Scope) -> Address | None:
    return parse_peer_address((scope.get("client") or [""])[0])

"""Reach a server through an HTTP proxy, with a CONNECT tunnel (RFC 9110, section 9.3.6).

TLS runs inside the tunnel, so it stays end to end. `HTTPS_PROXY` is not read, because that would reroute devices that
work without a proxy.

Guarantees: no message contains the proxy's user name or password.

Limits: only Basic authentication is supported.
"""

from __future__ import annotations

import base64
import http.client
import socket
from dataclasses import dataclass, field
from urllib.parse import unquote_to_bytes, urlsplit

from edgewater.errors import SettingsError
from edgewater.system.network.listen_addresses import format_host_port

_FORM = "write http://host:port or http://user:password@host:port"


class ProxyError(OSError):
    """The proxy has not opened a tunnel. The message has the cause and the next step."""


@dataclass(frozen=True, slots=True)
class HttpProxy:
    """A proxy's address, and `user:password` if it needs a login."""

    host: str
    port: int
    login: bytes = field(default=b"", repr=False)

    def __str__(self) -> str:
        return format_host_port(self.host, self.port)

    def describe_interception(self, host: str) -> str:
        """Return the explanation for a stranger who answers at the other end of a tunnel to `host`."""
        return (
            f"the proxy {self} seems to open TLS and to answer with a certificate of its own; ask its administrator to "
            f"exempt {host} from TLS inspection. If it is exempt, the server has another CA than this device"
        )


def parse_proxy(url: str) -> HttpProxy | None:
    """Parse the setting `proxy`, and return None if it is empty. Raise SettingsError if it is invalid."""
    if not url:
        return None
    # The value is never quoted, because a password could be anywhere in a malformed URL.
    scheme, _, rest = url.partition("://")
    if scheme != "http":
        raise SettingsError(f"proxy does not begin with http://, and no other kind is supported; {_FORM}")
    login, _, address = rest.rpartition("@")
    try:
        parts = urlsplit(f"//{address}")
        host = (parts.hostname or "").encode("idna").decode()
        port = parts.port
    except ValueError:
        raise SettingsError(f"proxy has an invalid host or port; {_FORM}") from None
    if not host or not port or parts.path.strip("/") or parts.query or parts.fragment:
        raise SettingsError(f"proxy needs a host and a port, and nothing after them; {_FORM}")
    if login and ":" not in login:
        raise SettingsError(f"proxy has a user without a password; {_FORM}")
    return HttpProxy(host, port, unquote_to_bytes(login))


def open_connection(host: str, port: int, proxy: HttpProxy | None, timeout_s: float) -> socket.socket:
    """Return a socket that is connected to `host`, through `proxy` if there is one. The proxy resolves the name.

    The client must be the first to send. Raise OSError on failure, which is a ProxyError if there is a proxy.
    """
    if proxy is None:
        return socket.create_connection((host, port), timeout_s)
    target = format_host_port(host.encode("idna").decode(), port)
    try:
        tunnel = socket.create_connection((proxy.host, proxy.port), timeout_s)
    except OSError as error:
        reason = error.strerror or error
        raise ProxyError(f"the proxy {proxy} cannot be reached: {reason}; check the setting proxy") from None
    try:
        status = _request_tunnel(tunnel, target, proxy.login)
    except (OSError, http.client.HTTPException) as error:
        tunnel.close()
        raise ProxyError(
            f"the proxy {proxy} has not answered the request for {target} ({type(error).__name__}); check that it is "
            "an HTTP proxy, and that it can reach the server"
        ) from None
    if not http.client.OK <= status < http.client.MULTIPLE_CHOICES:
        tunnel.close()
        raise ProxyError(f"the proxy {proxy} {_explain_status(status, target, has_login=bool(proxy.login))}")
    return tunnel


def _request_tunnel(tunnel: socket.socket, target: str, login: bytes) -> int:
    """Send CONNECT and return the response's status, which `HTTPConnection.set_tunnel` would not reveal."""
    request = f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n"
    if login:
        request += f"Proxy-Authorization: Basic {base64.b64encode(login).decode()}\r\n"
    tunnel.sendall(f"{request}\r\n".encode())
    with http.client.HTTPResponse(tunnel, method="CONNECT") as response:
        response.begin()
        return response.status


def _explain_status(status: int, target: str, *, has_login: bool) -> str:
    # tinyproxy answers a wrong password with 401.
    if status in (http.client.PROXY_AUTHENTICATION_REQUIRED, http.client.UNAUTHORIZED):
        if has_login:
            return f"rejects the user or the password ({status}); check them, and that it offers Basic authentication"
        return f"requires a login ({status}); set proxy to http://user:password@host:port"
    if status == http.client.FORBIDDEN:
        return f"forbids connections to {target} (403); ask its administrator to allow them, or serve on port 443"
    return f"cannot connect to {target} ({status}); check the address, and that the server runs"

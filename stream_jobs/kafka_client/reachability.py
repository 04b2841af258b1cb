"""Probe whether the message log is reachable before kafka-python connects.

kafka-python would retry for its whole timeout and then not give the reason. With TLS, the probe sends one ApiVersions
request, because a server reports a rejected certificate only then. Without TLS it sends nothing.

Limits: one connection per server, with CONNECT_TIMEOUT_S to connect and TLS_TIMEOUT_S for each step of TLS.
"""

from __future__ import annotations

import contextlib
import socket
import ssl

from edgewater.errors import RetryError, SettingsError, quote_value
from edgewater.tls.handshake_errors import explain_tls_error
from edgewater.tls.sockets import start_tls

__all__ = ["probe_servers", "server_uses_tls"]

CONNECT_TIMEOUT_S = 2.0
TLS_TIMEOUT_S = 5.0
_API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000001 ffff")
"""An ApiVersions request: length, API key 18, version 0, correlation id, and no client id."""


def probe_servers(bootstrap_servers: str, context: ssl.SSLContext | None) -> None:
    """Return as soon as one server is reachable. Otherwise raise OSError (not listening) or RetryError (TLS failed)."""
    failure: OSError | RetryError | None = None
    for host, port in _parse_addresses(bootstrap_servers):
        try:
            with contextlib.closing(socket.create_connection((host, port), timeout=CONNECT_TIMEOUT_S)) as plain:
                if context is not None:
                    _probe_tls(plain, context, host, f"the log at {host}:{port}")
        except (OSError, RetryError) as error:
            failure = error
        else:
            return
    if failure is not None:
        raise failure


def _parse_addresses(bootstrap_servers: str) -> list[tuple[str, int]]:
    addresses = []
    for server in bootstrap_servers.split(","):
        host, _, port = server.strip().rpartition(":")
        try:
            addresses.append((host.strip("[]"), int(port)))
        except ValueError:
            raise SettingsError(f"bootstrap_servers is {quote_value(bootstrap_servers)}; write host:port,...") from None
    return addresses


def _probe_tls(plain: socket.socket, context: ssl.SSLContext, host: str, description: str) -> None:
    try:
        secure = start_tls(plain, context, host, TLS_TIMEOUT_S)
    except (OSError, ValueError) as error:
        raise RetryError(f"{description} cannot be reached over TLS: {explain_tls_error(error)}") from error
    with contextlib.closing(secure):
        try:
            secure.sendall(_API_VERSIONS)
            if secure.recv(1):
                return
        except ssl.SSLError as error:
            raise RetryError(f"{description} cannot be reached over TLS: {explain_tls_error(error)}") from error
        except ConnectionError:
            pass
    raise RetryError(
        f"{description} closed the connection after receiving our certificate; set identity to that of a service "
        "(common name service:...), and check the log's own standard error"
    )


def server_uses_tls(bootstrap_servers: str) -> bool:
    """Return True if one of the servers responds to a TLS handshake. Call this after a plaintext connection failed."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Verification is off because no data is sent or trusted. This only detects the protocol.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    for address in _parse_addresses(bootstrap_servers):
        try:
            plain = socket.create_connection(address, timeout=CONNECT_TIMEOUT_S)
            start_tls(plain, context, address[0], CONNECT_TIMEOUT_S).close()
        except ssl.SSLError as error:
            if "ALERT" in (error.reason or ""):
                return True
        except OSError:
            continue
        else:
            return True
    return False

"""Test whether a server uses TLS, and whether it serves a client that has no certificate or user name.

The probe performs a TLS handshake, then sends a Kafka ApiVersions request or runs `mqtt_probe.py`. PostgreSQL's
protocol starts in plain text, so there it asks for TLS, and checks that a client which does not ask is refused.
"""

import socket
import ssl
import struct
from dataclasses import replace

from edgewater.tls.sockets import start_tls

from .evidence import ServerPort
from .mqtt_probe import RESPONSE_TIMEOUT_S, probe_broker

_API_VERSIONS = struct.pack(">ihhih", 10, 18, 0, 7, -1)
"""A Kafka ApiVersions request (version 0, correlation id 7, no client id): a length prefix and 10 bytes."""
_POSTGRES_SSL_REQUEST = struct.pack(">ii", 8, 80877103)
_POSTGRES_STARTUP = struct.pack(">ihh", 31, 3, 0) + b"user\0edgewater-doctor\0\0"
_POSTGRES_REPLY_BYTES_MAX = 1000
_CONSOLE_START_S = 30.0
"""An unused console starts only when the probe connects, which takes many seconds on a small machine."""


def _anonymous_context() -> ssl.SSLContext:
    """Return a TLS context that has no client certificate and accepts any server certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def speaks_tls(host: str, port: int, handshake_timeout_s: float) -> bool | None:
    """Return whether the server responds with TLS, even if only to reject the client, or None if it is unreachable."""
    try:
        plain = socket.create_connection((host, port), timeout=RESPONSE_TIMEOUT_S)
    except OSError:
        return None
    try:
        start_tls(plain, _anonymous_context(), host, handshake_timeout_s).close()
    except ssl.SSLError as error:
        # A TLS server rejects a client with an alert. Any other error means that the server does not use TLS.
        return "ALERT" in (error.reason or "")
    except OSError:
        return False
    return True


def _kafka_serves_anonymous(host: str, port: int, context: ssl.SSLContext | None) -> bool | None:
    """Return whether a Kafka-protocol server answers an anonymous ApiVersions request, or None if that is unknown."""
    try:
        connection: socket.socket = socket.create_connection((host, port), timeout=RESPONSE_TIMEOUT_S)
    except OSError:
        return None
    try:
        if context is not None:
            connection = start_tls(connection, context, host, RESPONSE_TIMEOUT_S)
        with connection:
            connection.sendall(_API_VERSIONS)
            response = connection.recv(8)
    except TimeoutError:
        return None  # A server that refuses a client closes the connection. This one has stalled.
    except OSError:
        return False
    return len(response) == 8 and response[4:] == struct.pack(">i", 7)


def _postgres_requires_tls(host: str, port: int) -> bool | None:
    """Return whether a PostgreSQL server offers TLS and refuses plain text, or None if it does not answer as one."""
    try:
        with socket.create_connection((host, port), timeout=RESPONSE_TIMEOUT_S) as connection:
            connection.sendall(_POSTGRES_SSL_REQUEST)
            offer = connection.recv(1)
            if offer != b"S":
                return False if offer == b"N" else None
            start_tls(connection, _anonymous_context(), host, RESPONSE_TIMEOUT_S).close()

        with socket.create_connection((host, port), timeout=RESPONSE_TIMEOUT_S) as connection:
            connection.sendall(_POSTGRES_STARTUP)
            # A server that allows plain text asks for the password, where this one sends an error.
            return connection.recv(_POSTGRES_REPLY_BYTES_MAX).startswith(b"E")
    except OSError:
        return None


def probe_server(
    kind: str, part: str, host: str, port: int, *, elsewhere: bool, seems_plain: bool = False
) -> ServerPort:
    """Connect to `host`:`port` as an anonymous client and return the result.

    With `seems_plain`, plain text is tried first, because a broker or log without TLS raises an alert for a handshake.
    """
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    server = ServerPort(kind=kind, part=part, address=address, elsewhere=elsewhere)
    if seems_plain and (probed := _probe_access(server, host, port, tls=False)).admits:
        return probed

    timeout_s = _CONSOLE_START_S if part == "console" else RESPONSE_TIMEOUT_S
    tls = _postgres_requires_tls(host, port) if kind == "postgres" else speaks_tls(host, port, timeout_s)
    if tls is None:
        return replace(server, words="does not answer")
    return _probe_access(server, host, port, tls=tls)


def _probe_access(server: ServerPort, host: str, port: int, *, tls: bool) -> ServerPort:
    context = _anonymous_context() if tls else None
    admits = overhears = None
    words = ""
    if server.kind == "mqtt":
        admits, overhears, words = probe_broker(host, port, context)
    elif server.kind == "log":
        admits = _kafka_serves_anonymous(host, port, context)
        if admits is None:
            # A stalled server leaves a TLS handshake unanswered too, which does not show that it has no TLS.
            return replace(server, tls=tls or None, words="does not answer")
    return replace(server, tls=tls, admits=admits, overhears=overhears, words=words)

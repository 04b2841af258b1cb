"""What a server gives an anonymous client: does it speak TLS, does it serve who shows no certificate and no name?

It makes a TLS handshake, and one request that changes nothing.
"""

from __future__ import annotations

import socket
import ssl
import struct

from edgewater.tls.sockets import secured

from .evidence import ServerPort
from .mqtt_probe import ANSWER_S, visit

__all__ = ["probe"]

_API_VERSIONS = struct.pack(">ihhih", 10, 18, 0, 7, -1)
"""Kafka's first question, version 0, correlation 7, without a client id: its length, then 10 bytes."""


def _anybody() -> ssl.SSLContext:
    """A context without a certificate of its own that takes whatever the server shows."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def speaks_tls(host: str, port: int) -> bool | None:
    """Whether the server answers a TLS handshake, also with a refusal; None: it cannot be reached."""
    try:
        plain = socket.create_connection((host, port), timeout=ANSWER_S)
    except OSError:
        return None
    try:
        secured(plain, _anybody(), host, ANSWER_S).close()
    except ssl.SSLError as error:
        # An alert is TLS' own way to refuse; anything else was no TLS.
        return "ALERT" in (error.reason or "")
    except OSError:
        return False
    return True


def _log_serves(host: str, port: int, context: ssl.SSLContext | None) -> bool | None:
    """Whether a server of Kafka's protocol tells an anonymous client what it can do."""
    try:
        connection: socket.socket = socket.create_connection((host, port), timeout=ANSWER_S)
    except OSError:
        return None
    try:
        if context is not None:
            connection = secured(connection, context, host, ANSWER_S)
        with connection:
            connection.sendall(_API_VERSIONS)
            answer = connection.recv(8)
    except OSError:
        return False
    return len(answer) == 8 and answer[4:] == struct.pack(">i", 7)


def probe(kind: str, part: str, host: str, port: int, *, elsewhere: bool) -> ServerPort:
    """What becomes of an anonymous client at `host`:`port`."""
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    tls = speaks_tls(host, port)
    if tls is None:
        return ServerPort(kind=kind, part=part, address=address, elsewhere=elsewhere, words="does not answer")
    context = _anybody() if tls else None
    admits, overhears, words = None, None, ""
    if kind == "mqtt":
        admits, overhears, words = visit(host, port, context)
    elif kind == "log":
        admits = _log_serves(host, port, context)
    return ServerPort(
        kind=kind,
        part=part,
        address=address,
        elsewhere=elsewhere,
        tls=tls,
        admits=admits,
        overhears=overhears,
        words=words,
    )

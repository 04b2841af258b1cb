"""Start TLS on a socket and close the socket if that fails, which MQTT libraries neglect to do."""

from __future__ import annotations

import socket
import ssl


def start_tls(plain: socket.socket, context: ssl.SSLContext, host: str, timeout_s: float) -> ssl.SSLSocket:
    """Perform a TLS handshake with `host` over `plain`, verifying its certificate, and return the TLS socket.

    Each step of the handshake waits up to `timeout_s`. If OSError or ValueError is raised, the socket has been closed.
    """
    try:
        secure = context.wrap_socket(plain, server_hostname=host, do_handshake_on_connect=False)
    except (OSError, ValueError):
        plain.close()
        raise
    try:
        secure.settimeout(timeout_s)
        secure.do_handshake()
    except (OSError, ValueError):
        secure.close()
        raise
    return secure

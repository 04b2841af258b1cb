"""A TLS connection over a socket, closed when it cannot be made (MQTT libraries leave it open).

**Delivery**: nothing is sent but the handshake. **Bounds**: each step of the handshake waits `timeout_s`.
"""

from __future__ import annotations

import socket
import ssl

__all__ = ["secured"]


def secured(plain: socket.socket, context: ssl.SSLContext, host: str, timeout_s: float) -> ssl.SSLSocket:
    """`plain` with TLS to `host`, whose certificate is checked; after OSError or ValueError it is closed."""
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

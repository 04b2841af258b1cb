"""A paho client that connects once and never reconnects or resends.

`timeout_s` applies to the TCP connect and to the TLS handshake.
"""

from __future__ import annotations

import secrets
import socket
import ssl

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion

from edgewater.tls.sockets import start_tls

__all__ = ["OneShotMqttClient"]


class OneShotMqttClient(paho.Client):
    """An MQTT 3.1.1 client with a clean session. It uses TLS if `context` is given. `name` prefixes its client id."""

    def __init__(self, name: str, context: ssl.SSLContext | None, timeout_s: float) -> None:
        self.id = f"{name}-{secrets.token_hex(6)}"
        super().__init__(CallbackAPIVersion.VERSION2, client_id=self.id, clean_session=True, reconnect_on_failure=False)
        self.connect_timeout = timeout_s
        if context is not None:
            self.tls_set_context(context)

    def _ssl_wrap_socket(self, tcp_sock: socket.socket) -> ssl.SSLSocket:
        """Close the socket if the handshake fails. paho would leave that to the garbage collector."""
        assert self._ssl_context is not None, "called for TLS only"
        return start_tls(tcp_sock, self._ssl_context, self._host, self.connect_timeout)

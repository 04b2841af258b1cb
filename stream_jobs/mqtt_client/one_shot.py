"""paho as this room uses it: a client that connects once.

**Delivery**: nothing is sent again. **Bounds**: `timeout_s` to connect, and to agree on TLS.
"""

from __future__ import annotations

import secrets
import socket
import ssl

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion

from edgewater.tls.sockets import secured

__all__ = ["MqttClient"]


class MqttClient(paho.Client):
    """Clean session, MQTT 3.1.1, with TLS where there is a `context`. `name` begins its client id."""

    def __init__(self, name: str, context: ssl.SSLContext | None, timeout_s: float) -> None:
        self.id = f"{name}-{secrets.token_hex(6)}"
        super().__init__(CallbackAPIVersion.VERSION2, client_id=self.id, clean_session=True, reconnect_on_failure=False)
        self.connect_timeout = timeout_s
        if context is not None:
            self.tls_set_context(context)

    def _ssl_wrap_socket(self, tcp_sock: socket.socket) -> ssl.SSLSocket:
        """Paho would leave the socket of a handshake that fails to the collector."""
        assert self._ssl_context is not None, "called for TLS only"
        return secured(tcp_sock, self._ssl_context, self._host, self.connect_timeout)

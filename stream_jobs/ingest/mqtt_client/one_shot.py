"""A paho client that connects once and never reconnects or resends.

`timeout_s` applies to the TCP connect and to the TLS handshake.
"""

import secrets
import ssl

from edgewater.tls.paho_adapter import BasePahoClient


class OneShotMqttClient(BasePahoClient):
    """An MQTT client with a clean session. It uses TLS if `context` is given. `name` prefixes its client id."""

    def __init__(self, name: str, context: ssl.SSLContext | None, timeout_s: float, *, version_5: bool = False) -> None:
        self.id = f"{name}-{secrets.token_hex(6)}"
        # paho numbers the protocol versions as the CONNECT packet does, and starts clean by default.
        protocol = 5 if version_5 else 4
        super().__init__(
            self.id, tls=context, connect_timeout_s=timeout_s, protocol=protocol, reconnect_on_failure=False
        )

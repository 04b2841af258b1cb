"""Mutual TLS for the log's client connections.

Only services are accepted (common name `service:...`). Devices have certificates from the same CA but are rejected.

Limits: a handshake times out after HANDSHAKE_S, or is evicted earlier (see `tls_admission.py`).
"""

import asyncio
import ssl
from collections.abc import Callable

from edgewater.tls.handshake_errors import explain_tls_error
from edgewater.tls.service_context import common_name
from edgewater_server.brokers.tls_transport import TlsProtocol

from .client_violations import ViolationKind
from .connection import KafkaConnection
from .tls_admission import TlsAdmission

SERVICE_NAME_PREFIX = "service:"
"""The prefix of a service's common name. A device id cannot contain a colon."""
HANDSHAKE_S = 5.0


class TlsServerProtocol(TlsProtocol):
    """Admits one client, then passes its decrypted bytes to a `KafkaConnection`."""

    def __init__(self, admission: TlsAdmission, connection_factory: Callable[[], KafkaConnection]) -> None:
        super().__init__(admission.context, admission.shared, admission.loop)
        self._admission = admission
        self._connection_factory = connection_factory
        self._peer = ""
        self._deadline: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Admit the connection, and start the handshake timeout."""
        super().connection_made(transport)
        peer = transport.get_extra_info("peername")
        self._peer = f"{peer[0]}:{peer[1]}" if peer else "an unknown address"
        if not self._admission.admit(self):
            limit = self._admission.connections.settings.connections_max
            self.reject(ViolationKind.REFUSED, f"refused: connections_max of {limit} are open")
            return
        self._deadline = self.loop.call_later(
            HANDSHAKE_S,
            self.reject,
            ViolationKind.STALLED,
            f"closed: its TLS handshake took longer than {HANDSHAKE_S:g} s",
        )

    def connection_lost(self, error: Exception | None) -> None:
        self._unregister_handshake()
        super().connection_lost(error)

    def _unregister_handshake(self) -> None:
        self._admission.handshakes.pop(self, None)
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def accept(self) -> KafkaConnection | None:
        name = common_name(self.ssl_object.getpeercert())
        if not name.startswith(SERVICE_NAME_PREFIX):
            self.reject(
                ViolationKind.UNIDENTIFIED,
                f"closed: its certificate is that of {name!r}; "
                f"the log accepts only services ({SERVICE_NAME_PREFIX}...), and "
                "devices connect to the MQTT broker",
            )
            return None
        self._unregister_handshake()
        return self._connection_factory()

    def reject(self, kind: ViolationKind, reason: str) -> None:
        """Report a violation and close the connection, first sending any TLS alert that explains why."""
        self._unregister_handshake()
        self._admission.connections.report_violation(kind, f"connection from {self._peer} {reason}", self.loop.time())
        self.flush()
        self.socket_transport.close()

    def reject_plain_text(self, start: bytes) -> None:
        self.reject(
            ViolationKind.UNIDENTIFIED,
            f"closed: {start!r} is not TLS; the client needs a certificate (security.protocol=SSL)",
        )

    def reject_handshake(self, error: ssl.SSLError) -> None:
        self.reject(ViolationKind.UNIDENTIFIED, f"closed: {explain_tls_error(error)}")

    def reject_record(self, error: ssl.SSLError) -> None:
        self.reject(ViolationKind.MALFORMED, f"closed: what it sent cannot be decrypted ({error.reason})")

"""Accept TLS connections with client certificates for the embedded broker, and reload certificates without a restart.

Guarantees: `trust` is a counter that increases whenever the CA certificates or revocation lists change. The broker must
close connections that were accepted with an older value.

Limits: a handshake times out after HANDSHAKE_TIMEOUT_S.
"""

import asyncio
import logging
import ssl
from collections.abc import Callable
from pathlib import Path

from edgewater.errors import SettingsError
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY, REVOKED, server_context
from edgewater.tls.service_context import common_name
from edgewater_server.brokers.tls_transport import TlsProtocol

from .connection import ClientConnection, Credentials
from .handshake_errors import NO_TLS_ADVICE, classify_handshake_error, explain_client_handshake_error
from .packet_stream import READ_BYTES
from .refused_clients import RefusalKind
from .wire.incoming import CONNECT

_log = logging.getLogger(__name__)
HANDSHAKE_TIMEOUT_S = 30.0
ALERT_FLUSH_S = 0.5
"""After a failed handshake, the connection stays open this long, because a reset could overtake the TLS alert."""


class TlsListener:
    """The state that the connections of the broker's TLS port share."""

    def __init__(
        self,
        directory: Path,
        create_connection: Callable[[Credentials], ClientConnection],
        report_refusal: Callable[[str, str, RefusalKind], None],
        *,
        require_certificate: bool,
    ) -> None:
        """Raise SettingsError if `directory` has no certificate. `report_refusal` gets the address and the reason."""
        self._directory = directory
        self.create_connection = create_connection
        self.report_refusal = report_refusal
        self._require_certificate = require_certificate
        self._versions: dict[str, FileVersion] = {}
        self._pending_changes: set[str] = set()
        self.trust = 0
        self.read_buffer = memoryview(bytearray(READ_BYTES))
        self._poll_changed_files()
        self.context = self._load_context()

    def create_protocol(self) -> TlsProtocol:
        return _TlsClient(self)

    def _poll_changed_files(self) -> set[str]:
        """Return the names of the files that have changed since the last call."""
        versions = {name: file_version(self._directory / name) for name in (KEY, CERTIFICATE, AUTHORITIES, REVOKED)}
        changed = {name for name, version in versions.items() if version != self._versions.get(name)}
        self._versions = versions
        return changed

    def reload(self) -> None:
        """Use the files for new connections, if they have changed and are valid."""
        changed = self._poll_changed_files()
        if not changed:
            return

        self._pending_changes |= changed
        try:
            self.context = self._load_context()
        except SettingsError as error:
            # The update is incomplete. Writing the remaining files will trigger another reload.
            _log.warning("the previous certificates stay in use: %s", error)
            return

        if self._pending_changes & {AUTHORITIES, REVOKED}:
            self.trust += 1
        _log.info("new connections use the changed %s", ", ".join(sorted(self._pending_changes)))
        self._pending_changes.clear()

    def _load_context(self) -> ssl.SSLContext:
        context = server_context(self._directory)
        if not self._require_certificate:
            # A certificate that is presented is still verified.
            context.verify_mode = ssl.CERT_OPTIONAL
        return context


class _TlsClient(TlsProtocol):
    """The TLS layer of one connection."""

    def __init__(self, listener: TlsListener) -> None:
        super().__init__(listener.context, listener.read_buffer, asyncio.get_running_loop())
        self._listener = listener
        self._trust = listener.trust

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._deadline = self.loop.call_later(HANDSHAKE_TIMEOUT_S, self.socket_transport.abort)

    def connection_lost(self, error: Exception | None) -> None:
        self._deadline.cancel()
        super().connection_lost(error)

    def accept(self) -> ClientConnection:
        self._deadline.cancel()
        certificate = self.ssl_object.getpeercert()
        name = None if certificate is None else common_name(certificate)
        return self._listener.create_connection(Credentials(uses_tls=True, certificate_name=name, trust=self._trust))

    def reject_plain_text(self, start: bytes) -> None:
        kind = RefusalKind.UNKNOWN_CLIENT if start[0] == CONNECT else RefusalKind.STRANGER
        self._report(f"failed the TLS handshake: {NO_TLS_ADVICE}", kind)
        self.socket_transport.close()

    def reject_handshake(self, error: ssl.SSLError) -> None:
        self._report(
            f"failed the TLS handshake: {explain_client_handshake_error(error)}", classify_handshake_error(error)
        )
        self.loop.call_later(ALERT_FLUSH_S, self.socket_transport.close)

    def reject_record(self, error: ssl.SSLError) -> None:
        self._report(f"sent data that cannot be decrypted ({error.reason})", RefusalKind.CUT_OFF)
        self.socket_transport.abort()

    def _report(self, reason: str, kind: RefusalKind) -> None:
        peer = self.socket_transport.get_extra_info("peername")
        self._listener.report_refusal(str(peer[0]) if peer else "an unknown address", reason, kind)

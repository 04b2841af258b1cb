"""Provide the host names and the TLS certificate of a console that other machines can reach.

    DIR/ca         the stack's CA, which `edgewater up --host` also uses
    DIR/console    the console's key and certificate; clients can trust its `authorities.pem`

Missing files are created. This machine's addresses are checked every REFRESH_INTERVAL_S, and a new certificate applies
to the connections that are opened after it was issued.
"""

import ssl
import time
from collections.abc import Sequence
from pathlib import Path

from edgewater.tls.certificate_names import CONSOLE_SERVICE
from edgewater.tls.enrollment_messages import parse_ca_url
from edgewater.tls.identity import read_certificate_info, server_context
from edgewater_server.fleet.ca.authority import validate_hosts
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.fleet.ca.machine_addresses import machine_names
from edgewater_server.fleet.ca.stack_ca import open_stack_ca

from .addresses import list_reachable_addresses
from .security_middleware import LOOPBACK_NAMES

REFRESH_INTERVAL_S = 10.0
_RENEW_AT_FRACTION = 0.8
"""`edgewater ca serve` renews at two thirds of a certificate's lifetime. This is the fallback if it is not running."""


class RemoteAccess:
    """Maintains the certificate of the console that serves the stack in `directory` and listens on `host`.

    The certificate also has `public_names`, by which clients reach the console through a forwarded port.
    """

    def __init__(self, directory: Path, host: str, public_names: Sequence[str] = ()) -> None:
        self._authority = open_stack_ca(directory)
        self._folder = directory / "console"
        self._host = host
        self._public_names = public_names
        self._next_refresh_s = 0.0
        self.names: list[str] = []
        """The host names and addresses in the certificate, the preferred one first."""
        self.refresh()

    def refresh(self) -> None:
        """Issue a new certificate if this machine's addresses have changed, or if it is revoked or out of date."""
        if time.monotonic() < self._next_refresh_s:
            return
        self._next_refresh_s = time.monotonic() + REFRESH_INTERVAL_S
        url = self._authority.store.setting("url")
        configured = [*([parse_ca_url(url)[0]] if url else []), *self._public_names]
        names = list(
            dict.fromkeys(
                validate_hosts([*list_reachable_addresses(self._host), *machine_names(), *configured, *LOOPBACK_NAMES])
            )
        )

        folders = CertificateFolders(self._authority)
        now_s = int(time.time())
        is_due = folders.needs_certificate(CONSOLE_SERVICE, names, self._folder) or not self._is_current(now_s)
        if is_due and folders.can_replace(self._folder, now_s):
            folders.issue(CONSOLE_SERVICE, names, self._folder, "", now_s)
        self.names = names

    def _is_current(self, now_s: int) -> bool:
        certificate = read_certificate_info(self._folder)
        return certificate.from_s <= now_s <= certificate.time_at_fraction(_RENEW_AT_FRACTION)

    def create_tls_context(self) -> ssl.SSLContext:
        """Return a server context that requests no client certificate, because users sign in with a password."""
        context = server_context(self._folder)
        context.verify_mode = ssl.CERT_NONE
        return context

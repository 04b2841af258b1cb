"""Issue and renew the certificate of the CA's own HTTPS server.

It is always signed by the oldest trusted CA, because every client trusts that one and tokens pin it. It also names
the hosts that devices were given earlier (see `given_hosts.py`).

Its files need no backup. They are recreated at each start, after two thirds of the certificate's lifetime, and whenever
the CAs or this machine's addresses change, or the clock goes back to before the certificate's start.
"""

import ssl
import threading
import time
from collections.abc import Callable, Sequence

from edgewater.tls.certificate_names import CA_SERVICE
from edgewater.tls.identity_files import CERTIFICATE, KEY, make_identity_folder, replace_file

from .authority import CertificateAuthority
from .given_hosts import list_given_hosts, record_given_host
from .rotation import RENEWAL_FRACTION
from .x509 import derive_public_key, generate_key

CHECK_INTERVAL_S = 0.5
LIFE_S = 30 * 24 * 3600


class CaServerCertificate:
    """Provides the TLS context of a server that is reachable under the names that `hosts` returns. Thread-safe."""

    def __init__(self, authority: CertificateAuthority, hosts: Callable[[], Sequence[str]]) -> None:
        self._authority = authority
        self._hosts = hosts
        self._folder = authority.directory / "server"
        self._lock = threading.Lock()
        self._context: ssl.SSLContext | None = None
        self._issued_for: tuple[str, Sequence[str]] = ("", ())
        self._next_check_s = self._due_s = 0.0
        self._from_s = self._until_s = 0
        record_given_host(authority.store)

    def context(self) -> ssl.SSLContext:
        """Return the TLS context for the next connection, renewing the certificate first if necessary."""
        with self._lock:
            now_s = time.monotonic()
            if self._context is None or now_s >= self._next_check_s:
                self._next_check_s = now_s + CHECK_INTERVAL_S
                hosts = [*dict.fromkeys([*self._hosts(), *list_given_hosts(self._authority.store)])]
                current = (self._authority.authorities, hosts)
                is_due = not self._from_s <= time.time() < self._due_s
                if self._context is None or current != self._issued_for or is_due:
                    self._context = self._create_context(hosts)
                    self._issued_for = current
            return self._context

    def _create_context(self, hosts: Sequence[str]) -> ssl.SSLContext:
        make_identity_folder(self._folder)
        key = generate_key()
        now_s = int(time.time())
        signer = self._authority.signer(self._authority.trusted[0])
        issued = signer.issue(CA_SERVICE, hosts, derive_public_key(key), now_s, LIFE_S, self._until_s)
        replace_file(self._folder / KEY, key)
        replace_file(self._folder / CERTIFICATE, issued.pem)

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        # Disable session resumption, which would skip verifying the client's certificate again.
        context.num_tickets = 0
        context.options |= ssl.OP_NO_TICKET
        context.load_cert_chain(self._folder / CERTIFICATE, self._folder / KEY)
        context.load_verify_locations(cadata=self._authority.authorities)
        # Clients that enroll have no certificate yet. A certificate that is presented is still verified.
        context.verify_mode = ssl.CERT_OPTIONAL

        self._from_s, self._until_s = issued.from_s, issued.until_s
        self._due_s = issued.from_s + RENEWAL_FRACTION * (issued.until_s - issued.from_s)
        return context

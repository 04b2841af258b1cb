"""The certificate that the CA's own server shows, made by itself.

It is always of the oldest CA that is trusted: everybody knows that one, and tokens name it.

Its files may be lost: they are made anew, as at two thirds of its life, and when the CAs or this machine's addresses
change.
"""

from __future__ import annotations

import ssl
import threading
import time
from collections.abc import Callable, Sequence

from edgewater.system.durable_folders import make_folder
from edgewater.tls.enrollment_messages import CA_SERVICE
from edgewater.tls.identity_files import CERTIFICATE, KEY, replace_file

from .authority import Authority
from .rotation import RENEWED_AT
from .x509 import new_key, public_key_of

__all__ = ["ServerIdentity"]

LOOK_S = 0.5
LIFE_S = 30 * 24 * 3600


class ServerIdentity:
    """For a server that is reached under what `hosts` says; any thread may use it."""

    def __init__(self, authority: Authority, hosts: Callable[[], Sequence[str]]) -> None:
        self._authority = authority
        self._hosts = hosts
        self._folder = authority.directory / "server"
        self._lock = threading.Lock()
        self._context: ssl.SSLContext | None = None
        self._made_for: tuple[list[int], Sequence[str]] = ([], ())
        self._look_at_s = self._due_s = 0.0

    def context(self) -> ssl.SSLContext:
        """For the next connection."""
        with self._lock:
            now_s = time.monotonic()
            if self._context is None or now_s >= self._look_at_s:
                self._look_at_s = now_s + LOOK_S
                now = (self._authority.trusted, self._hosts())
                if self._context is None or now != self._made_for or time.time() >= self._due_s:
                    self._context, self._made_for = self._make(*now), now
            return self._context

    def _make(self, trusted: Sequence[int], hosts: Sequence[str]) -> ssl.SSLContext:
        make_folder(self._folder)
        key, now_s = new_key(), int(time.time())
        made = self._authority.signer(trusted[0]).issue(CA_SERVICE, hosts, public_key_of(key), now_s, LIFE_S)
        self._due_s = made.from_s + RENEWED_AT * (made.until_s - made.from_s)
        replace_file(self._folder / KEY, key)
        replace_file(self._folder / CERTIFICATE, made.pem)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        # One request a connection: nobody comes back with a session, whose certificate would not be checked again.
        context.num_tickets = 0
        context.options |= ssl.OP_NO_TICKET
        context.load_cert_chain(self._folder / CERTIFICATE, self._folder / KEY)
        context.load_verify_locations(cadata=self._authority.authorities)
        # Anonymous clients with a token have none yet; who comes with one has it checked.
        context.verify_mode = ssl.CERT_OPTIONAL
        return context

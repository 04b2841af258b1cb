"""What a console needs that other machines reach: the names that it has there, and a certificate of the stack's CA.

    DIR/ca         the CA, which `edgewater up --host` has too
    DIR/console    the console's key and certificate; browsers and programs may be told to trust `authorities.pem`

**Delivery**: what is missing is made anew; connections that come after that have it. **Bounds**: this machine's
addresses are looked at every LOOK_S.
"""

from __future__ import annotations

import ssl
import time
from pathlib import Path

from edgewater.tls.enrollment_messages import host_and_port
from edgewater.tls.identity import holder_of, server_context
from edgewater_server.ca.authority import Authority, checked_hosts
from edgewater_server.ca.database import DATABASE
from edgewater_server.ca.local_certificates import CERTIFICATE_LIFE_S, Folders
from edgewater_server.ca.machine_addresses import machine_names
from edgewater_server.console.addresses import addresses

from .security_middleware import HERE

__all__ = ["ForOthers"]

LOOK_S = 10.0
_RENEWED_AT = 0.8
"""`edgewater ca serve` renews at two thirds of a certificate's life; a console may be without one."""


class ForOthers:
    """Of the stack in `directory`, whose console listens at `host`."""

    def __init__(self, directory: Path, host: str) -> None:
        if not (directory / "ca" / DATABASE).exists():
            Authority.create(directory / "ca", CERTIFICATE_LIFE_S, int(time.time())).close()
        self._authority = Authority(directory / "ca")
        self._folder = directory / "console"
        self._host = host
        self._look_at_s = 0.0
        self.names: list[str] = []
        """The best one first."""
        self.look()

    def look(self) -> None:
        """Have names and certificate follow this machine's addresses."""
        if time.monotonic() < self._look_at_s:
            return
        self._look_at_s = time.monotonic() + LOOK_S
        url = self._authority.store.setting("url")
        named = [host_and_port(url)[0]] if url else []
        names = list(dict.fromkeys(checked_hosts([*addresses(self._host), *machine_names(), *named, *HERE])))
        folders = Folders(self._authority)
        if folders.hosts(self._folder) != names or holder_of(self._folder).at(_RENEWED_AT) < time.time():
            folders.issue("service:console", names, self._folder, "", int(time.time()))
        self.names = names

    def context(self) -> ssl.SSLContext:
        """For clients without certificates: people sign in."""
        found = server_context(self._folder)
        found.verify_mode = ssl.CERT_NONE
        return found

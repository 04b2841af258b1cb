"""Make a TLS client refuse a server whose certificate is revoked, or belongs to another of Edgewater's services.

The check is part of the SSL context, so it applies to every library that is given the context. It runs at the end of
the handshake, before the client can send anything. It is repeated while a connection is in use, because whoever has
stolen a server's key would never close the connection.

OpenSSL's own check of revocation lists is not used. It rejects every server if a list is dated after the client's
clock, or if the server's CA has no list. A device could then neither connect nor fetch a better list.

Guarantees: a list that is missing, damaged or out of date never causes a refusal.

Limits: the lists are trusted like the file of CAs beside them, so their signatures are not verified.
"""

from __future__ import annotations

import functools
import logging
import ssl
import time
import weakref
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from edgewater.errors import DecodeError, quote_value
from edgewater.system.files.file_versions import FileVersion, file_version

from .certificate import CertificateId, is_revoked, parse_certificate_id
from .certificate_names import AUTHORITY_PREFIX, BUILT_IN_SERVICES, CA_SERVICE, CONTROLLER_SERVICE
from .handshake_errors import ServerRefusedError
from .identity_files import ALLOWED_SERVERS, REVOKED

RECHECK_INTERVAL_S = 1.0

_EXACT_SERVICES = (CA_SERVICE, CONTROLLER_SERVICE)
"""These receive tokens and secrets, and cannot run under another name."""

log = logging.getLogger("edgewater.identity")


def create_anonymous_context(service: str | None, ca_file: Path | None = None) -> ssl.SSLContext:
    """Return a context without a client certificate, which trusts `ca_file` or else the system's CAs.

    The revocation list is expected beside the file of CAs. Raise OSError if `ca_file` cannot be used.
    """
    context = ssl.create_default_context(cafile=ca_file)
    # Python 3.13 sets this flag, which refuses many home-made CAs, such as those without a key usage. The chain and the
    # host name are verified without it too, as in the contexts of an identity.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if ca_file is None:
        paths = ssl.get_default_verify_paths()  # This follows SSL_CERT_FILE.
        ca_file = Path(paths.cafile or paths.openssl_cafile)
    ServerCheck(service, (ca_file.absolute().parent,)).install(context)
    return context


@dataclass(frozen=True, slots=True)
class ServerCheck:
    """A client's requirements for a server whose chain and host name OpenSSL has verified."""

    service: str | None
    """The name that the server should have, or None if the client may talk to any server, as a webhook does."""
    folders: tuple[Path, ...]
    """The folders that may have a revocation list and a list of allowed servers."""

    def install(self, context: ssl.SSLContext) -> None:
        """Apply this check to all connections that are made with `context`."""
        _check_by_context[context] = self
        context.sslsocket_class = _CheckedSocket
        context.sslobject_class = _CheckedObject

    def check_revocation(self, server: CertificateId) -> None:
        """Raise ServerRefusedError if a revocation list has the certificate."""
        has_list = False
        for folder in self.folders:
            path = folder / REVOKED
            revoked = _look_up_revocation(path, file_version(path), server)
            if revoked:
                raise ServerRefusedError(
                    f"its certificate for {quote_value(server.name)} was revoked, according to {path}; if the server "
                    "is yours, issue a new certificate for it"
                )
            has_list = has_list or revoked is not None
        if self.folders and not has_list and _is_from_our_ca(server):
            _warn_once(
                f"a revoked server would be accepted, because {self.folders[0] / REVOKED} is missing or has no list "
                f"of {quote_value(server.issuer_name)}; copy {REVOKED} from the server, or renew this identity"
            )

    def check_name(self, server: CertificateId) -> None:
        """Raise ServerRefusedError if the certificate is that of another service."""
        if self.service in (None, server.name):
            return
        mismatch = f"its certificate is for {quote_value(server.name)}, not {self.service}"
        if self.service in _EXACT_SERVICES:
            raise ServerRefusedError(f"{mismatch}; check the address, and which program listens on that port")
        if any(server.name in _read_allowed_names(folder) for folder in self.folders):
            return
        remedy = f"issue a certificate for {self.service}, or add its name to {self.folders[0] / ALLOWED_SERVERS}"
        if server.name in BUILT_IN_SERVICES:
            raise ServerRefusedError(f"{mismatch}; check the port. If this is the right server, {remedy}")
        if _is_from_our_ca(server):
            _warn_once(f"a server is accepted although {mismatch}; {remedy}")


_check_by_context: weakref.WeakKeyDictionary[ssl.SSLContext, ServerCheck] = weakref.WeakKeyDictionary()


def _is_from_our_ca(server: CertificateId) -> bool:
    return server.issuer_name.startswith(AUTHORITY_PREFIX)


@functools.lru_cache(maxsize=256)
def _look_up_revocation(path: Path, _version: FileVersion, server: CertificateId) -> bool | None:
    """Return None if the file has no usable list of the issuer. Only the result is cached, as lists can be long."""
    try:
        return is_revoked(server, path.read_text("ascii", "replace"))
    except FileNotFoundError:
        return None
    except (OSError, DecodeError) as error:
        _warn_once(f"{path} is ignored: {error}")
        return None


def _read_allowed_names(folder: Path) -> list[str]:
    path = folder / ALLOWED_SERVERS
    try:
        return [line.strip() for line in path.read_text("utf-8-sig").splitlines()]
    except FileNotFoundError:
        return []
    except (OSError, UnicodeDecodeError) as error:
        _warn_once(f"{path} is ignored: {error}")
        return []


@functools.lru_cache(maxsize=256)
def _warn_once(message: str) -> None:
    log.warning("%s", message)


class _CheckedConnection:
    """The part that the two kinds of connection share."""

    _server: CertificateId | None = None
    _next_check_s = 0.0

    def _check_server(self, connection: ssl.SSLSocket | ssl.SSLObject) -> None:
        """Raise ServerRefusedError if the server must not be used. Later calls then raise it too."""
        now_s = time.monotonic()
        if now_s < self._next_check_s:
            return
        check = _check_by_context[connection.context]
        if self._server is None:
            try:
                server = parse_certificate_id(connection.getpeercert(binary_form=True) or b"")
            except DecodeError as error:
                raise ServerRefusedError(f"it has an {error}; issue a new one for it") from None
            check.check_name(server)
            self._server = server
        check.check_revocation(self._server)
        self._next_check_s = now_s + RECHECK_INTERVAL_S


class _CheckedSocket(_CheckedConnection, ssl.SSLSocket):
    """A socket whose server is checked. `recv` and `recv_into` go through `read`, and `sendall` through `send`."""

    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        try:
            self._check_server(self)
        except ServerRefusedError:
            # The server has got no alert, and kafka-python leaves the socket of a failed handshake open.
            self.close()
            raise

    def read(self, *arguments: Any, **options: Any) -> bytes:
        self._check_server(self)
        return super().read(*arguments, **options)

    def send(self, data: Any, flags: int = 0) -> int:
        self._check_server(self)
        return super().send(data, flags)


class _CheckedObject(_CheckedConnection, ssl.SSLObject):
    """A connection of asyncio whose server is checked."""

    def do_handshake(self) -> None:
        super().do_handshake()
        self._check_server(self)

    def read(self, *arguments: Any, **options: Any) -> bytes:
        self._check_server(self)
        return super().read(*arguments, **options)

    def write(self, data: Any) -> int:
        self._check_server(self)
        return super().write(data)

"""Who a process is on the network: a folder with its key, its certificate and the CAs it trusts.

    key.pem            the private key, mode 0600; it never leaves the machine that made it
    certificate.pem    its certificate (and intermediate ones); the common name is the device, or the service
    authorities.pem    whom it trusts: one CA, or two while one takes over from the other
    revoked.pem        certificates that those CAs took back (optional; servers refuse them)
    renewal.url        where the certificate is renewed (optional), and a hash of the token that it came with

Devices and services have the same files, so every part has one setting for them: `identity`. Files may be replaced
while a process runs: its contexts look at them before each handshake, so the next connection has what is new.

**Delivery**: reads only, but for finishing what a new enrolment left half done (`identity_files.py`). Files that do not
fit each other do not replace what worked. **Bounds**: TLS 1.2 is the least; both ends show a certificate.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

from edgewater.errors import DecodeError, SettingsError

from .certificate import Holder, read_holder
from .identity_files import AUTHORITIES, CERTIFICATE, KEY, REVOKED, adopt

__all__ = ["AUTHORITIES", "CERTIFICATE", "KEY", "REVOKED", "client_context", "holder_of", "server_context", "stamp_of"]

_HOW = "`edgewater agent enroll` makes it anew"
_FILES = (KEY, CERTIFICATE, AUTHORITIES, REVOKED)

log = logging.getLogger("edgewater.identity")


def client_context(directory: Path) -> ssl.SSLContext:
    """To connect as `directory` says, to servers whose certificate names their host. SettingsError names the file."""
    return _Following(ssl.PROTOCOL_TLS_CLIENT).follow(directory)


def server_context(directory: Path) -> ssl.SSLContext:
    """To listen as `directory` says, to clients with a certificate that was not revoked. SettingsError as above."""
    context = _Following(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_REQUIRED
    return context.follow(directory)


def holder_of(directory: Path) -> Holder:
    """Whose client certificate it is, and until when. SettingsError names the file."""
    path = directory / CERTIFICATE
    _load(directory, adopt)
    try:
        return read_holder(path.read_text("utf-8", "replace"))
    except DecodeError as error:
        raise SettingsError(f"identity: {path}: {error}; {_HOW}") from None
    except OSError as error:
        raise SettingsError(f"identity: {path} {error.strerror}; {_HOW}") from None


def stamp_of(directory: Path) -> tuple[tuple[int, int], ...]:
    """Changes with the client certificate's files."""
    return tuple(_stamp(directory / name) for name in _FILES)


def _stamp(path: Path) -> tuple[int, int]:
    try:
        found = path.stat()
    except OSError:
        return 0, 0
    return found.st_ino, found.st_mtime_ns


class _Following(ssl.SSLContext):
    """A context that loads its folder anew when that has changed; made by `client_context` and `server_context`."""

    _directory: Path
    _stamp: tuple[tuple[int, int], ...]
    _newer: ssl.SSLContext | None = None

    def follow(self, directory: Path) -> ssl.SSLContext:
        """Load `directory`, and look at it from now on."""
        self.minimum_version = ssl.TLSVersion.TLSv1_2
        _load(directory, adopt)
        self._directory, self._stamp = directory, stamp_of(directory)
        _fill(self, directory)
        return self

    def _latest(self) -> ssl.SSLContext | None:
        """A context with what has come since this one was made, None while that is nothing."""
        stamp = stamp_of(self._directory)
        if stamp != self._stamp:
            self._stamp = stamp
            context = ssl.SSLContext(self.protocol)
            context.minimum_version = self.minimum_version
            context.check_hostname, context.verify_mode = self.check_hostname, self.verify_mode
            try:
                _fill(context, self._directory)
            except SettingsError as error:
                log.warning("%s; until then what was loaded before is used", error)
            else:
                self._newer = context
        return self._newer

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        """As the standard library's, with the latest files."""
        newer = self._latest()
        return newer.wrap_socket(*arguments, **options) if newer else super().wrap_socket(*arguments, **options)

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        """As `wrap_socket`; asyncio uses it."""
        newer = self._latest()
        return newer.wrap_bio(*arguments, **options) if newer else super().wrap_bio(*arguments, **options)


def _fill(context: ssl.SSLContext, directory: Path) -> None:
    _load(directory / AUTHORITIES, lambda path: context.load_verify_locations(cafile=path))
    _load(directory / CERTIFICATE, lambda path: context.load_cert_chain(path, directory / KEY))
    if context.protocol == ssl.PROTOCOL_TLS_SERVER and (directory / REVOKED).exists():
        _load(directory / REVOKED, lambda path: context.load_verify_locations(cafile=path))
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF


def _load(path: Path, load: Callable[[Path], object]) -> None:
    try:
        load(path)
    except OSError as error:  # ssl.SSLError too
        reason = "does not fit its key, or is no PEM file" if isinstance(error, ssl.SSLError) else error.strerror
        raise SettingsError(f"identity: {path} {reason}; {_HOW}") from None

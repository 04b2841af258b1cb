"""Create SSL contexts from an identity: a folder with a process's key, its certificate and the CAs that it trusts.

    key.pem              the private key, mode 0600; it never leaves the machine that generated it
    certificate.pem      the certificate and any intermediates; the common name is the device or service
    authorities.pem      the trusted CA, or two of them during a CA rotation
    revoked.pem          the CAs' revocation lists, which servers and clients enforce (optional)
    renewal.url          where to renew the certificate, and a hash of the enrollment token (optional)
    proxy.url            the proxy through which the CA was last reached, mode 0600 (optional)
    joined.url           the broker that a device's join line named (optional)
    standby-brokers.txt  the brokers of a cluster's further hosts, one HOST:PORT on each line (optional)
    allowed-servers.txt  names that a server may have instead of its service's, one on each line (optional)

Devices and services use the same files, so they all have one setting for them: `identity`. The files may be replaced
while a process runs. Its contexts check them before each handshake, so the next connection uses the new ones. Both ends
present a certificate, and TLS 1.2 is the minimum.

Guarantees: this module only reads, except to finish an interrupted enrollment (see `identity_files.py`). Files that do
not match each other never replace a working context.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from edgewater.errors import DecodeError, SettingsError
from edgewater.system.files.file_versions import FileVersion, file_version

from .certificate import CertificateInfo, parse_certificate_info
from .identity_files import AUTHORITIES, CERTIFICATE, KEY, REVOKED, install_staged_identity
from .server_check import ServerCheck

__all__ = [
    "AUTHORITIES",
    "CERTIFICATE",
    "KEY",
    "REVOKED",
    "client_context",
    "identity_file_versions",
    "public_server_context",
    "read_certificate_info",
    "server_context",
]

_ENROLL_HINT = "`edgewater agent enroll` recreates it"
_FILES = (KEY, CERTIFICATE, AUTHORITIES, REVOKED)

log = logging.getLogger("edgewater.identity")


def client_context(directory: Path, service: str | None = None, ca_file: Path | None = None) -> ssl.SSLContext:
    """Return a client context that verifies the server's certificate and hostname.

    It refuses a server that is revoked, or that is another service than `service` (see `server_check.py`). The CAs in
    `ca_file` are trusted in addition to those of the identity.

    Raises:
        SettingsError: A file in `directory` is missing or invalid. The message names it.
    """
    folders = (directory,) if ca_file is None else (directory, ca_file.parent)

    def configure(context: ssl.SSLContext) -> None:
        _load_identity(context, directory)
        if ca_file is not None:
            _load(ca_file, context.load_verify_locations)
        ServerCheck(service, folders).install(context)

    return _ReloadingContext(ssl.PROTOCOL_TLS_CLIENT).watch(directory, configure)


def server_context(directory: Path) -> ssl.SSLContext:
    """Return a server context that requires a client certificate that has not been revoked.

    Raises:
        SettingsError: A file in `directory` is missing or invalid. The message names it.
    """
    context = _ReloadingContext(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_REQUIRED
    return context.watch(directory, partial(_load_identity, directory=directory))


def public_server_context(directory: Path) -> ssl.SSLContext:
    """Return a server context that asks for no client certificate. The certificate may be from any CA.

    Raises:
        SettingsError: The key or the certificate in `directory` is missing or invalid.
    """

    def configure(context: ssl.SSLContext) -> None:
        try:
            context.load_cert_chain(directory / CERTIFICATE, directory / KEY, password="")
        except OSError as error:  # ssl.SSLError too
            reason = "they do not match, or are not PEM files" if isinstance(error, ssl.SSLError) else error.strerror
            raise SettingsError(f"cannot load {CERTIFICATE} and {KEY} from {directory}: {reason}") from None

    return _ReloadingContext(ssl.PROTOCOL_TLS_SERVER).watch(directory, configure)


def read_certificate_info(directory: Path) -> CertificateInfo:
    """Return the name and validity period of the identity's certificate. Raise SettingsError if it is unreadable."""
    path = directory / CERTIFICATE
    _load(directory, install_staged_identity)
    try:
        return parse_certificate_info(path.read_text("utf-8", "replace"))
    except DecodeError as error:
        raise SettingsError(f"identity: {path}: {error}; {_ENROLL_HINT}") from None
    except OSError as error:
        raise SettingsError(f"identity: {path} {error.strerror}; {_ENROLL_HINT}") from None


def identity_file_versions(directory: Path) -> tuple[FileVersion, ...]:
    """Return a value that changes whenever one of the identity's files changes."""
    return tuple(file_version(directory / name) for name in _FILES)


class _ReloadingContext(ssl.SSLContext):
    """An SSL context that reloads its identity folder when the files change."""

    _directory: Path
    _stamp: tuple[FileVersion, ...]
    _newer: ssl.SSLContext | None = None

    def watch(self, directory: Path, configure: Callable[[ssl.SSLContext], None]) -> ssl.SSLContext:
        """Load `directory` with `configure`, and check it for changes before each later handshake."""
        self.minimum_version = ssl.TLSVersion.TLSv1_2
        _load(directory, install_staged_identity)
        self._directory = directory
        self._stamp = identity_file_versions(directory)
        self._configure = configure
        configure(self)
        return self

    def _reload_if_changed(self) -> ssl.SSLContext | None:
        """Return a context with the latest valid files, or None if this context's own files are still the latest."""
        stamp = identity_file_versions(self._directory)
        if stamp != self._stamp:
            self._stamp = stamp
            context = ssl.SSLContext(self.protocol)
            context.minimum_version = self.minimum_version
            context.check_hostname = self.check_hostname
            context.verify_mode = self.verify_mode
            try:
                self._configure(context)
            except SettingsError as error:
                log.warning("%s; until then the previous files stay in use", error)
            else:
                self._newer = context
        return self._newer

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        """Wrap a socket as the standard library does, using the latest files."""
        newer = self._reload_if_changed()
        return newer.wrap_socket(*arguments, **options) if newer else super().wrap_socket(*arguments, **options)

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        """Wrap memory buffers for asyncio, using the latest files."""
        newer = self._reload_if_changed()
        return newer.wrap_bio(*arguments, **options) if newer else super().wrap_bio(*arguments, **options)


def _load_identity(context: ssl.SSLContext, directory: Path) -> None:
    _load(directory / AUTHORITIES, lambda path: context.load_verify_locations(cafile=path))
    _load_certificate_and_key(context, directory)
    if context.protocol == ssl.PROTOCOL_TLS_SERVER and (directory / REVOKED).exists():
        _load(directory / REVOKED, lambda path: context.load_verify_locations(cafile=path))
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF


def _load_certificate_and_key(context: ssl.SSLContext, directory: Path) -> None:
    certificate, key = directory / CERTIFICATE, directory / KEY
    try:
        context.load_cert_chain(certificate, key)
    except OSError as error:  # ssl.SSLError too
        # OpenSSL does not say which file it cannot read, so try the certificate alone.
        _load(certificate, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations)
        if getattr(error, "reason", None) == "KEY_VALUES_MISMATCH":
            raise SettingsError(f"identity: {certificate} does not match its key; {_ENROLL_HINT}") from None
        raise _to_settings_error(key, error) from None


def _load(path: Path, load: Callable[[Path], object]) -> None:
    try:
        load(path)
    except OSError as error:  # ssl.SSLError too
        raise _to_settings_error(path, error) from None


def _to_settings_error(path: Path, error: OSError) -> SettingsError:
    reason = "is damaged, or is not a PEM file" if isinstance(error, ssl.SSLError) else error.strerror
    return SettingsError(f"identity: {path} {reason}; {_ENROLL_HINT}")

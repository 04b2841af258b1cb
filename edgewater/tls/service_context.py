"""The TLS context by which bridge, mapping, worker and commands reach MQTT brokers and the log.

Certificates end, and processes go on for longer: the context takes a renewed certificate from the folder with the next
connection, in whatever library it was given to.

**Bounds**: files are read again when they have changed; a pair that does not fit, as in the middle of being written,
leaves what was there.
"""

from __future__ import annotations

import contextlib
import ssl
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError
from edgewater.tls.handshake_errors import explained
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY, REVOKED, client_context, server_context

__all__ = ["checked_name", "common_name", "context_of", "state_of"]

_LAST: dict[str, ssl.SSLContext] = {}
"""By folder; a process has one."""


def context_of(identity: str) -> ssl.SSLContext | None:
    """To connect as the folder `identity` says; None where it is empty. SettingsError names a wrong file, at first;
    later it may be one that is just being renewed, and the last good context goes on."""
    if not identity:
        return None
    try:
        _LAST[identity] = _renewed(Path(identity).expanduser())
    except SettingsError:
        if identity not in _LAST:
            raise
    return _LAST[identity]


def _renewed(directory: Path) -> ssl.SSLContext:
    seen = state_of(directory)
    context = client_context(directory)
    wrap_socket, wrap_bio = context.wrap_socket, context.wrap_bio

    def refresh() -> None:
        nonlocal seen
        with contextlib.suppress(OSError, SettingsError):
            if (now := state_of(directory)) != seen:
                client_context(directory)  # whether the files fit; a context that took half of them would be broken
                context.load_cert_chain(directory / CERTIFICATE, directory / KEY)
                context.load_verify_locations(cafile=directory / AUTHORITIES)
                seen = now

    def socket_wrapped(*arguments: Any, **options: Any) -> ssl.SSLSocket:
        refresh()
        return wrap_socket(*arguments, **options)

    def bio_wrapped(*arguments: Any, **options: Any) -> ssl.SSLObject:
        refresh()
        return wrap_bio(*arguments, **options)

    # On the object: a context of a class of ours would have to be made by the contract.
    context.wrap_socket = socket_wrapped  # type: ignore[method-assign]
    context.wrap_bio = bio_wrapped  # type: ignore[method-assign]
    return context


def checked_name(identity: str, host: str) -> str:
    """The common name of a server's certificate, after a handshake of the identity with itself: SettingsError says why
    nobody would connect to it at `host`."""
    directory = Path(identity).expanduser()
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = server_context(directory).wrap_bio(to_server, to_client, server_side=True)
    client = client_context(directory).wrap_bio(to_client, to_server, server_hostname=host)
    ends = [client, server]
    while ends:
        for end in list(ends):
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError as error:
                raise SettingsError(f"identity {identity} cannot serve at {host}: {explained(error)}") from None
            ends.remove(end)
    return common_name(server.getpeercert())


def common_name(certificate: Any) -> str:
    """The subject's common name, of what `getpeercert` gives."""
    pairs = [pair for part in (certificate or {}).get("subject", ()) for pair in part]
    return next((str(value) for key, value in pairs if key == "commonName"), "")


def state_of(directory: Path) -> list[tuple[int, int] | None]:
    """What changes when a file of an identity is replaced."""
    found: list[tuple[int, int] | None] = []
    for name in (KEY, CERTIFICATE, AUTHORITIES, REVOKED):
        try:
            state = (directory / name).stat()
        except OSError:
            found.append(None)
        else:
            found.append((state.st_mtime_ns, state.st_ino))
    return found

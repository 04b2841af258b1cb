"""The TLS client context with which bridges, mappings, workers and commands connect to MQTT brokers and the log.

Processes outlive their certificates, so the context loads a renewed certificate from the identity folder at the next
connection, whichever library holds the context. If the key and the certificate do not match, as happens while they are
being replaced, the previous ones stay in use.
"""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError
from edgewater.tls.handshake_errors import explain_tls_error
from edgewater.tls.identity import client_context, server_context

_last_good_contexts: dict[tuple[str, str], ssl.SSLContext] = {}
"""The last good context of each identity folder and service."""


def get_service_context(identity: str, service: str) -> ssl.SSLContext | None:
    """Return a context that connects to `service` with the folder `identity`, or None if `identity` is empty.

    An invalid file raises SettingsError until a context has been loaded once. After that the file may be in the middle
    of a renewal, so the last good context is returned instead.
    """
    if not identity:
        return None
    try:
        _last_good_contexts[identity, service] = client_context(Path(identity).expanduser(), service)
    except SettingsError:
        if (identity, service) not in _last_good_contexts:
            raise
    return _last_good_contexts[identity, service]


def verify_server_identity(identity: str, host: str) -> str:
    """Perform an in-memory handshake of the identity with itself, and return its certificate's common name.

    Raises:
        SettingsError: Clients would reject this identity as a server at `host`. The message says why.
    """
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
                raise SettingsError(f"identity {identity} cannot serve at {host}: {explain_tls_error(error)}") from None
            ends.remove(end)
    return common_name(server.getpeercert())


def common_name(certificate: Any) -> str:
    """Return the subject's common name from the result of `getpeercert()`."""
    pairs = [pair for part in (certificate or {}).get("subject", ()) for pair in part]
    return next((str(value) for key, value in pairs if key == "commonName"), "")

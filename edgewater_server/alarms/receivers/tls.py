"""Build the TLS context with which a receiver connects."""

import ssl
from pathlib import Path

from edgewater.errors import StopError
from edgewater.tls.identity import client_context
from edgewater.tls.server_check import create_anonymous_context
from edgewater_server.alarms.definition.config_types import Receiver


def make_tls_context(receiver: Receiver, service: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts the receiver's `ca_file` and `identity`, or else the system's authorities.

    `service` is the name that the server has if it is one of Edgewater's own.
    """
    ca_file = Path(receiver.ca_file) if receiver.ca_file else None
    if ca_file is not None:
        _check_ca_file(ca_file)
    if receiver.identity:
        return client_context(Path(receiver.identity), service, ca_file)
    return create_anonymous_context(service, ca_file)


def _check_ca_file(path: Path) -> None:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(path)
    except OSError as error:
        reason = "it has no certificate in PEM format" if isinstance(error, ssl.SSLError) else error.strerror
        raise StopError(f"ca_file {path} cannot be used: {reason}") from None

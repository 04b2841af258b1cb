"""Build the TLS context with which a receiver connects."""

from __future__ import annotations

import ssl
from pathlib import Path

from edgewater.errors import StopError
from edgewater.tls.identity import client_context
from edgewater_server.alarms.config_types import Receiver

__all__ = ["make_tls_context"]


def make_tls_context(receiver: Receiver) -> ssl.SSLContext:
    """Return a context that trusts the receiver's `ca_file` and `identity`, or else the system's authorities."""
    context = client_context(Path(receiver.identity)) if receiver.identity else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if receiver.ca_file:
        try:
            context.load_verify_locations(receiver.ca_file)
        except OSError as error:
            reason = "it has no certificate in PEM format" if isinstance(error, ssl.SSLError) else error.strerror
            raise StopError(f"ca_file {receiver.ca_file} cannot be used: {reason}") from None
    elif not receiver.identity:
        context.load_default_certs()
    return context

"""The errors of a delivery, and how they are described to users."""

from __future__ import annotations

import ssl

from edgewater.errors import EdgewaterError, StopError
from edgewater.tls.handshake_errors import ServerRefusedError

__all__ = ["TIMEOUT_S", "RetryLaterError", "describe_delivery_error"]

TIMEOUT_S = 10.0
_CAUSES_MAX = 10


class RetryLaterError(StopError):
    """A server returned an error that is worth retrying, but not before `after_s` have passed."""

    def __init__(self, reason: str, after_s: float = 0.0) -> None:
        super().__init__(reason)
        self.after_s = after_s


def describe_delivery_error(error: BaseException) -> str:
    """Return why a delivery failed. Libraries' messages are left out, because they may contain a secret URL."""
    if isinstance(error, EdgewaterError):
        return str(error)
    # Libraries wrap the error that explains the failure in errors of their own.
    for _ in range(_CAUSES_MAX):
        if isinstance(error, ServerRefusedError):
            return f"the server is not trusted: {error}"
        if isinstance(error, ssl.SSLCertVerificationError):
            return f"the server's certificate is not accepted: {error.verify_message}; check the address and ca_file"
        if isinstance(error, ssl.SSLError):
            return f"TLS failed: {(getattr(error, 'reason', None) or 'no reason given').lower().replace('_', ' ')}"
        if isinstance(error, TimeoutError):
            return "the request timed out"
        if isinstance(error, OSError) and error.strerror:
            return error.strerror

        wrapped = (inner for inner in (error.__cause__, *error.args) if isinstance(inner, BaseException))
        if (cause := next(wrapped, error.__context__ if isinstance(error, OSError) else None)) is None:
            break
        error = cause
    return f"connection failed ({type(error).__name__})"

"""The errors of a delivery, and how they are described to users."""

import ssl

from edgewater.errors import EdgewaterError, StopError
from edgewater.tls.handshake_errors import ServerRefusedError

TIMEOUT_S = 10.0
HTTP_ANSWER_TIMEOUT_S = 30.0
"""A server that has the request gets more time, because giving up on it causes a duplicate."""
_CAUSES_MAX = 10
_CONNECT_ERRORS = ("ConnectTimeoutError", "NameResolutionError", "NewConnectionError")
"""These classes of urllib3 are given by name, because it is an optional dependency."""


class RetryLaterError(StopError):
    """A server returned an error that is worth retrying, but not before `after_s` have passed.

    `is_throttled` means that it wants fewer requests, and has not said for how long.
    """

    def __init__(self, reason: str, after_s: float = 0.0, *, is_throttled: bool = False) -> None:
        super().__init__(reason)
        self.after_s = after_s
        self.is_throttled = is_throttled


class UnconfirmedError(RetryLaterError):
    """The message that was being sent may have arrived, so every retry may be a duplicate."""


def describe_delivery_error(error: BaseException) -> str:
    """Return why a delivery failed. Libraries' messages are left out, because they may contain a secret URL."""
    if isinstance(error, EdgewaterError):
        return str(error)

    causes = _list_causes(error)
    for cause in causes:
        if isinstance(cause, ServerRefusedError):
            return f"the server is not trusted: {cause}"
        if isinstance(cause, ssl.SSLCertVerificationError):
            return f"the server's certificate is not accepted: {cause.verify_message}; check the address and ca_file"
        if isinstance(cause, ssl.SSLError):
            return f"TLS failed: {(getattr(cause, 'reason', None) or 'no reason given').lower().replace('_', ' ')}"
        if isinstance(cause, TimeoutError):
            return "the request timed out"
        if isinstance(cause, OSError) and cause.strerror:
            return cause.strerror
    return f"connection failed ({type(causes[-1]).__name__})"


def is_connect_failure(error: BaseException) -> bool:
    """Return True if an HTTP request failed before any of it was sent."""
    for cause in _list_causes(error):
        if type(cause).__name__ in _CONNECT_ERRORS or isinstance(cause, ssl.SSLCertVerificationError):
            return True
        if isinstance(cause, TimeoutError) and "handshake" in str(cause):
            return True  # urllib3 reports this as a timeout of the answer.
    return False


def is_answer_late(error: BaseException) -> bool:
    """Return True if an HTTP request timed out after it was sent."""
    is_timeout = any(isinstance(cause, TimeoutError) for cause in _list_causes(error))
    return is_timeout and not is_connect_failure(error)


def _list_causes(error: BaseException) -> list[BaseException]:
    """Return `error` and those behind it. Libraries wrap the error that explains a failure in errors of their own."""
    causes = [error]
    while len(causes) < _CAUSES_MAX:
        wrapped = (inner for inner in (error.__cause__, *error.args) if isinstance(inner, BaseException))
        if (cause := next(wrapped, error.__context__ if isinstance(error, OSError) else None)) is None:
            break
        causes.append(cause)
        error = cause
    return causes

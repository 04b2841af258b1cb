"""The errors of a delivery, and how they are described to users."""

from __future__ import annotations

import smtplib
import urllib.error

from edgewater.errors import EdgewaterError, StopError

__all__ = ["TIMEOUT_S", "RetryLaterError", "describe_delivery_error"]

TIMEOUT_S = 10.0


class RetryLaterError(StopError):
    """An HTTP server returned an error that is worth retrying. `after_s` is its Retry-After value, or 0."""

    def __init__(self, status: int, retry_after: str) -> None:
        super().__init__(f"HTTP status {status}")
        self.after_s = float(retry_after) if retry_after.isdecimal() else 0.0


def describe_delivery_error(error: BaseException) -> str:
    """Return why a delivery failed. Libraries' messages are left out, because they may contain a secret URL."""
    if isinstance(error, urllib.error.URLError) and isinstance(error.reason, OSError):
        return describe_delivery_error(error.reason)
    if isinstance(error, (EdgewaterError, smtplib.SMTPException)):
        return str(error)
    if isinstance(error, TimeoutError):
        return "the request timed out"
    return getattr(error, "strerror", None) or f"connection failed ({type(error).__name__})"

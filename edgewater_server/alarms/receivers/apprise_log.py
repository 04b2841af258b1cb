"""Learn from apprise's log why a notification failed, which its result does not say in all supported versions.

The log's texts can contain the URL, which is a secret. So only status codes and exceptions are kept, and no record
reaches a handler.
"""

import contextlib
import logging
import re
import sys
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field

_STATUS = re.compile(r"\berror=(\d{3})\.?$")
_NTFY_STATUS = re.compile(r"^Failed to send ntfy .*\berror=(\d{3})\d\d\.$", re.DOTALL)
"""ntfy's own codes are the HTTP status and two more digits."""


@dataclass(slots=True)
class LoggedFailures:
    """The HTTP statuses and the network errors of the requests that have failed."""

    statuses: list[int] = field(default_factory=list)
    errors: list[OSError] = field(default_factory=list)


_current: ContextVar[LoggedFailures] = ContextVar("apprise_failures")


@contextlib.contextmanager
def capture_failures() -> Iterator[LoggedFailures]:
    """Collect the failures that apprise logs within the block. Those of other threads' blocks are kept apart."""
    logger = logging.getLogger("apprise")
    logger.setLevel(logging.WARNING)
    logger.addFilter(_consume_record)
    logging.getLogger("urllib3").setLevel(logging.CRITICAL)  # It would log the URL too.

    failures = LoggedFailures()
    token = _current.set(failures)
    try:
        yield failures
    finally:
        _current.reset(token)


def _consume_record(record: logging.LogRecord) -> bool:
    if (failures := _current.get(None)) is None:
        return False

    text = record.getMessage()
    error = sys.exc_info()[1]  # Apprise logs a network error while it handles it.
    if status := _STATUS.search(text) or _NTFY_STATUS.search(text):
        failures.statuses.append(int(status[1]))
    elif isinstance(error, OSError) and error not in failures.errors:
        failures.errors.append(error)
    return False

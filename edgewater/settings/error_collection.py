"""Let `edgewater check` find all errors in a settings file with the parsers that services use.

A parser marks each independent part, such as a setting or a rule, with `skip_on_error()`. For a service this changes
nothing, and the first error rejects the file. Inside `collect_errors()` the parser continues with the next part, so its
result lacks the invalid parts and must not be run.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from edgewater.errors import SettingsError

_messages: ContextVar[dict[str, None] | None] = ContextVar("messages", default=None)


@contextmanager
def collect_errors() -> Iterator[dict[str, None]]:
    """Yield an ordered set that receives the message of each SettingsError, also of one that ends the block."""
    messages: dict[str, None] = {}
    token = _messages.set(messages)
    try:
        with skip_on_error():
            yield messages
    finally:
        _messages.reset(token)


@contextmanager
def skip_on_error() -> Iterator[None]:
    """Record a SettingsError and continue after the block if errors are being collected. Otherwise let it propagate."""
    try:
        yield
    except SettingsError as error:
        messages = _messages.get()
        if messages is None:
            raise
        messages[str(error)] = None

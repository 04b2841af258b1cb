"""Edgewater's exceptions, named after what the caller must do.

    EdgewaterError
    |-- RetryError            temporary: retry later; nothing was changed permanently
    |-- RejectError           this input can never succeed: dead-letter it and continue with the next
    |   |-- LimitError        a value exceeds its limit; the message has both numbers and the next step
    |   +-- DecodeError       the bytes are not in the expected format
    +-- StopError             this process cannot continue until an operator acts
        |-- SettingsError     a setting has an invalid name or value
        +-- FencedError       a newer process has taken over this process's work

Limits: a message quotes at most 200 characters of a value, and never the user name or password of a URL.
"""

from __future__ import annotations

import re

__all__ = [
    "DecodeError",
    "EdgewaterError",
    "FencedError",
    "LimitError",
    "RejectError",
    "RetryError",
    "SettingsError",
    "StopError",
    "quote_value",
    "redact_url",
]

_QUOTED_CHARACTERS_MAX = 200
# Matches up to the last @ before the next URL, because a password may contain commas and slashes. The placeholder in
# help texts is exempt.
_CREDENTIALS = re.compile(r"://(?!\[user:password@\])(?:(?!://).)*@", re.DOTALL)
# An invalid port may be the start of a password whose @ is missing. The placeholder "host:port" is exempt.
_NO_PORT = re.compile(r"(://[^/\s:@,\[\]'\"]+):(?!(?:[0-9]+|port)(?:[^\w]|$)|\*)[^\s'\"]+")


def _mask_credentials(text: str) -> str:
    return _NO_PORT.sub(r"\1:***", _CREDENTIALS.sub("://***@", text))


def redact_url(url: str) -> str:
    """Replace the user names and passwords in one or more URLs with ***, for messages, logs and status files."""
    before, mark, rest = url.partition("://")
    if "@" in before:
        before = "***@" + before.rpartition("@")[2]
    return _mask_credentials(before + mark + rest)


def quote_value(value: object) -> str:
    """Return `repr(value)` for use in a message: at most 200 characters, with credentials in URLs redacted."""
    try:
        text = _mask_credentials(repr(value))
    # Python refuses to format an integer of more than 4300 digits, which TOML can hold in hexadecimal.
    except ValueError:
        text = f"({type(value).__name__} with a number of thousands of digits)"
    except RecursionError:
        text = f"(a very deeply nested {type(value).__name__})"
    if len(text) <= _QUOTED_CHARACTERS_MAX:
        return text
    return text[: _QUOTED_CHARACTERS_MAX - 3] + "..."


class EdgewaterError(Exception):
    """The base class of all errors that Edgewater raises on purpose. The message is written for the user."""


class RetryError(EdgewaterError):
    """A temporary failure. The same call may succeed later."""


class RejectError(EdgewaterError):
    """The input is invalid, so retrying cannot help."""


class LimitError(RejectError):
    """The `value` of `name` exceeds `limit`. `next_step` tells the user what to do about it."""

    def __init__(self, name: str, value: float, limit: float, next_step: str) -> None:
        super().__init__(f"{name} of {value} exceeds its limit of {limit}; {next_step}")
        self.name = name
        self.value = value
        self.limit = limit


class DecodeError(RejectError):
    """The bytes are not in the expected format."""


class StopError(EdgewaterError):
    """The process must exit. The message tells the operator what to do."""


class SettingsError(StopError):
    """A setting has an unknown name or a value outside its bounds."""


class FencedError(StopError):
    """Another process has taken over. Discard the in-memory state and reload it."""

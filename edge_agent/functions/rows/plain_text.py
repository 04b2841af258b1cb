"""Convert the string types of libraries, such as numpy's and asyncua's, which msgspec refuses to encode."""

from __future__ import annotations

from typing import TypeVar

T = TypeVar("T")


def to_plain_text(value: T) -> T | str:
    """Return an instance of a subclass of `str` as a built-in string, and any other value unchanged."""
    if type(value) is not str and isinstance(value, str):
        return str.__str__(value)  # `str(value)` may return the subclass again, or the name of an enum's member.
    return value

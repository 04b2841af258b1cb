"""The status files of a stack's parts as they were read; of each value only what has its type and can be shown."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

__all__ = ["DEVICES", "File", "Observed", "as_mappings", "as_number", "as_text", "as_texts", "as_whole"]

DEVICES = "-devices"
"""How the names of status files end that list devices."""
_NUMBER_MAX = 1e18

File = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Observed:
    """One look: status files by name, and by the same name whether the process lives and its memory."""

    directory: str
    at_s: float
    files: Mapping[str, File]
    alive: Mapping[str, bool]
    memory_bytes: Mapping[str, int | None]
    lake: Mapping[str, Any]
    free_bytes: int | None = None
    """Room for status files on their disk."""


def as_number(value: object) -> float | None:
    """A number that can be shown, or None: JSON as Python reads it knows NaN, infinities and thousands of digits."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not abs(value) < _NUMBER_MAX:
        return None
    return value


def as_whole(value: object) -> int:
    """A whole number, 0 for what is none."""
    found = as_number(value)
    return 0 if found is None else int(found)


def as_text(value: object) -> str:
    """A text, empty for what is none."""
    return value if isinstance(value, str) else ""


def as_texts(value: object) -> list[str]:
    """The texts of a list."""
    return [one for one in value if isinstance(one, str)] if isinstance(value, list) else []


def as_mappings(value: object) -> list[File]:
    """The JSON objects of a list."""
    return [one for one in value if isinstance(one, dict)] if isinstance(value, list) else []

"""Compare a configuration value with the default in the function file's header.

The kinds are those of JSON, so an integer and a float are of the same kind.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence

from edgewater.errors import RejectError, quote_value

_BOOLEAN = "a boolean"
_NUMBER = "a number"
_TEXT = "text"
_KINDS = {bool: _BOOLEAN, int: _NUMBER, float: _NUMBER, str: _TEXT, list: "a list", dict: "a table"}
_EXAMPLES = {_BOOLEAN: "true or false", _NUMBER: "a number such as 85 or 0.5"}
_BOOLEANS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}


def describe_mismatch(key: str, value: object, default: object) -> str:
    """Return a warning if the kinds differ, or "". None is no default. The value is not shown; it may be a secret."""
    kind = _KINDS.get(type(value))
    default_kind = _KINDS.get(type(default))
    if kind is None or default_kind is None or kind == default_kind:
        return ""
    warning = f"{quote_value(key)} is {kind}, but its default in the header is {default_kind}"
    if kind == _TEXT and default_kind == _BOOLEAN:
        return f'{warning}, and even the text "false" counts as true'
    return warning


def convert_text(key: str, text: str, defaults: Sequence[object]) -> object:
    """Return text that is not JSON as a boolean or a number if its `defaults` are such, and otherwise unchanged.

    Raise RejectError if the meaning is not certain. There are several defaults if devices run different releases.
    """
    kinds = sorted({_KINDS.get(type(default), _TEXT) for default in defaults})
    if _BOOLEAN not in kinds and _NUMBER not in kinds:
        return text
    converted: object = None
    if kinds == [_BOOLEAN]:
        converted = _BOOLEANS.get(text.strip().lower())
    elif kinds == [_NUMBER]:
        converted = _parse_number(text.strip())
    if converted is None:
        examples = ", or ".join(_EXAMPLES[kind] for kind in kinds if kind in _EXAMPLES)
        raise RejectError(
            f"{quote_value(key)} cannot be {quote_value(text)}, because its default in the header is "
            f"{' or '.join(kinds)}; write {examples}, or write text as a JSON string: '{key}=\"...\"'"
        )
    return converted


def _parse_number(text: str) -> int | float | None:
    """Parse a number as Python spells it. 010 may be octal and 1,500 may be 1.5, so these are none."""
    if re.fullmatch(r"[+-]?(\d+\.\d*|\.\d+|\d+(?=[eE]))([eE][+-]?\d+)?", text, re.ASCII):
        return float(text) if math.isfinite(float(text)) else None
    try:
        number = int(text, 0)
    except ValueError:
        return None
    return number if -(2**63) <= number < 2**63 else None

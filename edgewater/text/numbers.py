"""Format measured values and their limits for users.

`f"{value:g}"` is not enough for these: it shows both 2500003 and its limit 2500000 as `2.5e+06`.
"""

from __future__ import annotations

import re
from collections.abc import Collection

_DIGITS = 6
_COORDINATE_DIGITS = 9
_EXACT_DIGITS = 17
_PLAIN_MAX = 1e16

# The console has the same rule in shared/numbers.js.
_COORDINATE_NAME = re.compile(r"(?<![a-z])(latitude|longitude|lat(?!.[mun]?s$)|lon|lng|long$)(?![a-z])")
_COORDINATE_UNIT = re.compile(r"° ?[NESW]")
_CAMEL_CASE_GAP = re.compile(r"(?<=[a-z])(?=[A-Z])")


def choose_digits(reading: str, unit: str) -> int:
    """Return the significant digits that a reading needs. Six would move a latitude or longitude by up to 50 m."""
    words = _CAMEL_CASE_GAP.sub(" ", reading).lower()
    is_coordinate = _COORDINATE_NAME.search(words) or _COORDINATE_UNIT.fullmatch(unit)
    return _COORDINATE_DIGITS if is_coordinate else _DIGITS


def format_exact(value: float) -> str:
    """Format a number without losing a digit, as one that a user has written needs: `2500000` or `0.1234567`."""
    return repr(float(value)).removesuffix(".0")


def format_number(value: float, limits: Collection[float] = (), digits: int = _DIGITS) -> str:
    """Round `value` to `digits` significant digits, but keep all that are before the decimal point.

    It gets more digits if it would otherwise seem to reach, cross or leave one of `limits`.
    """
    if abs(value) < _PLAIN_MAX:
        digits = max(digits, len(f"{abs(value):.0f}"))

    for precision in range(digits, _EXACT_DIGITS):
        text = f"{value:.{precision}g}"
        if all(_compare(float(text), limit) == _compare(value, limit) for limit in limits):
            return text
    return format_exact(value)


def format_pair(first: float, second: float, digits: int = _DIGITS) -> tuple[str, str]:
    """Round two numbers that are shown together, so that their texts compare as the numbers do."""
    second_text = format_number(second, [first], digits)
    return format_number(first, [second, float(second_text)], digits), second_text


def _compare(value: float, limit: float) -> int:
    return (value > limit) - (value < limit)

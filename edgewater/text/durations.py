"""Parse every duration that users write: in options, settings, alarm rules and jobs.

`M` means minutes and never months. Where that mistake would cost data, it is refused, and elsewhere it is warned of.
"""

from __future__ import annotations

import functools
import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import timedelta
from enum import Enum
from fractions import Fraction
from typing import NamedTuple

from edgewater.errors import RejectError, SettingsError, quote_value

_DIGITS = r"(?:[0-9][0-9_]{0,39}(?:\.[0-9]{0,40})?|\.[0-9]{1,40})"
_QUANTITY = re.compile(rf"([+-]?{_DIGITS}(?:[eE][+-]?[0-9]{{1,2}})?)\s*([A-Za-z]*)")
_PART = re.compile(rf"{_DIGITS}\s*[A-Za-z]+")
_COMPOUND = re.compile(rf"(?:{_PART.pattern}\s*){{2,6}}")
_SECONDS_BY_UNIT = {
    name: Fraction(seconds)
    for names, seconds in (
        ("ms", Fraction(1, 1000)),
        ("s sec second", 1),
        ("m min minute", 60),
        ("h hour", 3600),
        ("d day", 86_400),
        ("w week", 7 * 86_400),
        ("y year", 365 * 86_400),
    )
    for name in names.split()
}
_warnings: ContextVar[list[str] | None] = ContextVar("warnings", default=None)
# A process loads its settings several times.
_log_once = functools.lru_cache(maxsize=100)(logging.getLogger(__name__).warning)


class Purpose(Enum):
    """What a duration is for. The value lists the units that are refused, because they could be meant as months."""

    GENERAL = frozenset[str]()
    DELETION = frozenset({"M"})
    RETENTION = frozenset({"M", "m"})


class _Part(NamedTuple):
    number: Fraction
    unit: str
    unit_s: Fraction


def split_quantity(text: str) -> tuple[Fraction, str] | None:
    """Return the number and the unit, which may be empty, of a text such as `1.5 h` or `256MiB`."""
    match = _QUANTITY.fullmatch(text.strip())
    return None if match is None else (Fraction(match[1].replace("_", "")), match[2])


def match_duration(
    text: str, where: str, purpose: Purpose = Purpose.GENERAL, default_unit: str = ""
) -> Fraction | None:
    """Return the seconds of a duration such as `30d`, `1.5 hours` or `1h30m`, or None if `text` is not one.

    `where` names the option or setting in messages. Raise SettingsError if `purpose` refuses the unit.
    """
    if text.lstrip().startswith(("+", "-")):  # `--to +2h` must not mean two hours ago.
        return None

    parts = _split_duration(text, default_unit)
    if not parts:
        return None

    for number, unit, _ in parts:
        if unit == "M" or unit in purpose.value:
            subject = f"{where} {quote_value(text.strip())}".lstrip()
            advice = f"write {float(number):g}min for minutes, or {float(number) * 30:g}d for months of 30 days"
            if unit in purpose.value:
                raise SettingsError(f"{subject} could mean minutes or months; {advice}")
            warn_of_duration(f"{subject} is read as minutes, not as months; {advice}")
    return sum((part.number * part.unit_s for part in parts), Fraction())


def _split_duration(text: str, default_unit: str) -> list[_Part]:
    """Return the parts of a duration, whose units get smaller, or none if `text` is not one."""
    is_compound = split_quantity(text) is None and _COMPOUND.fullmatch(text.strip())
    parts: list[_Part] = []
    for part_text in _PART.findall(text) if is_compound else [text]:
        quantity = split_quantity(part_text)
        if quantity is None:
            return []

        number, unit = quantity
        name = (unit or default_unit).lower()
        unit_s = _SECONDS_BY_UNIT.get(name) or _SECONDS_BY_UNIT.get(name.removesuffix("s"))
        if unit_s is None:
            return []
        # Nothing follows years, because `1y6m` means months to its writer.
        if parts and not unit_s < parts[-1].unit_s < _SECONDS_BY_UNIT["y"]:
            return []
        parts.append(_Part(number, unit, unit_s))
    return parts


def parse_duration_seconds(
    duration: str | timedelta,
    where: str = "",
    *,
    between: tuple[str, str] | None = None,
    purpose: Purpose = Purpose.GENERAL,
    default_unit: str = "",
) -> float:
    """Like `match_duration()`, but raise RejectError for what is no duration, or is not `between` two durations."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()

    seconds = match_duration(str(duration), where, purpose, default_unit)
    if between is not None:
        minimum_s, maximum_s = map(parse_duration_seconds, between)
        if seconds is None or not minimum_s <= seconds <= maximum_s:
            raise RejectError(f"{quote_value(duration)} is not a duration from {between[0]} to {between[1]}")
    if seconds is None:
        raise RejectError(f"{quote_value(duration)} is not a duration; write it like '90 days' or '10 min'")
    return float(seconds)


@contextmanager
def collect_duration_warnings() -> Iterator[list[str]]:
    """Yield a list that receives the block's warnings, which are then not logged."""
    messages: list[str] = []
    token = _warnings.set(messages)
    try:
        yield messages
    finally:
        _warnings.reset(token)


def warn_of_duration(message: str) -> None:
    messages = _warnings.get()
    if messages is None:
        _log_once(message)
    else:
        messages.append(message)

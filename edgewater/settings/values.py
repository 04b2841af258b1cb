"""Convert the raw value of a setting to its declared type, and check its bounds.

    convert_setting(int, "spool_bytes_max", "256MiB", "option --spool-bytes-max")       268435456
    convert_setting(float, "stall_s", "1500ms", "...")                                  1.5

A number may have a unit if the setting's name says what it counts. A name that contains `bytes` accepts B, kB, MB, GB,
TB, KiB, MiB, GiB and TiB. Any other name that ends in `_s` or `_ms` accepts any unit of time, such as min or days.

Numbers must be finite, and an integer setting rejects fractions.
"""

from __future__ import annotations

import dataclasses
from fractions import Fraction
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError, quote_value
from edgewater.text.durations import match_duration, split_quantity

_BYTES = {"B": 1} | {f"{letter}iB": 1024**power for power, letter in enumerate("KMGT", 1)}
_BYTES |= {f"{letter}B": 1000**power for power, letter in enumerate("kMGT", 1)}
_USUAL_TIME_UNITS = ("ms", "s", "min", "h", "d")
_NUMBER_MAX = 10**40


def get_units(name: str) -> tuple[str, ...]:
    """Return the units that help texts and errors suggest for setting `name`."""
    if "bytes" in name.split("_"):  # This comes first because of rates, such as `compaction_bytes_per_s`.
        return tuple(_BYTES)
    return _USUAL_TIME_UNITS if name.endswith(("_s", "_ms")) else ()


def format_with_unit(name: str, value: Any) -> str:
    """Format a setting's value. A size gets the largest binary unit that divides it exactly."""
    if isinstance(value, int) and not isinstance(value, bool) and value >= 1024 and "KiB" in get_units(name):
        for unit in ("TiB", "GiB", "MiB", "KiB"):
            if value % _BYTES[unit] == 0:
                return f"{value // _BYTES[unit]}{unit}"
    return str(value)


def convert_setting(kind: Any, name: str, raw: object, where: str) -> Any:
    """Convert `raw` to the type `kind`. Raise SettingsError, prefixed with `where`, if it is invalid."""
    if kind is bool:
        return _parse_boolean(raw, where)
    if kind in (int, float):
        return _parse_number(kind, name, raw, where)
    if not isinstance(raw, (str, Path)):
        raise SettingsError(f"{where} is {quote_value(raw)}; use text in quotes")
    if "\0" in str(raw):
        raise SettingsError(f"{where} is {quote_value(str(raw))}; a zero byte cannot be in it")
    if kind is Path:
        return Path(str(raw)).expanduser()
    return str(raw)


def _parse_boolean(raw: object, where: str) -> bool:
    lowered = str(raw).lower()
    if isinstance(raw, bool) or lowered in ("true", "1", "yes", "on"):
        return bool(raw)
    if lowered in ("false", "0", "no", "off"):
        return False
    raise SettingsError(f"{where} is {quote_value(raw)}; use true or false")


def _parse_number(kind: type[int | float], name: str, raw: object, where: str) -> int | float:
    if isinstance(raw, bool) or not isinstance(raw, (int, float, str)):
        raise SettingsError(f"{where} is {quote_value(raw)}; use a number")
    units = get_units(name)
    exact = _parse_exact(raw, name, where)
    expected = "a whole number" if kind is int else "a number"
    if exact is None or abs(exact) >= _NUMBER_MAX:
        example = ", or one with a unit (" + ", ".join(units) + ")" if units else ""
        raise SettingsError(f"{where} is {quote_value(raw)}; use {expected}{example}")
    if kind is float:
        return float(exact)
    if exact.denominator != 1:
        raise SettingsError(f"{where} is {quote_value(raw)}; use {expected}")
    return int(exact)


def _parse_exact(raw: float | str, name: str, where: str) -> Fraction | None:
    """Return the exact number in the setting's own unit, or None if `raw` is not a valid number."""
    if not isinstance(raw, str):
        return Fraction(raw) if abs(raw) < _NUMBER_MAX else None  # The comparison is also false for NaN and infinity.

    quantity = split_quantity(raw)
    if quantity is not None and not quantity[1]:
        return quantity[0]
    if get_units(name) == _USUAL_TIME_UNITS:
        seconds = match_duration(raw, where)
        return None if seconds is None else seconds * (1000 if name.endswith("_ms") else 1)
    if quantity is None:
        return None

    number, unit = quantity
    return number * _BYTES[unit] if unit in get_units(name) else None


def check_value(value: Any, field: dataclasses.Field[Any], where: str) -> Any:
    """Return `value` if its declaration allows it. Otherwise raise SettingsError with the allowed values."""
    minimum, maximum, choices = (field.metadata.get(key) for key in ("minimum", "maximum", "choices"))
    if minimum is not None and value < minimum:
        raise SettingsError(f"{where} is {value}; the least allowed is {minimum}")
    if maximum is not None and value > maximum:
        raise SettingsError(f"{where} is {value}; the most allowed is {maximum}")
    if choices and value not in choices:
        raise SettingsError(f"{where} is {quote_value(value)}; use one of {', '.join(choices)}")
    return value

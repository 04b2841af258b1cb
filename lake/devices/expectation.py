"""Interpret the registry's field `expected`: "yes" (the default), "no" if a device may be silent, or "retired"."""

from collections.abc import Mapping

RETIRED = "retired"


def is_retired(values: Mapping[str, str]) -> bool:
    """Return True if the device with these registry values is gone for good, so nothing should watch or target it."""
    return values.get("expected") == RETIRED


def may_be_silent(values: Mapping[str, str]) -> bool:
    """Return True if the silence of the device with these registry values is no problem."""
    return values.get("expected") in ("no", RETIRED)

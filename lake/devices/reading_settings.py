"""Look up the unit, the kind and the limits of a reading, or of a stream's column, in a device's registry values.

`rms.unit` applies to the reading `rms` and to every column of that name. `vibration.rms.unit` applies only to the
column in the stream `vibration`, and takes precedence there.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum

__all__ = ["ReadingKind", "get_reading_kind", "get_reading_setting", "list_registry_names", "list_setting_keys"]


class ReadingKind(StrEnum):
    """What a reading is, if it is not a sampled measurement. The kind steers charts and rules, never SQL."""

    COUNTER = "counter"
    """A running total, such as a meter's."""
    STATE = "state"
    """A number or text that holds until the next one."""


def list_registry_names(stream: str, reading: str) -> list[str]:
    """Return the names under which the registry may have the settings, the most specific first."""
    return [f"{stream}.{reading}", reading] if stream else [reading]


def list_setting_keys(stream: str, reading: str, settings: Iterable[str]) -> list[str]:
    """Return all registry keys from which `settings` can come."""
    return [f"{name}.{setting}" for setting in settings for name in list_registry_names(stream, reading)]


def get_reading_setting(values: Mapping[str, str], stream: str, reading: str, setting: str) -> str:
    """Return `setting` (unit, kind, low or high), or an empty string if unset. A reading has an empty `stream`."""
    for name in list_registry_names(stream, reading):
        if value := values.get(f"{name}.{setting}"):
            return value
    return ""


def get_reading_kind(values: Mapping[str, str], stream: str, reading: str) -> ReadingKind | None:
    """Return the kind of a reading or column, or None for a measurement."""
    kind = get_reading_setting(values, stream, reading, "kind")
    # A user's own transaction can append any text to the registry.
    return ReadingKind(kind) if kind in list(ReadingKind) else None

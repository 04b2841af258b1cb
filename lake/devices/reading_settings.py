"""Look up the settings of a reading, or of a stream's column, such as its unit, in a device's registry values.

`rms.unit` applies to the reading `rms` and to every column of that name. `vibration.rms.unit` applies only to the
column in the stream `vibration`, and takes precedence there.
"""

import math
from collections.abc import Iterable, Mapping
from enum import StrEnum


class ReadingKind(StrEnum):
    """The kind of a reading that is not a sampled measurement. It affects charts and rules, but not SQL."""

    COUNTER = "counter"
    """A running total, such as a meter's."""
    STATE = "state"
    """A number or text that holds until the next one."""


class CounterRestarts(StrEnum):
    """When a counter starts again. The values are those of the argument `restarts` of `counter_increase`."""

    NEVER = "never"
    """A lifetime total."""
    DAILY = "daily"
    """A counter that is reset once a day."""


def list_registry_names(stream: str, reading: str) -> list[str]:
    """Return the names under which the registry may have the settings, the most specific first."""
    return [f"{stream}.{reading}", reading] if stream else [reading]


def list_setting_keys(stream: str, reading: str, settings: Iterable[str]) -> list[str]:
    """Return all registry keys from which `settings` can come."""
    return [f"{name}.{setting}" for setting in settings for name in list_registry_names(stream, reading)]


def find_setting_key(values: Mapping[str, str], stream: str, reading: str, setting: str) -> str | None:
    """Return the key from which `setting` comes, or None if it is unset."""
    for name in list_registry_names(stream, reading):
        if values.get(key := f"{name}.{setting}"):
            return key
    return None


def get_reading_setting(values: Mapping[str, str], stream: str, reading: str, setting: str) -> str:
    """Return a `setting` such as the unit, or an empty string if it is unset. A reading has an empty `stream`."""
    key = find_setting_key(values, stream, reading, setting)
    return "" if key is None else values[key]


def get_reading_kind(values: Mapping[str, str], stream: str, reading: str) -> ReadingKind | None:
    """Return the kind of a reading or column, or None for a measurement."""
    kind = get_reading_setting(values, stream, reading, "kind")
    # A user's own transaction can append any text to the registry.
    return ReadingKind(kind) if kind in list(ReadingKind) else None


def get_counter_restarts(values: Mapping[str, str], stream: str, reading: str) -> CounterRestarts | None:
    """Return when a counter is declared to restart, or None if that must be guessed or the reading is no counter."""
    if get_reading_kind(values, stream, reading) != ReadingKind.COUNTER:
        return None

    restarts = get_reading_setting(values, stream, reading, "restarts")
    return CounterRestarts(restarts) if restarts in list(CounterRestarts) else None


def names_a_counter(values: Mapping[str, str], name: str) -> bool:
    """Return True if a setting under the registry's `name`, such as `kwh` or `meter.kwh`, applies to some counter."""
    stream, _, column = name.partition(".")
    kind = get_reading_kind(values, stream, column) if column else get_reading_kind(values, "", name)
    if kind == ReadingKind.COUNTER:
        return True
    return any(key.endswith(f".{name}.kind") and value == ReadingKind.COUNTER for key, value in values.items())


def parse_limit(text: str) -> float | None:
    """Return a limit of the registry as a number, or None."""
    try:
        limit = float(text)
    except ValueError:  # It is not set, or a user's own transaction has written something else than a number.
        return None
    return limit if math.isfinite(limit) else None

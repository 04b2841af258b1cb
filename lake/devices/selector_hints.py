"""Explain why a selector matches no device, and suggest the nearest one that does."""

from collections.abc import Collection, Mapping
from fnmatch import fnmatchcase

from edgewater.errors import quote_value
from edgewater.protocol.names import CHILD_SEPARATOR
from edgewater.settings.unmatched_names import find_nearest, list_examples
from edgewater.text.name_patterns import is_pattern
from edgewater.text.plurals import count_of

from .selector import Selector

_COMPARED_MAX = 200
"""Comparing a name with every device of a large fleet would take seconds."""


def explain_empty_selection(selector: Selector, devices: Mapping[str, Mapping[str, str]]) -> str:
    """Return why a selector that was read from TOML selects none of `devices`, which have these registry values."""
    if retired := [device for device, values in devices.items() if selector.matches(device, values)]:
        return f"it selects only {count_of(len(retired), 'retired device')}"

    for key, patterns in selector.patterns:
        existing = set(devices) if key == "device" else {values[key] for values in devices.values() if key in values}
        if not any(fnmatchcase(value, pattern) for pattern in patterns for value in existing):
            problem = f"no device matches {key} = {', '.join(map(quote_value, patterns))}"
            return f"{problem}; {_suggest(key, patterns, existing, devices)}"
    return f"no device matches all of {selector}"


def _suggest(
    key: str, patterns: Collection[str], existing: Collection[str], devices: Mapping[str, Mapping[str, str]]
) -> str:
    if not existing:
        labels = {name for values in devices.values() for name in values if name.startswith("label.")}
        nearest = find_nearest(key.removeprefix("label."), [label.removeprefix("label.") for label in labels])
        return f"did you mean label.{nearest}?" if nearest else f"set one: edgewater devices set NAME {key}=..."

    for pattern in patterns:
        if nearest := _find_nearest_pattern(pattern, existing):
            return f"did you mean {quote_value(nearest)}?"
    return f"there are {list_examples(existing)}"


def _find_nearest_pattern(pattern: str, existing: Collection[str]) -> str:
    """Return a value or a pattern that resembles `pattern` and matches one of `existing`, or ""."""
    child_pattern = f"*{CHILD_SEPARATOR}{pattern}"
    if children := [value for value in existing if fnmatchcase(value, child_pattern)]:
        return child_pattern if is_pattern(pattern) else min(children)

    stem = pattern.rstrip("*")
    if is_pattern(stem):
        return min((value for value in existing if fnmatchcase(value.lower(), pattern.lower())), default="")
    if stem == pattern:
        return _find_nearest_value(pattern, existing)

    # A name is compared with the prefix only as far as that goes, and also one letter further or less far.
    for length in (len(stem), len(stem) + 1, len(stem) - 1):
        if nearest := _find_nearest_value(stem, {value[:length] for value in existing}):
            return f"{nearest}*"
    return ""


def _find_nearest_value(name: str, existing: Collection[str]) -> str:
    letters = set(name.lower())
    similar = sorted(existing, key=lambda value: (len(letters ^ set(value.lower())), value))
    return find_nearest(name, similar[:_COMPARED_MAX])

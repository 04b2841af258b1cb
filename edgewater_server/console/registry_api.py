"""Save the form Details, which changes one device's entry in the registry.

Guarantees: a value is replaced only if it is still the one that the user saw. A repeated request succeeds.

Limits: the registry's tables are only appended to, so their transactions never conflict. Another process that changes
the same value between this check and its commit is not noticed.
"""

import threading
from collections.abc import Mapping
from pathlib import Path

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import get_gateway
from edgewater_server.status.expectations import change_registry
from lake.commits import Commits
from lake.devices.registry import apply_changes, get_existing_labels, make_metadata_lookup, parse_value, read_registry
from lake.views.inheritance import get_inherited_keys

from .access.device_moves import check_registry_change
from .unknown_readings import find_unknown_readings

_saving = threading.Lock()


class ChangedMeanwhileError(RejectError):
    """Some values are no longer those that the user saw. `current` has them by key."""

    def __init__(self, current: Mapping[str, str]) -> None:
        changes = [
            f"set {key} to {quote_value(value)}" if value else f"cleared {key}" for key, value in current.items()
        ]
        super().__init__(
            f"Not saved, because somebody has {' and '.join(changes)} in the meantime. Save again to replace that."
        )
        self.current = current


def save_details(
    directory: Path,
    lake: Commits,
    device: str,
    values: Mapping[str, str],
    seen: Mapping[str, str],
    *,
    share_history: bool,
) -> list[str]:
    """Store `values`, and return the warnings about them. `seen` has the values that they are meant to replace.

    Raises:
        ChangedMeanwhileError: A value is neither the one in `seen` nor the new one.
        SharedHistoryError: The change needs `share_history`.
        RejectError: A key or a value is invalid, or a low limit would be above the high one.
    """
    with _saving:
        snapshot = lake.snapshot()
        labels = get_existing_labels(snapshot)
        values = {key: parse_value(device, key, text, labels) for key, text in values.items()}
        entries = read_registry(snapshot, device)
        before = make_metadata_lookup(entries)(device)
        after = make_metadata_lookup(apply_changes(entries, {device: values}))(device)

        _check_unchanged(seen, before, after)
        checked = check_registry_change(directory, snapshot, {device: values}, share_history=share_history)
        warnings = checked.warnings + _describe_inherited_values(device, values, after)
        warnings += map(str, find_unknown_readings(snapshot, {device: values}))

        change_registry(directory, lake, {device: values}, checked.marks)
    return warnings


def _check_unchanged(seen: Mapping[str, str], before: Mapping[str, str], after: Mapping[str, str]) -> None:
    changed = {}
    for key, seen_value in seen.items():
        current = before.get(key, "")
        if current not in (seen_value, after.get(key, "")):
            changed[key] = current

    if changed:
        raise ChangedMeanwhileError(changed)


def _describe_inherited_values(device: str, values: Mapping[str, str], after: Mapping[str, str]) -> list[str]:
    """Return a warning for each cleared key that still has a value."""
    warnings = []
    for key, value in values.items():
        if not value and key in after:
            source = f"its gateway {get_gateway(device)}" if key in get_inherited_keys(after) else "all devices ('*')"
            warnings.append(
                f"{key} is {quote_value(after[key])}, which is set for {source}. "
                "A device can have another value, but cannot clear that one."
            )
    return warnings

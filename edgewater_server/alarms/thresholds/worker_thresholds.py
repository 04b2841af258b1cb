"""List the thresholds for the worker, which writes a reading that crosses one without its usual delay."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from edgewater_server.alarms.definition.config_types import AlarmRule, RuleKind
from edgewater_server.alarms.definition.controls import Control
from lake.devices.reading_settings import list_setting_keys
from lake.devices.registry import ALL_DEVICES, RegistryEntry
from stream_jobs.worker.writing.threshold_watch import ReadingThresholds, name_column

__all__ = ["list_thresholds"]


def list_thresholds(
    rules: Iterable[AlarmRule], registry: Mapping[str, RegistryEntry], controls: Iterable[Control] = ()
) -> dict[str, ReadingThresholds]:
    """Return the thresholds by reading or column. The rules' selectors are ignored, which costs only an early write."""
    by_reading = defaultdict[str, list[AlarmRule]](list)
    for rule in rules:
        if rule.kind == RuleKind.THRESHOLD:
            by_reading[name_column(rule.stream, rule.reading) if rule.stream else rule.reading].append(rule)
    thresholds = {reading: _combine_rules(group, registry) for reading, group in by_reading.items()}

    for control in controls:
        if control.confirm:
            thresholds.setdefault(control.confirm, ReadingThresholds()).is_confirmation = True
    return thresholds


def _combine_rules(rules: list[AlarmRule], registry: Mapping[str, RegistryEntry]) -> ReadingThresholds:
    keys = {key for rule in rules for key in list_setting_keys(rule.stream, rule.reading, rule.registered)}
    by_device = {}
    if keys:
        for device, entry in registry.items():
            if present := keys & entry.values.keys():
                by_device[device] = sorted(float(entry.values[key]) for key in present)

    limits = {limit for rule in rules for limit in (rule.above, rule.below, rule.ends_above, rule.ends_below)}
    limits.update(value for rule in rules for value in rule.equals if isinstance(value, float))
    limits.update(by_device.pop(ALL_DEVICES, ()))
    return ReadingThresholds(
        limits=sorted(limit for limit in limits if limit is not None),
        by_device=by_device,
        delays_s=sorted({delay_s for rule in rules for delay_s in (rule.hold_s, rule.ends_after_s) if delay_s}),
        values=max(rule.times[1] if rule.times else 1 for rule in rules),
    )

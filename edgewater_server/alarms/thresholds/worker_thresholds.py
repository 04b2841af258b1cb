"""List the thresholds for the worker, which writes a reading that crosses one without its usual delay.

Limits: a worker gets the thresholds of its own host's settings. Until a host has pulled an edit, the readings that its
worker stores reach the edited rule with the usual delay.
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from edgewater.status.periodic import PeriodicCheck
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, RuleKind
from edgewater_server.alarms.definition.controls import Control
from lake.commits import Commits
from lake.devices.reading_settings import list_setting_keys
from lake.devices.registry import ALL_DEVICES, RegistryEntry, get_registry_version, read_registry
from stream_jobs.threshold_watch import ReadingThresholds, name_column, write_thresholds

_log = logging.getLogger("edgewater.alarms")

_STANDBY_INTERVAL_S = 2.0


class StandbyThresholds(PeriodicCheck):
    """Shares the thresholds while the service stands by, because the owner reaches only its own host's workers."""

    def __init__(
        self, directory: Path, lake: Commits, get_rules: Callable[[], AlarmConfig], is_standby: Callable[[], bool]
    ) -> None:
        super().__init__("pass the thresholds to the workers", _STANDBY_INTERVAL_S, _log)
        self._directory = directory
        self._lake = lake
        self._get_rules = get_rules
        self._is_standby = is_standby
        self._shared_inputs: object = None

    def _check_once(self) -> None:
        if not self._is_standby():
            self._shared_inputs = None  # The owner's loop replaces the file.
            return

        rules = self._get_rules()
        snapshot = self._lake.snapshot(held=False)
        inputs = rules, get_registry_version(snapshot)
        if inputs != self._shared_inputs:
            registry = read_registry(snapshot)
            if self._is_standby():  # The service may have taken over while the lake was read.
                share_thresholds(self._directory, rules, registry)
                self._shared_inputs = inputs


def share_thresholds(directory: Path, rules: AlarmConfig, registry: Mapping[str, RegistryEntry]) -> None:
    """Tell the workers of the stack in `directory` which values to write without delay."""
    try:
        write_thresholds(directory / "run", list_thresholds(rules.alarms.values(), registry, rules.controls.values()))
    except FileNotFoundError:
        _log.debug("%s has no run directory, and so no worker", directory)
    except OSError as error:
        _log.warning("alarms may be late: the workers cannot get the thresholds: %s", error)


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

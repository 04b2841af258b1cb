"""Keep the targets in step with the settings and the devices, and find the rows that must be stored.

Limits: a pattern has at most TARGETS_MAX targets. They are the devices that were found first.
"""

from __future__ import annotations

import copy
import hashlib
import logging
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater_server.alarms.definition.config_types import DeviceDetails
from edgewater_server.alarms.definition.controls import OFF, Control
from lake.devices.expectation import is_retired
from lake.snapshots.internal_snapshot import InternalSnapshot

from .tables import CONTROLS, Declaration, State, TargetRecord, build_control_rows, format_value, load_controls
from .target import ENDED_FORCE, Target
from .wanted import TargetKey

__all__ = ["TARGETS_MAX", "TargetSet"]

_log = logging.getLogger("edgewater.alarms")

TARGETS_MAX = 1000


class TargetSet:
    """The targets of one lake. `on_release` gets each one that loses its actuator, with a warning if it was active."""

    def __init__(self, on_release: Callable[[TargetKey, str], None]) -> None:
        self.active: dict[TargetKey, Target] = {}
        self.crowded: set[str] = set()
        """The controls whose pattern matches too many devices."""
        self._on_release = on_release
        self._records: dict[TargetKey, TargetRecord] = {}
        self._stored: dict[TargetKey, TargetRecord] = {}
        self._declarations: dict[str, Declaration] = {}
        self._published: dict[str, Declaration] = {}
        self._patterns: list[Control] = []
        self._devices: set[str] = set()
        self._counts = Counter[str]()

    def load(self, snapshot: InternalSnapshot) -> list[TargetRecord]:
        """Return the stored records, which replace those in memory. Call `set_controls()` next."""
        self._published, records = load_controls(snapshot)
        self._records = {(record.control, record.device): record for record in records}
        self._stored = {key: copy.copy(record) for key, record in self._records.items()}
        for key, target in list(self.active.items()):
            stored = self._records.get(key)
            if stored == target.record:
                target.record = self._records[key]
            else:
                del self.active[key]  # Its round belongs to changes that were not stored.
        return records

    def set_controls(self, controls: Mapping[str, Control], details: DeviceDetails, now_s: float) -> None:
        """Switch to these declarations and registry values."""
        self._details = details
        self._declarations = {name: _declare(control) for name, control in controls.items()}
        self._patterns = [control for control in controls.values() if control.has_pattern]
        self._devices = set()
        self._counts = Counter()
        self.crowded = set()

        previous, self.active = self.active, {}
        for (name, device), record in self._records.items():
            control = controls.get(name)
            if record.state == State.REMOVED:
                continue
            if control is None or not control.matches(device):
                self._release(record, f"control {name} no longer includes {device}")
            elif is_retired(details(device)):
                self._release(record, f"{device} was retired, and has lost its control {name}")
            elif record.address != _digest_address(control):
                self._release(record, f"control {name} of {device} has a new target")
                self._add(control, device)
            else:
                target = previous.get((name, device)) or Target(control, record)
                _apply_declaration(target, control, now_s)
                self.active[name, device] = target
                self._counts[name] += 1

        for control in controls.values():
            if not control.has_pattern:
                self._add(control, control.device)

    def add_devices(self, devices: Iterable[str]) -> None:
        """Give these devices the controls whose pattern they match."""
        if not self._patterns:
            return
        new_devices = set(devices) - self._devices
        self._devices |= new_devices
        for device in sorted(new_devices):
            for control in self._patterns:
                if control.matches(device):
                    self._add(control, device)

    def _add(self, control: Control, device: str) -> None:
        key = control.name, device
        if key in self.active or is_retired(self._details(device)):
            return
        if self._counts[control.name] >= TARGETS_MAX:
            self.crowded.add(control.name)
            return

        record = self._records.setdefault(key, TargetRecord(control=control.name, device=device))
        record.state = State.IDLE
        record.address = _digest_address(control)
        self.active[key] = Target(control, record)
        _apply_declaration(self.active[key], control, 0.0)
        self._counts[control.name] += 1

    def _release(self, record: TargetRecord, event: str) -> None:
        """Leave an actuator as it is. If the target returns, it is like a new one, but keeps a pause or an Off."""
        warning = ""
        if record.wanted is not None:
            warning = f"{event}; the former actuator stays as it is, and was last wanted {format_value(record.wanted)}"
            _log.warning("%s", warning)

        key = record.control, record.device
        blank = TargetRecord(control=key[0], device=key[1], revision=record.revision + 1, state=State.REMOVED)
        blank.pause = ENDED_FORCE if record.forced_by else record.pause
        if record.hand == OFF and not blank.pause:
            blank.hand, blank.user = OFF, record.user
        self._records[key] = blank
        self._on_release(key, warning)

    def forget_device(self, device: str) -> None:
        """Drop the records of a device that was erased, so that they are not written again."""
        for key in [key for key in self._records if key[1] == device]:
            del self._records[key]
            self._stored.pop(key, None)
            self.active.pop(key, None)
            self._on_release(key, "")

    def take_changes(self, changed_at: datetime) -> dict[str, pa.Table]:
        """Return the rows that differ from the stored ones, by table."""
        changed = {key: record for key, record in self._records.items() if record != self._stored.get(key)}
        declarations: dict[str, Declaration | None] = {}
        if self._declarations != self._published:
            names = sorted(self._declarations.keys() | self._published.keys())
            declarations = {name: self._declarations.get(name) for name in names}
        if not (changed or declarations):
            return {}

        self._stored |= {key: copy.copy(record) for key, record in changed.items()}
        self._published = self._declarations
        return {CONTROLS: build_control_rows(changed.values(), changed_at, declarations)}


def _declare(control: Control) -> Declaration:
    return Declaration(
        name=control.name,
        device=control.device,
        range=control.range,
        users=control.users,
        default=control.default,
        confirm=control.confirm,
    )


def _apply_declaration(target: Target, control: Control, now_s: float) -> None:
    record = target.record
    target.control = control
    if record.hand is not None:
        try:
            control.parse_value(record.hand)
        except RejectError:
            target.end_hand()  # The range has changed.

    message = _digest(control.on, control.off, control.send, control.confirm)
    if record.message != message:
        record.message = message
        record.reported = record.reported_at = None
        target.clear_confirmation(now_s)


def _digest_address(control: Control) -> str:
    return _digest(control.call, control.mqtt, control.server.rpartition("@")[2])


def _digest(*settings: object) -> str:
    return hashlib.sha256(repr(settings).encode()).hexdigest()[:16]

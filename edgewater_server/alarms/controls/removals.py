"""Send off to the actuator of a removed control, if that was its default.

The settings no longer say how to reach such an actuator, so the controls whose default is off are kept with the
service's state. That covers an edit while the service was stopped. A control holds no password, only its source.

Limits: off gets one attempt, and none if the service stops first.
"""

import copy
from collections.abc import Collection, Mapping

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from edgewater_server.alarms.definition.controls import OFF, Control

from .renames import get_actuator, identify_actuator
from .tables import Source, TargetRecord
from .target import Target
from .wanted import TargetKey


class Removals:
    """The controls before the latest edit. `targets` are the removed ones whose attempt with off has not ended."""

    def __init__(self) -> None:
        self.targets: dict[TargetKey, Target] = {}
        self._controls: dict[str, Control] = {}

    def load(self, encoded: bytes) -> None:
        """Continue from the result of `encode()`, which is empty if none was stored."""
        self._controls = msgspec.json.decode(encoded, type=prepare_type(dict[str, Control])) if encoded else {}

    def encode(self) -> bytes:
        return msgspec.json.encode(self._controls)

    def remember(self, controls: Mapping[str, Control], untouched: Collection[str]) -> None:
        """Note the present controls, after the targets that they lack have been removed."""
        self._controls = {name: control for name, control in self._controls.items() if name in untouched}
        self._controls |= {name: control for name, control in controls.items() if control.default == OFF}

    def forget(self) -> None:
        """Let the next removals send nothing, because they are no edit."""
        self._controls = {}

    def find_control(self, record: TargetRecord) -> Control | None:
        """Return the former control of a record, if its removal is to send off."""
        if record.wanted is None or record.forced_by or record.pause:
            return None  # An unused or paused control leaves a running machine running.

        pending = self.targets.get(TargetKey(record.control, record.device))  # Its removal may not have been stored.
        control = pending.control if pending else self._controls.get(record.control)
        return control if control and identify_actuator(control) == get_actuator(record) else None

    def add(self, control: Control, record: TargetRecord, now_s: float) -> None:
        """Have off sent once. The target is not stored, so it gets a copy of the record."""
        target = Target(control, copy.copy(record))
        target.end_manual_value()
        target.record.wanted, target.record.source = OFF, Source.DEFAULT
        target.clear_confirmation(now_s)
        self.targets.setdefault(target.key, target)

    def cancel(self, device: str) -> None:
        """Send no off to a device that has gained a control, which may have the same actuator."""
        for key in [key for key in self.targets if key.device == device]:
            del self.targets[key]

    def cancel_shared(self, active: Mapping[TargetKey, Target]) -> None:
        """Send no off to an actuator that a remaining target has too, perhaps under another device's name."""
        if self.targets:
            commands = {_describe_off(target) for target in active.values() if target.control.is_switch}
            self.targets = {
                key: target
                for key, target in self.targets.items()
                if key not in active and _describe_off(target) not in commands
            }

    def take_finished(self) -> dict[TargetKey, str | None]:
        """Drop the targets whose attempt has ended. Return why each may have failed, or None if it has not."""
        finished: dict[TargetKey, str | None] = {}
        for key, target in list(self.targets.items()):
            if target.round.failure is not None:
                finished[key] = target.round.failure.reason
            elif target.round.done_s is not None:
                finished[key] = "the device is offline" if target.record.is_offline else None
            else:
                continue
            del self.targets[key]
        return finished


def _describe_off(target: Target) -> tuple[str, str, bytes]:
    """Return where off goes, and its payload."""
    control, device = target.addressed_control, target.record.device
    if control.call:
        return device, control.call, control.build_payload(OFF)
    return control.server.rpartition("@")[2], control.build_topic(device), control.build_payload(OFF)

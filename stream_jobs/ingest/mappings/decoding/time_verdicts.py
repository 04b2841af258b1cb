"""Remember what is known about the time that each device sends in a field. No I/O.

`field_judge.py` reaches the verdicts, `owner_file.py` stores them, and `standby/shared_owners.py` passes them to other
hosts.

Guarantees: a verdict holds only from its own receipt on, so a message that is decoded again gets the same times.
Processes that know the same verdicts agree, in whatever order they have learned them. No verdict follows a wrong one.

Limits: a mapping has verdicts on at most DEVICES_MAX devices for each field, and keeps the last HISTORY_MAX of each.
"""

import threading
from collections.abc import Callable, Iterable

import msgspec

DEVICES_MAX = 100_000
HISTORY_MAX = 4


class TimeVerdict(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    since_us: int
    """The first receipt for which it holds."""
    mapping: str
    field: str
    device: str
    zone: str | None
    """The zone in which the field has the right time, or None if its time is wrong."""


type History = tuple[TimeVerdict, ...]
"""The verdicts on one device and field, the oldest first."""


def find_verdict(history: History, received_us: int) -> TimeVerdict | None:
    """Return the verdict that holds for a message."""
    for verdict in reversed(history):
        if verdict.since_us <= received_us:
            return verdict
    return None


def _merge(history: History, verdict: TimeVerdict) -> History:
    merged: list[TimeVerdict] = []
    for candidate in sorted((*history, verdict), key=lambda entry: (entry.since_us, entry.zone or "")):
        if not merged or merged[-1].zone not in (None, candidate.zone):
            merged.append(candidate)
    return tuple(merged[-HISTORY_MAX:])


class TimeVerdicts:
    """The verdicts that one process knows. It is thread-safe.

    Attributes:
        version: Grows with every change.
        is_forgotten: Tells whether what was known of a device at a time has been erased since.
    """

    def __init__(self, is_forgotten: Callable[[str, int], bool], alert: Callable[[str], None]) -> None:
        self.version = 0
        self.is_forgotten = is_forgotten
        self._alert = alert
        self._lock = threading.RLock()
        self._histories: dict[tuple[str, str], dict[str, History]] = {}
        self._full_mappings: set[str] = set()
        self._additions: list[TimeVerdict] | None = None

    def get_histories(self, mapping: str, field: str) -> dict[str, History]:
        """Return the verdicts by device. The dict stays current, and only this class changes it."""
        with self._lock:
            return self._histories.setdefault((mapping, field), {})

    def adopt(self, verdicts: Iterable[TimeVerdict]) -> None:
        """Add verdicts of this process or of others."""
        with self._lock:
            for verdict in verdicts:
                if not self.is_forgotten(verdict.device, verdict.since_us):
                    self._add(verdict)

    def _add(self, verdict: TimeVerdict) -> None:
        histories = self.get_histories(verdict.mapping, verdict.field)
        history = histories.get(verdict.device, ())
        if not history and len(histories) >= DEVICES_MAX:
            self._report_limit(verdict.mapping)
        elif (merged := _merge(history, verdict)) != history:
            histories[verdict.device] = merged
            self.version += 1
            if len(merged) <= len(history):
                self._additions = None
            elif self._additions is not None:
                self._additions.append(verdict)

    def _report_limit(self, mapping: str) -> None:
        if mapping not in self._full_mappings:
            self._full_mappings.add(mapping)
            self._alert(
                f"mapping {mapping} has judged the clocks of {DEVICES_MAX:,} devices, so it may misdate the late "
                "messages of further ones; set its `time`, and `timezone` if the times have no offset"
            )

    def copy_mapping(self, old_name: str, new_name: str) -> None:
        """Let a renamed mapping keep its verdicts. Dead letters still have the old name."""
        verdicts = [verdict for verdict in self.list_verdicts() if verdict.mapping == old_name]
        self.adopt(msgspec.structs.replace(verdict, mapping=new_name) for verdict in verdicts)

    def drop_forgotten(self) -> None:
        with self._lock:
            for histories in self._histories.values():
                for device, history in list(histories.items()):
                    if not self.is_forgotten(device, history[0].since_us):
                        continue
                    if kept := tuple(entry for entry in history if not self.is_forgotten(device, entry.since_us)):
                        histories[device] = kept
                    else:
                        del histories[device]
                    self.version += 1
                    self._additions = None

    def list_verdicts(self) -> list[TimeVerdict]:
        with self._lock:
            histories = [history for by_device in self._histories.values() for history in by_device.values()]
        return [verdict for history in histories for verdict in history]

    def take_additions(self) -> list[TimeVerdict] | None:
        """Return the verdicts since the last call. Return None at the first call, and if any has been removed."""
        with self._lock:
            additions, self._additions = self._additions, []
            return additions

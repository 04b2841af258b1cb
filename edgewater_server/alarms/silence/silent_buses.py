"""Give the children of a gateway one alarm when many fall silent together, as they do when their bus fails.

The alarm's device is the gateway, and its `reading` is the first child's name, because a gateway may have several
buses. Its members are not stored: they are the children that were last seen at its start or shortly after. It ends
when fewer than CHILDREN_MIN are left, and those then get alarms of their own.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from edgewater.protocol.names import get_gateway, label_device
from edgewater_server.alarms.definition.config_types import AlarmRule
from edgewater_server.alarms.evaluation.occurrence import NOT_WATCHED, OUTSIDE_HOURS, AlarmKey, Occurrence

CHILDREN_MIN = 5
TOGETHER_S_MAX = 60.0
_PRECISION_S = 0.01
_NAMED_MAX = 3


class Child(NamedTuple):
    """A child without an alarm of its own. `seen_s` is a steady time."""

    name: str
    seen_s: float
    timeout_s: float

    def was_last_seen_near(self, since_s: float) -> bool:
        return -_PRECISION_S <= self.seen_s - since_s <= min(self.timeout_s / 2, TOGETHER_S_MAX)


def is_bus_alarm(device: str, reading: str) -> bool:
    """Return True if the no-data alarm with this device and reading is about a bus."""
    return bool(device) and get_gateway(reading) == device


def is_group_alarm(device: str, site: str, reading: str) -> bool:
    """Return True for the alarm of a site or a bus, which can end while some of its devices are still silent."""
    return is_bus_alarm(device, reading) if device else bool(site)


class SilentBuses:
    """The open alarms about buses, continued from `holding`."""

    def __init__(self, holding: Iterable[Occurrence] = ()) -> None:
        self.open: dict[AlarmKey, Occurrence] = {alarm.key: alarm for alarm in holding}

    def end_alarms(
        self, rule: AlarmRule, children: Mapping[str, list[Child]], is_watched: Callable[[str], bool], now: datetime
    ) -> list[Occurrence]:
        """Remove and return the rule's alarms that have ended. `children` must be complete, and is keyed by gateway."""
        ended = []
        for alarm in [alarm for alarm in self.open.values() if alarm.alarm.name == rule.name]:
            members = _list_members(alarm, children.get(alarm.device, []))
            if len(members) < CHILDREN_MIN:
                reason = None
            elif sum(is_watched(child.name) for child in members) < CHILDREN_MIN:
                reason = NOT_WATCHED
            elif not rule.is_active_at(now):
                reason = OUTSIDE_HOURS
            else:
                continue
            ended.append(replace(self.open.pop(alarm.key), until=now, reason=reason))
        return ended

    def absorb(self, overdue: Iterable[Occurrence], children: Mapping[str, list[Child]]) -> set[str]:
        """Open an alarm for each bus among one rule's new alarms. Return the children that get none of their own now.

        `children` holds those that the rule watches, by gateway.
        """
        by_gateway = defaultdict[str, dict[str, Occurrence]](dict)
        for alarm in overdue:
            if gateway := get_gateway(alarm.device):
                by_gateway[gateway][alarm.device] = alarm

        absorbed: set[str] = set()
        for gateway, alarms in by_gateway.items():
            absorbed |= self._absorb_children(gateway, alarms, children.get(gateway, []))
        return absorbed

    def _absorb_children(self, gateway: str, alarms: Mapping[str, Occurrence], children: list[Child]) -> set[str]:
        rule = next(iter(alarms.values())).alarm
        absorbed: set[str] = set()
        for bus in self.open.values():
            if (bus.alarm.name, bus.device) == (rule.name, gateway):
                absorbed.update(child.name for child in _list_members(bus, children))

        for first in sorted(children, key=lambda child: (child.seen_s, child.name)):
            if first.name not in alarms or first.name in absorbed:
                continue
            # A child that is allowed a much longer silence must not delay the alarm.
            names = sorted(
                child.name
                for child in _list_members(alarms[first.name], children)
                if child.name not in absorbed and child.timeout_s <= 1.5 * first.timeout_s
            )
            if len(names) < CHILDREN_MIN:
                continue

            absorbed.update(names)
            if all(name in alarms for name in names):  # Otherwise, wait until the others are overdue or seen.
                bus = _describe_bus(gateway, alarms[first.name], names)
                self.open.setdefault(bus.key, bus)
        return absorbed


def _list_members(alarm: Occurrence, children: list[Child]) -> list[Child]:
    since_s = (alarm.since + alarm.offset).timestamp()
    return [child for child in children if child.was_last_seen_near(since_s)]


def _describe_bus(gateway: str, first: Occurrence, names: list[str]) -> Occurrence:
    if first.reading:
        subject = "{watched} is silent on {count} devices behind it"
    else:
        subject = "{count} devices behind it are silent"

    rule = replace(first.alarm, text=f"{{name}}: {subject} ({{examples}}, ...)")
    examples = ", ".join(map(label_device, names[:_NAMED_MAX]))
    fields = {"watched": first.reading, "count": str(len(names)), "examples": examples}
    return replace(first, alarm=rule, device=gateway, reading=first.device, more=fields, silent_children=tuple(names))

"""Release the end of a shared alarm to a receiver once the fate of that receiver's devices is known.

The alarm of a site, gateway or bus ends at the first sign of life, and the timeouts of the devices behind it begin
again. Some of those may be dead. A receiver that was told their names, or a lamp, would take the end for an all-clear.
So the outbox holds that message until each device has reported again or has another alarm.

Conversely, a bus's alarm can outlast the silence of one receiver's devices. That receiver then gets its end early.

Limits: the end is not held for a device that can get no alarm, nor for longer than a day or twice the rule's timeout.
Its text then names the device as still silent.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime, tzinfo

from edgewater.protocol.names import get_gateway
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails, RuleKind
from edgewater_server.alarms.evaluation.occurrence import format_end
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.receivers.notification import Notification
from edgewater_server.alarms.silence.silent_buses import TOGETHER_S_MAX
from edgewater_server.alarms.tracking.routing import describe_devices
from edgewater_server.alarms.tracking.tracker import AlarmRecord
from edgewater_server.status.device_stats import DevicePresence
from lake.devices.expectation import may_be_silent

from .outbox import NotificationOutbox

_HELD_S_MAX = 86_400.0
_PRECISION_S = 1.0


class HeldEndReleaser:
    """Judges the held ends by one status of the stack.

    `holding` are the alarms whose condition has not ended.
    `get_last_value_s` returns the wall time of a device's last value of a rule's reading, or None if it has had none.
    """

    def __init__(
        self,
        devices: Iterable[DevicePresence],
        get_last_value_s: Callable[[AlarmRule, str], float | None],
        device_details: DeviceDetails,
        holding: Iterable[AlarmRecord],
        timeline: Timeline,
    ) -> None:
        self._presence = {device["device"]: device for device in devices}
        self._get_last_value_s = get_last_value_s
        self._details = device_details
        self._timeline = timeline
        self._open = defaultdict[tuple[str, str, str], list[AlarmRecord]](list)
        """The alarms by rule, device and site. A problem of children may be filed under any one of them."""
        for entry in holding:
            rule, device, site, _ = entry.key
            if entry.kind == RuleKind.PROBLEM:
                device = get_gateway(device) or device
            if device or site:
                self._open[rule, device, site].append(entry)

    def end_summaries(self, bus: AlarmRecord, rule: AlarmRule, outbox: NotificationOutbox) -> None:
        """Queue the end of an open alarm for each receiver whose summary names only devices that are back."""
        for receiver, devices in outbox.list_open_summaries(bus).items():
            raised_at = outbox.get_start_time(str(bus.alarm))
            if all(self._find_return(rule, device, raised_at) for device in devices):
                outbox.end_summary(bus, receiver, self._timeline.now)

    def release(self, outbox: NotificationOutbox, rules: AlarmConfig) -> None:
        """Release each held end that has no device left to wait for."""
        for message in outbox.list_held():
            rule = rules.alarms.get(message.fields["alarm"])
            if rule is None or rule.kind not in (RuleKind.NO_DATA, RuleKind.PROBLEM):
                outbox.release(message, {})  # Nothing follows its devices any more, and its text promises nothing.
                continue

            raised_at = outbox.get_start_time(message.number)
            returns = {device: self._find_return(rule, device, raised_at) for device in message.silent_devices}
            silent = [device for device, returned_at in returns.items() if returned_at is None]
            if any(self._is_awaited(rule, device, message) for device in silent):
                continue

            changes = _reword(message, rule, returns, rules.message_zone) if message.is_summary else {}
            outbox.release(message, changes)

    def _find_last_report(self, rule: AlarmRule, device: str) -> datetime | None:
        seen_s = self._get_last_value_s(rule, device)
        if seen_s is None and device in self._presence:
            seen_s = self._presence[device]["seen_at"]
        return None if seen_s is None else datetime.fromtimestamp(seen_s, UTC)

    def _has_reported(self, rule: AlarmRule, device: str, since: datetime, margin_s: float) -> bool:
        """Return True if the device has reported more than `margin_s` after `since`."""
        reported_at = self._find_last_report(rule, device)
        get_age_s = self._timeline.get_age_s  # Unlike times, ages compare across steps of the clock.
        return reported_at is not None and get_age_s(reported_at) < get_age_s(since) - margin_s

    def _find_return(self, rule: AlarmRule, device: str, raised_at: datetime) -> datetime | None:
        """Return when the device last reported, or None if it has not since `raised_at` or is silent again."""
        starts = [raised_at, *(entry.since for entry in self._list_alarms(rule, device))]
        is_back = all(self._has_reported(rule, device, start, _PRECISION_S) for start in starts)
        return self._find_last_report(rule, device) if is_back else None

    def _list_alarms(self, rule: AlarmRule, device: str) -> list[AlarmRecord]:
        """Return the rule's other alarms about the device, its gateway or their sites."""
        alarms = []
        for name in filter(None, (device, get_gateway(device))):
            site = self._details(name).get(rule.together, "")
            alarms += self._open[rule.name, name, ""] + self._open[rule.name, "", site]
        return alarms

    def _is_awaited(self, rule: AlarmRule, device: str, message: Notification) -> bool:
        """Return True if a device that is still silent has no other alarm yet, but will get one unless it reports."""
        for entry in self._list_alarms(rule, device):
            if not self._has_reported(rule, device, entry.since, TOGETHER_S_MAX):
                return False

        details = self._details(device)
        if may_be_silent(details) or not rule.watches(device, details) or not rule.is_active_at(self._timeline.now):
            return False

        if (presence := self._presence.get(device)) is not None:
            has_timeout = rule.silent_s or rule.reading or presence["regular"] or presence["silent"]
            if presence["ended"] or not has_timeout:
                return False

        held_s_max = max(_HELD_S_MAX, 2 * (rule.silent_s or rule.hold_s))
        return self._timeline.get_age_s(message.made_at) < held_s_max


def _reword(
    message: Notification, rule: AlarmRule, returns: Mapping[str, datetime | None], zone: tzinfo | None
) -> dict[str, str]:
    """Return the fields that say which of a summary's devices are back. `returns` has None for the others."""
    names = message.silent_devices
    silent = [names[device] for device, returned_at in returns.items() if returned_at is None]
    back = [names[device] for device, returned_at in returns.items() if returned_at is not None]
    if silent:
        text = f"{describe_devices(silent, rule.reading, 'still silent')} after the end of alarm {message.number}"
        if back:
            text += f"; {describe_devices(back, rule.reading, 'back')}"
        return {"text": text}

    since = datetime.fromisoformat(message.fields["since"])
    until = max(datetime.fromisoformat(message.fields["until"]), *filter(None, returns.values()))
    text = format_end(describe_devices(back, rule.reading, "silent"), since, until, zone)
    return {"text": text, "until": until.isoformat()}

"""Track the devices that accept deployments: their last reports, and whether they are online.

A device is online until it reports that it is stopping, or has been silent for `offline_after_s` although it was asked
to report. Silence does not count during the device's `send_interval_s`, while the controller itself is away from the
brokers, or in the first SETTLE_S after it has connected.

Limits: there are at most `devices_max` devices. A changed state is stored within seconds, and mere signs of life every
few minutes. Losing either does no harm, because the device reports again.
"""

import math
from dataclasses import dataclass, field

import msgspec

from edgewater.errors import LimitError
from edgewater.protocol.deployments import AGENT_DEPLOYMENT, FAILED, DeploymentReport, Report

_FAILURES_KEPT = 8
SETTLE_S = 60.0
CONFIRM_S = 10.0
"""A device that has not answered a message after this long is asked to report, which repairs the loss of either."""


class StoredDevice(msgspec.Struct, frozen=True, omit_defaults=True):
    """The part of a `Device` that survives a restart."""

    name: str
    report: Report
    seen_at: float
    online: bool
    failed_revisions: dict[str, list[int]] = {}
    is_from_backup: bool = False
    ahead: frozenset[str] = frozenset()


@dataclass(slots=True)
class Device:
    """A device that has reported. `seen_at` is a Unix time, and the fields that end in `_s` are monotonic."""

    name: str
    report: Report
    seen_at: float
    online: bool
    failed_revisions: dict[str, list[int]] = field(default_factory=dict)
    """The last revisions that the device has failed, by deployment. A report only tells about the newest revision."""
    is_from_backup: bool = False
    """Whether the store was restored, and the device has not reported since."""
    ahead: frozenset[str] = frozenset()
    """The deployments in which the device may have changes that a restored store lacks."""
    broker: int | None = None
    """The index of the broker that delivered the report, or None if the report was loaded from the store."""
    seen_s: float = -math.inf
    ask_at_s: float = math.inf
    """When to ask for a report, unless one has arrived."""
    sent: tuple[str, bytes] = ("", b"")
    """The id and nonce of the last desired state that was sent, at `sent_s`."""
    sent_s: float = -math.inf

    def accepts(self, deployment: str) -> bool:
        """Return False for the agent's own deployment unless the device has opted in to upgrades."""
        return deployment != AGENT_DEPLOYMENT or self.report.accepts_upgrades

    def get_deployment(self, name: str) -> DeploymentReport | None:
        return next((report for report in self.report.deployments if report.name == name), None)


@dataclass(slots=True)
class DeviceTable:
    """All devices by name, and which of them differ from the store."""

    offline_after_s: float
    devices_max: int
    by_name: dict[str, Device] = field(default_factory=dict)
    changed: set[str] = field(default_factory=set)
    """The devices whose state has changed, or that were forgotten."""
    seen: set[str] = field(default_factory=set)
    _awaited: set[str] = field(default_factory=set)
    _settled_at_s: float = -math.inf
    _first_answers_due_s: float = math.inf

    def record(self, name: str, report: Report, broker: int, now_at: float, now_s: float) -> bool:
        """Record a report, and return True if it says more than that the device is still there.

        Raise LimitError if the device is new and the table is full.
        """
        device = self.by_name.get(name)
        is_news = device is None or not device.online or _summarize(device.report) != _summarize(report)
        if device is None:
            if len(self.by_name) >= self.devices_max:
                advice = "raise [controller] devices_max, or retire unused devices with `edgewater devices remove`"
                raise LimitError(
                    "the number of devices with deployments", len(self.by_name) + 1, self.devices_max, advice
                )
            device = self.by_name[name] = Device(name, report, now_at, online=True)

        has_moved = device.broker not in (None, broker)
        if has_moved and report.stopping:
            return False  # A device reports when it connects, so this was delayed at a broker that it has left.

        device.report = report
        device.broker = broker
        device.online = not report.stopping
        device.failed_revisions = _update_failures(device.failed_revisions, report)
        device.seen_at = now_at
        device.seen_s = now_s
        device.ask_at_s = now_s + report.send_interval_s + self.offline_after_s / 2
        if has_moved:  # If this report was delayed, the answer leads back to the device's real broker.
            device.ask_at_s = min(device.ask_at_s, now_s + CONFIRM_S)

        self._awaited.discard(name)
        if is_news:
            self.changed.add(name)
        else:
            self.seen.add(name)
        return is_news

    def forget(self, name: str) -> None:
        del self.by_name[name]
        self._awaited.discard(name)
        self.changed.add(name)

    def await_reports(self, broker: int, now_s: float) -> None:
        """Note that the controller has connected to a broker, whose devices may not be back yet."""
        self._settled_at_s = now_s + min(SETTLE_S, self.offline_after_s)
        self._first_answers_due_s = min(self._first_answers_due_s, now_s + CONFIRM_S)
        for device in self.by_name.values():
            if device.online and device.broker in (None, broker):
                self._awaited.add(device.name)
                device.ask_at_s = now_s + CONFIRM_S

    def is_missing(self, device: Device, now_s: float) -> bool:
        """Return True if the device has not answered since the controller started, although it had the time."""
        return device.broker is None and now_s >= self._first_answers_due_s

    def is_settled(self, now_s: float) -> bool:
        """Return True if it is known which devices are online."""
        return not self._awaited or now_s >= self._settled_at_s

    def mark_silent_offline(self, now_s: float) -> bool:
        """Return True if a device has gone offline. Call this only while settled and connected to a broker."""
        self._awaited.clear()
        limit_s = now_s - self.offline_after_s
        silent = [
            device
            for device in self.by_name.values()
            if device.online and device.seen_s + device.report.send_interval_s < limit_s
        ]
        for device in silent:
            device.online = False
            self.changed.add(device.name)
        return bool(silent)

    def take_due_for_asking(self, now_s: float) -> list[Device]:
        """Return the online devices whose report is overdue, and schedule the next time to ask them."""
        due = [device for device in self.by_name.values() if device.online and now_s >= device.ask_at_s]
        for device in due:
            device.ask_at_s = now_s + self.offline_after_s / 5
        return due


def _update_failures(known: dict[str, list[int]], report: Report) -> dict[str, list[int]]:
    failures = {}
    for entry in report.deployments:
        numbers = {*known.get(entry.name, ()), *([entry.revision] if entry.state == FAILED else [])}
        if numbers:
            failures[entry.name] = sorted(numbers)[-_FAILURES_KEPT:]
    return failures


def _summarize(report: Report) -> object:
    states = [(entry.name, entry.revision, entry.attempt, entry.state) for entry in report.deployments]
    return (
        report.platform,
        report.accepts_upgrades,
        report.certificate,
        report.problem,
        report.state_id,
        report.stopping,
        states,
    )

"""Take a revision to its devices in stages, and roll it back if too many fail. See `docs/internals/canary.md`.

The stages reach 1 device, 10 % and all, drawn at random from the connected devices. Each device runs its own trial;
this module counts the verdicts, and pauses if the devices cause new dead letters. It is pure: it has no I/O and no
clock. A `Rollout` can be stored with msgspec.

Guarantees: a further stage starts only when 90 % of the present one have a verdict, or when a user resumes.
"""

import random
from collections.abc import Mapping
from typing import Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from edgewater.errors import RejectError
from edgewater.protocol.deployments import (
    BLOCKED,
    DOWNLOADING,
    FAILED,
    INCONCLUSIVE,
    RUNNING,
    DeploymentReport,
    TrialOptions,
)
from edgewater.text.plurals import count_of

_OFFLINE_WINDOWS = 5
_OFFLINE_MIN_S = 120.0
_STALLED_S = 1800.0


class DeviceProgress(NamedTuple):
    """A device that the revision changes. `report` is None unless the device holds its present desired state.

    Attributes:
        busy_with: Another active revision that the device is trying, or that hides this one. It cannot be drawn then.
        can_judge: Whether a failure counts. It does not on a device that has never run the complete revision either.
        dead_letter: The reason of a dead letter of a kind that the device has caused only since its stage began.
    """

    connected: bool
    report: DeploymentReport | None = None
    busy_with: int = 0
    can_judge: bool = True
    dead_letter: str = ""

    @property
    def is_available(self) -> bool:
        return self.connected and not self.busy_with


class StageMember(msgspec.Struct, omit_defaults=True):
    """A device that has been given the revision. It is "skipped" if the rollout goes on without its verdict."""

    outcome: Literal["", "passed", "failed", "skipped"] = ""
    offline_since: float | None = None


class Stage(msgspec.Struct, omit_defaults=True):
    """A stage that has started. `downloaded_bytes` is the sum over its devices, which last changed at `download_at`."""

    started_at: float
    ended_at: float | None = None
    members: dict[str, StageMember] = {}
    downloaded_bytes: int = 0
    download_at: float = 0.0

    def count(self, outcome: str) -> int:
        return sum(member.outcome == outcome for member in self.members.values())


class Rollout(msgspec.Struct, omit_defaults=True):
    """The rollout of one revision. Create it with `start()`, and call `advance()` while it `is_active`.

    Attributes:
        trial: The options of each device's trial, or None for `--now`.
        attempt: It grows when trials must be repeated. `DesiredDeployment.attempt` must change with it.
        reason: Why the rollout is paused, was rolled back or waits.
        failure: The first device that failed and its reason, such as "pump-3: 10 of 10 calls failed ...".
        stuck: The devices that keep the stage from ending. The pause that they cause ends by itself if they recover.
        dead_letters: "found" while new dead letters pause the rollout, and "accepted" once a user has resumed it.
    """

    revision: int
    trial: TrialOptions | None
    state: Literal["running", "paused", "complete", "rolled back", "superseded"]
    attempt: int = 0
    reason: str = ""
    failure: str = ""
    stages: list[Stage] = []
    stage_count: int = 0
    stuck: list[str] = []
    paused_by_user: bool = False
    dead_letters: Literal["", "found", "accepted"] = ""

    @classmethod
    def start(cls, revision: int, trial: TrialOptions | None) -> Rollout:
        """Return a new rollout. Without a trial it has no stages and is complete at once."""
        return cls(revision, trial, "complete" if trial is None else "running")

    @property
    def is_active(self) -> bool:
        return self.state in ("running", "paused")

    @property
    def watches_dead_letters(self) -> bool:
        """Whether new dead letters would pause the rollout."""
        is_allowed = self.trial is None or self.trial.allow_changed_values
        return self.is_active and not (is_allowed or self.dead_letters)

    def copy(self) -> Rollout:
        """Return a copy that can be advanced. With many devices, `copy.deepcopy()` would take seconds."""
        stages = [
            replace(stage, members={name: replace(member) for name, member in stage.members.items()})
            for stage in self.stages
        ]
        return replace(self, stages=stages, stuck=list(self.stuck))

    def includes(self, device: str) -> bool:
        """Return True if `device` must get this revision, and False if it must get the last completed one."""
        return self.state == "complete" or (self.is_active and any(device in stage.members for stage in self.stages))

    def get_outcome(self, device: str) -> str:
        """Return the outcome of a device that has been started."""
        return next(stage.members[device].outcome for stage in self.stages if device in stage.members)

    def advance(self, devices: Mapping[str, DeviceProgress], now: float, generator: random.Random) -> bool:
        """Count the verdicts, and start, pause, complete or roll back. Return True if anything has changed.

        `devices` are all devices that accept deployments and that the revision changes, including those that are
        offline. Do not call this while their connections are unknown, as in the first minute after the controller or
        the broker has started: a stage would end without them.
        """
        if not self.is_active:
            return False
        before = msgspec.msgpack.encode(self)
        self._record_outcomes(devices, now)
        self._roll_back_if_too_many_failed(devices, now)
        if self.state != "rolled back" and not self.paused_by_user:
            self._pause_for_dead_letters(devices)
            if self.dead_letters != "found":
                self._advance_stages(devices, now, generator)
        return msgspec.msgpack.encode(self) != before

    def pause(self, reason: str) -> None:
        """Give the revision to no further device. Trials in progress go on, and can still cause a rollback."""
        self._require_active("pause")
        self.state = "paused"
        self.reason = reason
        self.paused_by_user = True
        self.stuck = []

    def resume(self, devices: Mapping[str, DeviceProgress]) -> None:
        """End a pause. Repeat inconclusive trials, and go on without the devices that have caused it.

        An inconclusive trial is awaited only if no other device can judge, because its sensor may be dead for good.
        """
        self._require_active("resume")
        has_other_judge = any(stage.count("passed") for stage in self.stages) or any(
            device.is_available and not self.includes(name) for name, device in devices.items()
        )
        for name in self.stuck:
            report = self._get_report(devices[name]) if name in devices else None
            is_repeated = report is not None and report.state == INCONCLUSIVE and devices[name].connected
            if has_other_judge or not is_repeated:
                self.stages[-1].members[name].outcome = "skipped"

        if self.stuck:
            self.attempt += 1  # A device repeats its trial when the attempt changes.
        if self.dead_letters == "found":
            self.dead_letters = "accepted"
        self.state = "running"
        self.reason = ""
        self.paused_by_user = False
        self.stuck = []

    def roll_back(self, reason: str, now: float) -> None:
        """End the rollout, so that its devices return to the last completed revision."""
        self._require_active("roll back")
        self._end("rolled back", reason, now)

    def supersede(self, revision: int, now: float) -> None:
        """End the rollout, if it is active, because a newer revision replaces all of its rules."""
        if self.is_active:
            self._end("superseded", f"superseded by revision {revision}", now)

    def skip_stages(self, now: float) -> None:
        """Complete the rollout. Its devices still get the revision with a trial."""
        self._end("complete", "", now)

    def _require_active(self, action: str) -> None:
        if not self.is_active:
            raise RejectError(f"cannot {action} the rollout of revision {self.revision}: it is {self.state}")

    def _end(self, state: Literal["complete", "rolled back", "superseded"], reason: str, now: float) -> None:
        self.state = state
        self.reason = reason
        self.stuck = []
        if self.stages and self.stages[-1].ended_at is None:
            self.stages[-1].ended_at = now

    def _get_report(self, device: DeviceProgress) -> DeploymentReport | None:
        report = device.report
        return report if report is not None and report.revision == self.revision else None

    def _record_outcomes(self, devices: Mapping[str, DeviceProgress], now: float) -> None:
        for stage in self.stages:
            for name, member in list(stage.members.items()):
                if member.outcome in ("passed", "failed"):
                    continue
                if name not in devices or devices[name].busy_with:
                    del stage.members[name]
                    continue

                report = self._get_report(devices[name])
                if devices[name].connected:
                    member.offline_since = None
                elif member.offline_since is None:
                    member.offline_since = now
                if report is not None and report.state == RUNNING:
                    member.outcome = "passed"
                elif report is not None and report.state == FAILED:
                    member.outcome = "failed" if devices[name].can_judge else "skipped"
                    self.failure = self.failure or f"{name}: {report.reason}"

    def _roll_back_if_too_many_failed(self, devices: Mapping[str, DeviceProgress], now: float) -> None:
        members = {name: member for stage in self.stages for name, member in stage.members.items()}
        failed = [name for name, member in members.items() if member.outcome == "failed"]
        if 10 * len(failed) <= len(members):
            return
        reports = [report for name in failed if name in devices and (report := self._get_report(devices[name]))]
        strikes = max((report.strikes for report in reports), default=0)
        reason = (
            f"revision {self.revision} failed {f'{strikes} times ' if strikes > 1 else ''}on {list_devices(failed)}"
        )
        previous = {report.current_revision for report in reports}
        if strikes > 1 and len(previous) == 1 and 0 not in previous:
            reason += f", and revision {previous.pop()} worked each time"
        self._end("rolled back", reason, now)

    def _pause_for_dead_letters(self, devices: Mapping[str, DeviceProgress]) -> None:
        """Pause rather than roll back, because the cause may also be a job or another deployment."""
        started = [name for stage in self.stages for name in stage.members]
        affected = [name for name in started if name in devices and devices[name].dead_letter]
        if self.watches_dead_letters and 10 * len(affected) > len(started):
            self.state = "paused"
            self.dead_letters = "found"
            self.stuck = []
            self.reason = (
                f"new dead letters from {list_devices(affected)}: {devices[affected[0]].dead_letter}; see `edgewater "
                "dead-letters list`, and use --allow-changed-values if they are expected"
            )

    def _advance_stages(self, devices: Mapping[str, DeviceProgress], now: float, generator: random.Random) -> None:
        if not self.stages:
            if not devices:
                self._end("complete", "", now)
                return
            if not any(device.is_available for device in devices.values()):
                self.reason = _describe_wait(devices, sorted(devices))
                return
            self.stages.append(Stage(now))

        while True:
            # The stages reach one device, a tenth, and all of them. In a small fleet, some of these coincide.
            sizes = sorted({1, max(1, len(devices) // 10), max(1, len(devices))})
            self.stage_count = max(len(sizes), len(self.stages))
            stage_index = min(len(self.stages), len(sizes)) - 1
            is_full = self._draw_members(devices, sizes[stage_index], generator)
            if not self._has_stage_ended(devices, now):
                return
            if not is_full and (busy := sorted(name for name in devices if self._is_awaited(name, devices[name]))):
                self.reason = _describe_wait(devices, busy)
                return

            if len(self.stages) >= len(sizes):
                self._end("complete", "", now)
                return
            self.stages[-1].ended_at = now
            self.stages.append(Stage(now))

    def _draw_members(self, devices: Mapping[str, DeviceProgress], size: int, generator: random.Random) -> bool:
        """Add devices to the present stage until `size` have been started in all stages. Return whether they have."""
        started = {name: member for stage in self.stages for name, member in stage.members.items()}
        missing = size - sum(name in devices and member.outcome != "skipped" for name, member in started.items())
        if missing <= 0:
            return True
        available = sorted(name for name, device in devices.items() if device.is_available and name not in started)
        for name in generator.sample(available, min(missing, len(available))):
            self.stages[-1].members[name] = StageMember()
        return len(available) >= missing

    def _is_awaited(self, name: str, device: DeviceProgress) -> bool:
        """Return True if the device can be drawn as soon as its trial of another revision has ended."""
        return device.connected and bool(device.busy_with) and not self.includes(name)

    def _has_stage_ended(self, devices: Mapping[str, DeviceProgress], now: float) -> bool:
        """Return True if 90 % have a verdict. Pause if that cannot happen."""
        members = {name: member for name, member in self.stages[-1].members.items() if member.outcome != "skipped"}
        pending = {name: member for name, member in members.items() if not member.outcome}
        self._record_downloads([self._get_report(devices[name]) for name in pending], now)
        obstacles = {name: self._find_obstacle(devices[name], member, now) for name, member in pending.items()}
        stuck = sorted(name for name, obstacle in obstacles.items() if obstacle)

        if 10 * len(stuck) > len(members):
            others = f" ({count_of(len(stuck) - 1, 'more device')} cannot finish either)" if stuck[1:] else ""
            self.state = "paused"
            self.stuck = stuck
            self.reason = f"stage {len(self.stages)} cannot end: {stuck[0]} {obstacles[stuck[0]]}{others}"
            return False

        self.state = "running"
        self.reason = ""
        self.stuck = []
        if devices and not any(stage.count("passed") for stage in self.stages) and not members:
            # Nobody has tried the revision, and nobody is left to draw.
            untried = sorted(name for name in devices if not self.includes(name))
            self.reason = _describe_wait(devices, untried) if untried else ""
            return not untried
        return 10 * len(pending) <= len(members)

    def _record_downloads(self, reports: list[DeploymentReport | None], now: float) -> None:
        """Note the progress of the whole stage, because a device may have to wait for the others' downloads."""
        stage = self.stages[-1]
        sizes = [report.downloaded_bytes for report in reports if report is not None and report.state == DOWNLOADING]
        if not sizes:
            stage.downloaded_bytes = 0
            stage.download_at = 0.0
        elif sum(sizes) != stage.downloaded_bytes or not stage.download_at:
            stage.downloaded_bytes = sum(sizes)
            stage.download_at = now

    def _find_obstacle(self, device: DeviceProgress, member: StageMember, now: float) -> str:
        assert self.trial is not None, "a rollout without a trial has no stages"
        report = self._get_report(device)
        if report is not None and report.state == INCONCLUSIVE:
            return f"has no verdict: {report.reason}"
        if report is not None and report.state == BLOCKED:
            return f"cannot install it: {report.reason}"
        limit_s = max(_OFFLINE_MIN_S, _OFFLINE_WINDOWS * self.trial.window_s)
        if member.offline_since is not None and now - member.offline_since >= limit_s:
            return "went offline and has not come back"
        if report is not None and report.state == DOWNLOADING and now - self.stages[-1].download_at >= _STALLED_S:
            return f"has downloaded nothing for {_STALLED_S / 60:.0f} minutes"
        return ""


def _describe_wait(devices: Mapping[str, DeviceProgress], names: list[str]) -> str:
    if busy := [name for name in names if devices[name].busy_with]:
        return f"waiting for revision {devices[busy[0]].busy_with} on {list_devices(busy)}"
    return f"waiting for a device to connect: {list_devices(names)}"


def list_devices(names: list[str]) -> str:
    """Return a text such as "a, b and 7 more devices"."""
    if len(names) > 3:
        return f"{', '.join(names[:2])} and {len(names) - 2:,} more devices"
    return f"{', '.join(names[:-1])} and {names[-1]}" if names[1:] else names[0]

"""The controller's state in memory: deployments, devices, the registry, and the plan that follows for each device.

Guarantees: a revision, and each step of a rollout, is stored before any device learns of it. After a kill the
controller continues from there.
"""

import logging
import random
from collections import defaultdict
from collections.abc import Iterable, Mapping

from msgspec.structs import astuple, replace

from edgewater.errors import RejectError, RetryError, quote_value
from edgewater.protocol.deployments import BLOCKED, FAILED, RUNNING, DeploymentReport, Report
from edgewater.system.clock import Clock

from .dead_letters import DeadLetterSummary
from .devices import Device, DeviceTable, StoredDevice
from .plans import DevicePlan, is_changed_by_rollout, plan_device
from .registry import Registry
from .revisions import Deployment, Revision
from .rollout import DeviceProgress, Rollout
from .settings import DEVICES_MAX
from .signing import Signer
from .specs import Spec
from .store import Store

_UNKNOWN_REVISIONS_MAX = 100_000
"""A reported revision that is further ahead is not believed, so one device cannot use up the numbers."""

log = logging.getLogger("edgewater.controller")


class Fleet:
    """Everything that the controller knows. No device has a plan until the registry has been read."""

    def __init__(
        self, store: Store, signer: Signer, clock: Clock, offline_after_s: float, devices_max: int = DEVICES_MAX
    ) -> None:
        self.store = store
        self.signer = signer
        self.clock = clock

        by_name = defaultdict[str, list[Revision]](list)
        for revision in store.load_revisions():
            by_name[revision.deployment].append(revision)
        self._restored_at = store.load_restored_at()
        self.deployments = {name: self._create_deployment(name, revisions) for name, revisions in by_name.items()}

        self.devices = DeviceTable(offline_after_s, devices_max)
        for stored in store.load_devices():
            self.devices.by_name[stored.name] = Device(*astuple(stored))
        self.registry: Registry | None = None
        self.dead_letters = DeadLetterSummary()
        self.generation = 0
        """Counts the changes that may affect the plan of any device."""
        self._plans: dict[str, DevicePlan] = {}

        for name, deployment in list(self.deployments.items()):
            if migrated := deployment.list_with_derived_edits():
                self.commit(name, migrated)

    def _create_deployment(self, name: str, revisions: Iterable[Revision]) -> Deployment:
        return Deployment(revisions, (self._restored_at or {}).get(name, 0))

    def get_now(self) -> float:
        return self.clock.time_us() / 1e6

    def require_registry(self) -> Registry:
        if self.registry is None:
            raise RetryError("the controller has not been able to read the device registry yet; its log says why")
        return self.registry

    def require_deployment(self, name: str) -> Deployment:
        if name not in self.deployments:
            known = f"there are {', '.join(sorted(self.deployments)[:20])}" if self.deployments else "there is none yet"
            raise RejectError(f"there is no deployment {quote_value(name)}; {known}")
        return self.deployments[name]

    # Reports

    def record_report(self, name: str, report: Report, broker: int) -> bool:
        """Record a device's report, and return True if it is news. Raise LimitError if there are too many devices."""
        known = self.devices.by_name.get(name)
        is_first_since_restore = self._restored_at is not None and (known is None or known.is_from_backup)
        backed_up_id = "" if known is None else known.report.state_id
        is_news = self.devices.record(name, report, broker, self.get_now(), self.clock.monotonic_s())

        device = self.devices.by_name[name]
        before = (device.is_from_backup, device.ahead)
        device.is_from_backup = False
        if not report.state_id:
            device.ahead = frozenset()  # New hardware has nothing that could go back.
        elif is_first_since_restore and report.state_id != backed_up_id:
            device.ahead = frozenset([*self.deployments, *(entry.name for entry in report.deployments)])
        self.discard_plan(name)
        if self.registry is not None:
            device.ahead = frozenset(ahead for ahead in device.ahead if not self._has_caught_up(device, ahead))

        if before != (device.is_from_backup, device.ahead):
            self.devices.changed.add(name)
        return is_news

    def _has_caught_up(self, device: Device, name: str) -> bool:
        """Return True if the complete revision gives the device what it runs, so that no rollback can lose anything."""
        plan = self.get_plan(device)
        if name not in self.deployments or name in plan.left_alone or self.deployments[name].list_started(device.name):
            return False
        report = self.get_current_report(device, name)
        return name not in plan.assignments or (report is not None and report.state == RUNNING)

    # Plans

    def get_plan(self, device: Device) -> DevicePlan:
        """Return what the device must run now."""
        if (plan := self._plans.get(device.name)) is None:
            values = self.require_registry().get_values(device.name)
            distrust = self._find_distrust(device)
            plan = self._plans[device.name] = plan_device(device, values, self.deployments, self.store.key, distrust)
        return plan

    def _find_distrust(self, device: Device) -> str:
        return self.signer.check_recipient(device.name, device.report.certificate, self.get_now())

    def discard_plan(self, device: str) -> None:
        self._plans.pop(device, None)

    def _discard_plans(self) -> None:
        self._plans.clear()
        self.generation += 1

    def set_registry(self, registry: Registry | None) -> None:
        if registry is not self.registry and registry != self.registry:
            self.registry = registry
            self._forget_departed_devices()

    def reload_identity(self) -> bool:
        """Use renewed certificates and new revocation lists. Return True if there were any."""
        if has_changed := self.signer.reload():
            self._forget_departed_devices()
        return has_changed

    def has_left(self, name: str, certificate: str, seen_at: float) -> bool:
        """Return True if the device is retired or erased, or if its certificate is revoked."""
        return self.signer.is_revoked(certificate) or bool(self.registry and self.registry.has_left(name, seen_at))

    def _forget_departed_devices(self) -> None:
        for device in list(self.devices.by_name.values()):
            if self.has_left(device.name, device.report.certificate, device.seen_at):
                self.devices.forget(device.name)
        self._discard_plans()

    # Revisions and rollouts

    def choose_number(self, name: str) -> int:
        """Return a number above every revision of the store and of the devices, which may be ahead after a restore."""
        newest = self.deployments[name].newest.number if name in self.deployments else 0
        reports = filter(None, (device.get_deployment(name) for device in self.devices.by_name.values()))
        reported = (number for report in reports for number in (report.revision, report.current_revision))
        return 1 + max([newest, *(number for number in reported if number <= newest + _UNKNOWN_REVISIONS_MAX)])

    def commit(self, name: str, changed: Iterable[Revision]) -> None:
        """Store new and changed revisions of a deployment, then apply them. Raise RetryError if that fails."""
        updates = {revision.number: revision for revision in changed}
        before = self.deployments[name].revisions if name in self.deployments else {}
        deployment = self._create_deployment(name, (before | updates).values())
        if expired := deployment.list_expired():
            updates |= {revision.number: revision for revision in expired}
            deployment = self._create_deployment(name, (before | updates).values())

        self.store.save_revisions(updates.values())
        self.deployments[name] = deployment

        for number, revision in updates.items():
            if number not in before:
                log.info("%s revision %d by %s: %s", name, number, revision.user, revision.change)
            elif (rollout := revision.rollout).state != before[number].rollout.state:
                log.info("%s revision %d is %s", name, number, ": ".join(filter(None, (rollout.state, rollout.reason))))

        replaced = {number: before[number] for number in updates if number in before}
        if _summarize(updates) != _summarize(replaced):
            self._discard_plans()

    def advance_rollouts(self, generator: random.Random) -> None:
        """Count the verdicts of each active rollout, and act on them. Raise RetryError if that cannot be stored."""
        for name in list(self.deployments):
            for revision in self.deployments[name].active:
                rollout = revision.rollout.copy()
                if rollout.advance(self.list_progress(revision), self.get_now(), generator):
                    self.commit_rollout(revision, rollout)

    def list_watched_stage_starts(self) -> list[float]:
        """Return when the stages began whose rollouts would pause for new dead letters."""
        rollouts = [revision.rollout for deployment in self.deployments.values() for revision in deployment.active]
        watching = [rollout for rollout in rollouts if rollout.watches_dead_letters]
        return sorted({stage.started_at for rollout in watching for stage in rollout.stages})

    def commit_rollout(self, revision: Revision, rollout: Rollout) -> None:
        """Store the next state of an active rollout. Raise RetryError if that fails."""
        name = revision.deployment
        changed = [replace(revision, rollout=rollout)]
        if rollout.state == "complete":
            changed = self.deployments[name].conclude(changed[0], self.choose_number(name), self.get_now())
        self.commit(name, changed)

    def list_progress(self, revision: Revision) -> dict[str, DeviceProgress]:
        """Return the devices that an active revision changes, each with its report about it.

        A client without a valid certificate is left out, because it cannot try anything. If there are only such
        clients, they stay in, so that the rollout pauses with the reason instead of completing untried.
        """
        selectors = (revision.edit or Spec()).selectors
        devices = self.devices.by_name
        named = {name for selector in selectors for name in selector.devices}
        matching = named & devices.keys()
        get_values = self.require_registry().get_values
        for group in (selector for selector in selectors if not selector.devices):
            matching.update(name for name in devices if group.matches(name, get_values(name)))

        changed: dict[str, DeviceProgress] = {}
        for name in sorted(matching):
            if (progress := self._find_progress(revision, devices[name])) is not None:
                changed[name] = progress
        for stage in revision.rollout.stages:
            for name, reason in self.dead_letters.get_reasons(stage.started_at).items():
                if name in stage.members and name in changed:
                    changed[name] = changed[name]._replace(dead_letter=reason)

        trusted = {name for name in changed if not self._find_distrust(devices[name])}
        return {
            name: progress
            for name, progress in changed.items()
            # The revision itself may be why a device that has started it has lost its certificate.
            if name in trusted or not trusted or revision.rollout.includes(name)
        }

    def _find_progress(self, revision: Revision, device: Device) -> DeviceProgress | None:
        deployment = self.deployments[revision.deployment]
        values = self.require_registry().get_values(device.name)
        others = _without(deployment.list_started(device.name), revision)
        if not is_changed_by_rollout(deployment, revision, others, device, values):
            # A later revision may hide this one on the device. It can still be rolled back, so this one must wait.
            is_hidden = others and is_changed_by_rollout(deployment, revision, [], device, values)
            return DeviceProgress(False, busy_with=others[-1].number) if is_hidden else None

        unproven = [
            other
            for other in others
            if other.rollout.get_outcome(device.name) != "passed"
            and is_changed_by_rollout(deployment, other, [revision, *_without(others, other)], device, values)
        ]
        if revision.rollout.includes(device.name):
            report = self.get_current_report(device, deployment.name)
            if report is None or (report.state == FAILED and any(other.number > revision.number for other in unproven)):
                return DeviceProgress(device.online)
            can_judge = report.current_revision > 0 or not deployment.get_index_with([]).resolve(device.name, values)
            return DeviceProgress(device.online, replace(report, revision=revision.number), can_judge=can_judge)

        # A device tries one revision at a time, so that its verdict has one cause. But a later one may be the fix for a
        # device that is stuck, and then takes the blame for a failure.
        for other in unproven:
            may_fix_other = device.name in other.rollout.stuck and other.number < revision.number
            if not may_fix_other:
                is_trying = device.online and not other.rollout.get_outcome(device.name)
                return DeviceProgress(is_trying, busy_with=other.number)
        return DeviceProgress(device.online)

    def get_current_report(self, device: Device, name: str) -> DeploymentReport | None:
        """Return the device's report about its present assignment, or None if it has not received that yet.

        If the assignment cannot be sent, or the device refuses it, the report says that it is blocked.
        """
        plan = self.get_plan(device)
        if (assignment := plan.assignments.get(name)) is None:
            return None
        is_current = device.report.state_id == plan.state_id
        if reason := plan.withheld.get(name) or ("" if is_current else device.report.problem):
            return DeploymentReport(name, assignment.revision, BLOCKED, assignment.attempt, reason=reason)
        report = device.get_deployment(name)
        return report if is_current and report and report.revision == assignment.revision else None

    # Upkeep

    def save_devices(self, *, with_seen: bool) -> None:
        """Store the devices that have changed, and `with_seen` also those that have only been seen again."""
        table = self.devices
        if names := table.changed | table.seen if with_seen else set(table.changed):
            present = [table.by_name[name] for name in names if name in table.by_name]
            stored = [
                StoredDevice(*(getattr(device, field) for field in StoredDevice.__struct_fields__))
                for device in present
            ]
            self.store.save_devices(stored, names - table.by_name.keys())
            table.changed.clear()
            table.seen -= names

    def collect_files(self) -> None:
        specs = [revision.spec for entry in self.deployments.values() for revision in entry.revisions.values()]
        self.store.files.collect({release for spec in specs if spec for release in spec.releases}, self.get_now())


def _without(revisions: list[Revision], excluded: Revision) -> list[Revision]:
    return [revision for revision in revisions if revision.number != excluded.number]


def _summarize(revisions: Mapping[int, Revision]) -> object:
    """Return all that plans depend on. Most steps of a rollout only record verdicts, which changes no plan."""
    rollouts = [revision.rollout for revision in revisions.values()]
    return [(rollout.state, rollout.attempt, [[*stage.members] for stage in rollout.stages]) for rollout in rollouts]

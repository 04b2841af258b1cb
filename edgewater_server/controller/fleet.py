"""The controller's state in memory: deployments, devices, the registry, and the plan that follows for each device.

Guarantees: a revision, and each step of a rollout, is stored before any device learns of it. After a kill the
controller continues from there.
"""

from __future__ import annotations

import copy
import logging
import random
from collections import defaultdict
from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from edgewater.errors import RejectError, RetryError, quote_value
from edgewater.protocol.deployments import BLOCKED, DeploymentReport
from edgewater.system.clock import Clock

from .devices import Device, DeviceTable, StoredDevice
from .plans import DevicePlan, is_changed_by_rollout, plan_device
from .registry import Registry
from .revisions import Deployment, Revision
from .rollout import DeviceProgress
from .signing import Signer
from .store import Store

__all__ = ["Fleet"]

log = logging.getLogger("edgewater.controller")


class Fleet:
    """Everything that the controller knows. No device has a plan until the registry has been read."""

    def __init__(self, store: Store, signer: Signer, clock: Clock, offline_after_s: float) -> None:
        self.store = store
        self.signer = signer
        self.clock = clock
        by_name = defaultdict[str, list[Revision]](list)
        for revision in store.load_revisions():
            by_name[revision.deployment].append(revision)
        self.deployments = {name: Deployment(revisions) for name, revisions in by_name.items()}
        self.devices = DeviceTable(offline_after_s)
        for stored in store.load_devices():
            self.devices.by_name[stored.name] = Device(
                stored.name, stored.report, stored.seen_at, stored.online, stored.failed_revisions
            )
        self.registry: Registry | None = None
        self.generation = 0
        """Counts the changes that may affect the plan of any device."""
        self._plans: dict[str, DevicePlan] = {}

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

    def commit(self, name: str, changed: Iterable[Revision]) -> None:
        """Store new and changed revisions of a deployment, then apply them. Raise RetryError if that fails."""
        updates = {revision.number: revision for revision in changed}
        before = self.deployments[name].revisions if name in self.deployments else {}
        deployment = Deployment((before | updates).values())
        if expired := deployment.list_expired():
            updates |= {revision.number: revision for revision in expired}
            deployment = Deployment((before | updates).values())
        self.store.save_revisions(updates.values())
        self.deployments[name] = deployment
        for number, revision in updates.items():
            if number not in before:
                log.info("%s revision %d by %s: %s", name, number, revision.user, revision.change)
            elif (rollout := revision.rollout).state != before[number].rollout.state:
                log.info("%s revision %d is %s", name, number, ": ".join(filter(None, (rollout.state, rollout.reason))))
        if _summarize(updates) != _summarize({number: before[number] for number in updates if number in before}):
            self._discard_plans()

    def advance_rollouts(self, generator: random.Random) -> None:
        """Count the verdicts of each active rollout, and act on them. Raise RetryError if that cannot be stored."""
        for deployment in list(self.deployments.values()):
            if deployment.newest.rollout.is_active:
                rollout = copy.deepcopy(deployment.newest.rollout)
                if rollout.advance(self.list_progress(deployment), self.get_now(), generator):
                    self.commit(deployment.name, [replace(deployment.newest, rollout=rollout)])

    def list_progress(self, deployment: Deployment) -> dict[str, DeviceProgress]:
        """Return the devices that the active rollout changes, each with its report about the revision.

        A client without a valid certificate is left out, because it cannot try anything. If there are only such
        clients, they stay in, so that the rollout pauses with the reason instead of completing untried.
        """
        registry = self.require_registry()
        rollout = deployment.newest.rollout
        changed = {
            name: device
            for name, device in self.devices.by_name.items()
            if is_changed_by_rollout(deployment, device, registry.get_values(name))
        }
        trusted = {name for name, device in changed.items() if not self._find_distrust(device)}
        return {
            name: DeviceProgress(
                device.online, self.get_current_report(device, deployment.name) if rollout.includes(name) else None
            )
            for name, device in changed.items()
            # The revision itself may be why a device that has started it has lost its certificate.
            if name in trusted or not trusted or rollout.includes(name)
        }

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
                StoredDevice(device.name, device.report, device.seen_at, device.online, device.failed_revisions)
                for device in present
            ]
            self.store.save_devices(stored, names - table.by_name.keys())
            table.changed.clear()
            table.seen -= names

    def collect_files(self) -> None:
        specs = [revision.spec for entry in self.deployments.values() for revision in entry.revisions.values()]
        self.store.files.collect({release for spec in specs if spec for release in spec.releases}, self.get_now())


def _summarize(revisions: Mapping[int, Revision]) -> object:
    """Return all that plans depend on. Most steps of a rollout only record verdicts, which changes no plan."""
    rollouts = [revision.rollout for revision in revisions.values()]
    return [(rollout.state, rollout.attempt, [[*stage.members] for stage in rollout.stages]) for rollout in rollouts]

"""Describe deployments and devices for the API. Each function takes time in proportion to the number of devices."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from edgewater.protocol import deployments as protocol
from lake.devices.selector import Selector

from .api_types import (
    MISSED_STATES,
    UPGRADE_OPT_IN,
    ConfigValue,
    Counters,
    DeploymentStatus,
    DeviceDeployment,
    DeviceState,
    DeviceStatus,
    RevisionInfo,
    RolloutStatus,
    StageStatus,
    Target,
    TargetDevice,
)
from .devices import Device
from .fleet import Fleet
from .plans import is_changed_by_rollout
from .revisions import Deployment, Revision
from .rollout import list_devices
from .specs import Spec, SpecIndex

_STATES: dict[str, DeviceState] = {
    protocol.RUNNING: "running",
    protocol.TRIAL: "trial",
    protocol.FAILED: "failed",
    protocol.INCONCLUSIVE: "inconclusive",
    protocol.BLOCKED: "blocked",
}


def list_deployments(fleet: Fleet) -> list[DeploymentStatus]:
    """Return the deployments without their devices, except those that have been removed everywhere."""
    statuses = (describe_deployment(fleet, fleet.deployments[name]) for name in sorted(fleet.deployments))
    return [
        msgspec.structs.replace(status, devices=[])
        for status in statuses
        if status.devices or status.rollout.state != "complete" or any(target.release for target in status.targets)
    ]


def describe_deployment(fleet: Fleet, deployment: Deployment, revision: Revision | None = None) -> DeploymentStatus:
    """Describe a deployment with the rollout of `revision`, or by default with that of its last change."""
    shown = revision or deployment.last_asked
    rows = list_device_states(fleet, deployment, revision)
    started = [row for row in rows if row.desired and shown.rollout.includes(row.device)] or rows
    rollout = describe_rollout(deployment, shown)
    if rollout.state == "complete" and (missed := [row.device for row in rows if row.state in MISSED_STATES]):
        rollout = msgspec.structs.replace(rollout, reason=f"except on {list_devices(missed)}")

    return DeploymentStatus(
        name=deployment.name,
        revision=deployment.complete.number if deployment.complete else None,
        targets=[
            Target(str(rule.to), rule.release.digest if rule.release else None) for rule in deployment.head_spec.code
        ],
        rollout=rollout,
        states=dict(Counter(row.state for row in rows)),
        before=_add_counters([row.before for row in started]),
        after=_add_counters([row.after for row in started]),
        devices=rows,
        other_rollouts=[describe_rollout(deployment, other) for other in deployment.active if other is not shown],
        undoable_revision=deployment.undoable.number if deployment.undoable else None,
    )


def describe_rollout(deployment: Deployment, revision: Revision) -> RolloutStatus:
    rollout = revision.rollout
    return RolloutStatus(
        revision=rollout.revision,
        state=rollout.state,
        reason=rollout.reason,
        failure=rollout.failure,
        stages=[
            StageStatus(
                devices=len(stage.members) - stage.count("skipped"),
                passed=stage.count("passed"),
                failed=stage.count("failed"),
                started_at=stage.started_at,
                ended_at=stage.ended_at,
            )
            for stage in rollout.stages
        ],
        stage_count=rollout.stage_count,
        rolled_back_to=deployment.complete.number if deployment.complete and rollout.state == "rolled back" else None,
    )


def list_history(deployment: Deployment) -> list[RevisionInfo]:
    return [
        RevisionInfo(
            revision=revision.number,
            at=revision.at,
            user=revision.user,
            change=revision.change,
            state=revision.rollout.state,
            reason=revision.rollout.reason,
            failure=revision.rollout.failure,
        )
        for revision in reversed(deployment.revisions.values())
    ]


def list_config(deployment: Deployment) -> list[ConfigValue]:
    return [
        ConfigValue(key=rule.key, to=str(rule.to), value=None if rule.secret else rule.value, secret=rule.secret)
        for rule in sorted(deployment.head_spec.values, key=lambda rule: rule.key)
    ]


def list_targets(fleet: Fleet, name: str, to: Selector | None, among: Spec | None) -> list[TargetDevice]:
    """Return the devices that match `to` and get code from the spec `among`. None is no restriction."""
    registry = fleet.require_registry()
    index = None if among is None else SpecIndex(among)
    selectors = [*([to] if to else []), *(rule.to for rule in (among.code if among else ()))]

    targets = []
    for device_name in _list_names(fleet, selectors):
        values = registry.get_values(device_name)
        if (to and not to.matches(device_name, values)) or (index and index.resolve(device_name, values) is None):
            continue
        device = fleet.devices.by_name.get(device_name)
        targets.append(
            TargetDevice(
                device=device_name,
                online=device is not None and device.online,
                accepts=device is not None and device.accepts(name),
                platform=_get_platform(device),
                release=_find_installed_release(fleet, name, device) if device else "",
            )
        )
    return targets


def describe_device(fleet: Fleet, name: str) -> DeviceStatus:
    device = fleet.devices.by_name.get(name)
    has_left = device is None and fleet.require_registry().has_left(name, None)
    rows = [] if has_left else [_describe(fleet, deployment, name) for deployment in fleet.deployments.values()]
    if device is not None:
        rows += [
            _describe_unknown(device, entry.name, "the server does not know it; it is left alone until you deploy it")
            for entry in device.report.deployments
            if entry.name not in fleet.deployments
        ]

    return DeviceStatus(
        device=name,
        online=device is not None and device.online,
        accepts=device is not None,
        last_seen_at=device.seen_at if device else None,
        platform=_get_platform(device),
        deployments=sorted(filter(None, rows), key=lambda row: row.deployment),
    )


def list_device_states(
    fleet: Fleet, deployment: Deployment, revision: Revision | None = None
) -> list[DeviceDeployment]:
    """Return a row for each device that is a target of the deployment, or still has it.

    With a `revision`, only its rollout counts for whether a device is waiting.
    """
    names = _list_names(fleet, (rule.to for rule in deployment.head_spec.code))
    return [row for name in names if (row := _describe(fleet, deployment, name, revision))]


def _list_names(fleet: Fleet, selectors: Iterable[Selector]) -> list[str]:
    """Return the devices that have reported, are in the registry, or are named by one of `selectors`."""
    registry = fleet.require_registry()
    others = {*registry.devices, *(name for selector in selectors for name in selector.devices)}
    return sorted({*fleet.devices.by_name, *(name for name in others if not registry.has_left(name, None))})


def _describe(
    fleet: Fleet, deployment: Deployment, name: str, revision: Revision | None = None
) -> DeviceDeployment | None:
    values = fleet.require_registry().get_values(name)
    is_target = deployment.head_index.resolve(name, values) is not None
    device = fleet.devices.by_name.get(name)
    if device is None or not device.accepts(deployment.name):
        if not is_target:
            return None
        is_upgrade = deployment.name == protocol.AGENT_DEPLOYMENT
        return DeviceDeployment(
            device=name,
            deployment=deployment.name,
            desired=None,
            reported=None,
            state="not accepting",
            detail=f"to accept upgrades, run `{UPGRADE_OPT_IN}` on it" if is_upgrade else "",
        )

    plan = fleet.get_plan(device)
    if reason := plan.left_alone.get(deployment.name):
        return _describe_unknown(device, deployment.name, reason)
    assignment = plan.assignments.get(deployment.name)
    report = device.get_deployment(deployment.name)
    if assignment is None and not is_target:
        return None

    current = fleet.get_current_report(device, deployment.name)
    rollout = (revision or deployment.last_asked).rollout
    state, detail = _describe_progress(current)
    # Rollouts wait longer for a missing device, but a command that follows `--now` need not.
    if not device.online or fleet.devices.is_missing(device, fleet.clock.monotonic_s()):
        state = "offline"
    elif assignment is not None and assignment.content is None:
        state = "blocked" if state == "blocked" else "removing"
    elif assignment is None and revision is not None and not rollout.is_active:
        return None  # Only another rollout has something for this device.
    elif assignment is None or (state == "running" and _is_waiting(deployment, revision, device, values)):
        state = "waiting"

    return DeviceDeployment(
        device=name,
        deployment=deployment.name,
        desired=assignment.revision if assignment and assignment.content else None,
        reported=_get_running_revision(report),
        state=state,
        detail=detail,
        last_seen_at=device.seen_at,
        stage=next((number for number, stage in enumerate(rollout.stages, 1) if name in stage.members), None),
        before=_convert_counters(current.before) if current else Counters(),
        after=_convert_counters(current.after) if current else Counters(),
    )


def _is_waiting(deployment: Deployment, revision: Revision | None, device: Device, values: Mapping[str, str]) -> bool:
    started = deployment.list_started(device.name)
    return any(
        is_changed_by_rollout(deployment, active, started, device, values)
        for active in deployment.active
        if (revision is None or active is revision) and not active.rollout.includes(device.name)
    )


def _describe_progress(report: protocol.DeploymentReport | None) -> tuple[DeviceState, str]:
    if report is None:
        return "updating", ""
    if report.state == protocol.DOWNLOADING and report.total_bytes and not report.reason:
        # Unpacking and byte-compiling a large package takes minutes on a slow board.
        if report.downloaded_bytes >= report.total_bytes:
            return "updating", "is unpacking the release"
        return "updating", f"has downloaded {report.downloaded_bytes:,} of {report.total_bytes:,} bytes"
    return _STATES.get(report.state, "updating"), report.reason or report.last_error


def _describe_unknown(device: Device, name: str, reason: str) -> DeviceDeployment:
    return DeviceDeployment(
        device=device.name,
        deployment=name,
        desired=None,
        reported=_get_running_revision(device.get_deployment(name)),
        state="unknown revision",
        detail=reason,
        last_seen_at=device.seen_at,
    )


def _get_running_revision(report: protocol.DeploymentReport | None) -> int | None:
    if report is None:
        return None
    return report.revision if report.state in (protocol.RUNNING, protocol.TRIAL) else report.current_revision or None


def _find_installed_release(fleet: Fleet, name: str, device: Device) -> str:
    report = device.get_deployment(name)
    deployment = fleet.deployments.get(name)
    revision = deployment.revisions.get(report.current_revision) if report and deployment else None
    if report is None or not report.version or revision is None or revision.spec is None:
        return ""
    assert deployment is not None, "it has the revision"
    releases = revision.spec.releases | deployment.head_spec.releases
    return next((blob.digest for blob in releases if blob.digest.startswith(report.version)), "")


def _get_platform(device: Device | None) -> dict[str, Any] | None:
    return None if device is None else msgspec.structs.asdict(device.report.platform)


def _convert_counters(counters: protocol.Counters) -> Counters:
    return Counters(counters.calls, counters.errors, counters.rows, counters.duration_s)


def _add_counters(items: Sequence[Counters]) -> Counters:
    return Counters(*map(sum, zip(*map(msgspec.structs.astuple, items), strict=True)))

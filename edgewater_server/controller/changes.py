"""Turn the requests of users into revisions, and pause and resume rollouts.

Every function raises RejectError, having changed nothing, if the request is invalid. A new revision builds on the one
that is rolling out and supersedes it, so that a broken rollout never blocks its fix.
"""

from __future__ import annotations

import copy
from typing import Any

import msgspec
from msgspec.structs import replace

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol.deployments import CONFIG_BYTES_MAX, DEPLOYMENTS_MAX, FAILED, INCONCLUSIVE, TrialOptions
from edgewater.protocol.releases import Blob, check_deployment_name, decode_manifest, release_version
from edgewater.text.suggestions import find_closest_name

from .api_types import Change, ChangeResult, ConfigRequest, DeployRequest, RemoveRequest, RollbackRequest
from .files import check_digest
from .fleet import Fleet
from .revisions import SPECS_KEPT, Deployment, Revision, start_rollout
from .specs import Spec, SpecIndex
from .targets import Selector, parse_selector
from .views import list_targets

__all__ = ["configure", "deploy", "pause", "remove", "resume", "roll_back"]

_TRIAL_S = (0.1, 30 * 86_400.0)
_KEY_CHARACTERS_MAX = 128
_NESTING_MAX = 32
_CHANGE_CHARACTERS_MAX = 200
_UNKNOWN_REVISIONS_MAX = 100_000
"""A reported revision that is further ahead is not believed, so one device cannot use up the numbers."""
_NOW = Change(now=True)


def deploy(fleet: Fleet, name: str, user: str, request: DeployRequest) -> ChangeResult:
    """Roll out a release to `request.to`, or else to the present targets."""
    try:
        release = fleet.store.files.check_release(check_digest(request.release))
    except RejectError:
        if not request.dry_run:
            raise
        release = Blob(request.release, 0)
    spec = _get_head_spec(fleet, name)
    number = _choose_number(fleet, name)
    to = None if request.to is None else parse_selector(request.to)
    if to is None and not spec.releases:
        raise RejectError(f"{name} has no targets yet; name them with --to: all, device names, or site=NAME")
    spec = (
        spec.with_release_for_present_targets(release, number) if to is None else spec.with_release(to, release, number)
    )
    _check_limits(fleet, name, spec)
    change = f"version {release_version(release.digest)}" + ("" if to is None else f" to {to}")
    return _revise(fleet, _draft(fleet, name, user, change, spec, request), to, dry_run=request.dry_run)


def configure(fleet: Fleet, name: str, user: str, request: ConfigRequest) -> ChangeResult:
    """Roll out changed values and secrets."""
    to = parse_selector(request.to)
    _check_values(request.values | request.secrets)
    spec = _get_head_spec(fleet, name).without_values(to, request.unset)
    spec = spec.with_values(to, request.values, secret=False).with_values(to, request.secrets, secret=True)
    _check_limits(fleet, name, spec)
    parts = [f"{key}={msgspec.json.encode(value).decode()}" for key, value in request.values.items()]
    parts += [f"secret {key}" for key in request.secrets] + [f"unset {key}" for key in request.unset]
    if not parts:
        raise RejectError("the request has no value to set or unset")
    revision = _draft(fleet, name, user, f"{', '.join(parts)} for {to}", spec, request)
    warnings = _find_misspellings(fleet, name, spec, request)
    return replace(_revise(fleet, revision, to, dry_run=request.dry_run, among=spec), warnings=warnings)


def _find_misspellings(fleet: Fleet, name: str, spec: Spec, request: ConfigRequest) -> list[str]:
    """Return warnings. These are no errors, because values may be set before the code that reads them is deployed."""
    if not spec.releases and (request.values or request.secrets):
        deployed = sorted(other for other, deployment in fleet.deployments.items() if deployment.head_spec.releases)
        text = f"there is no deployment {quote_value(name)} yet, so this has no effect until {name}.py is deployed"
        return [text + _suggest(name, deployed, "there are")]
    try:
        manifests = [decode_manifest(fleet.store.files.read_manifest(release.digest)) for release in spec.releases]
    except RejectError as error:
        return [str(error)]
    # Secrets usually have no default, so their keys are not checked.
    known = sorted({key for manifest in manifests for key in manifest.config})
    return [
        f"{quote_value(key)} is not in the `config` of the header of {name}.py{_suggest(key, known, 'it has')}"
        for key in request.values
        if known and key not in known
    ]


def _suggest(name: str, candidates: list[str], otherwise: str) -> str:
    if closest := find_closest_name(name.lower(), candidates):
        return f"; did you mean {closest}?"
    return f"; {otherwise} {', '.join(candidates[:20])}" if candidates else ""


def remove(fleet: Fleet, name: str, user: str, request: RemoveRequest) -> ChangeResult:
    """Remove a deployment from devices, all at once. Its configuration stays, for a rollback or a later `deploy`."""
    deployment = fleet.require_deployment(name)
    to = parse_selector(request.to)
    spec = deployment.head_spec.with_release(to, None, _choose_number(fleet, name))
    if spec.releases and deployment.newest.rollout.is_active:
        raise _still_rolling_out_error(deployment)
    revision = _draft(fleet, name, user, f"removed from {to}", spec, _NOW)
    return _revise(fleet, revision, to, among=deployment.head_spec)


def roll_back(fleet: Fleet, name: str, user: str, request: RollbackRequest) -> ChangeResult:
    """Return all devices at once to an earlier revision, as a new revision."""
    deployment = _require_unchanged(fleet, name, request.seen)
    newest = deployment.newest
    target = (
        _find_revision_before_rollout(deployment)
        if request.revision is None
        else deployment.revisions.get(request.revision)
    )
    if request.revision is not None and (target is None or target.spec is None):
        reason = "does not exist" if target is None else f"is gone, since only the last {SPECS_KEPT} are kept"
        raise RejectError(f"revision {request.revision} of {name} {reason}; see: edgewater deployments history {name}")
    spec = deployment.head_spec.restored_from((target and target.spec) or Spec(), _choose_number(fleet, name))
    for release in spec.releases:
        fleet.store.files.check_release(release.digest)
    change = f"rollback to revision {target.number}" if target else f"rollback of revision {newest.number}"
    revision = replace(_draft(fleet, name, user, change, spec, _NOW), is_rollback=True)
    rollout = copy.deepcopy(newest.rollout)
    reason = f"undone by {user}"
    if rollout.is_active:
        rollout.roll_back(reason, fleet.get_now())
    elif request.revision is None:
        rollout = replace(rollout, state="rolled back", reason=reason)
    devices = {
        entry.device: entry
        for among in (spec, deployment.head_spec)
        for entry in list_targets(fleet, name, None, among)
    }
    fleet.commit(name, [replace(newest, rollout=rollout), revision])
    return ChangeResult(revision=revision.number, changed=True, devices=[devices[key] for key in sorted(devices)])


def _find_revision_before_rollout(deployment: Deployment) -> Revision | None:
    newest = deployment.newest
    name = deployment.name
    if newest.rollout.is_active:
        return deployment.complete
    if newest.is_rollback or newest.rollout.state != "complete":
        raise RejectError(
            f"the last rollout of {name} has been rolled back already; to go further, name a revision from "
            f"`edgewater deployments history {name}`"
        )
    if deployment.previous_complete is None:
        raise RejectError(
            f"{name} has no earlier revision; to remove it, run: edgewater deployments remove {name} --from all"
        )
    return deployment.previous_complete


def pause(fleet: Fleet, name: str, user: str, seen: int | None, *, is_console: bool) -> None:
    """Start no further device in the active rollout."""
    newest = _require_unchanged(fleet, name, seen).newest
    if is_console and newest.rollout.state == "paused":
        return  # Otherwise the console could take over any pause, and then end it.
    rollout = copy.deepcopy(newest.rollout)
    rollout.pause(f"paused by {user}")
    fleet.commit(name, [replace(newest, rollout=rollout, is_paused_by_console=is_console)])


def resume(fleet: Fleet, name: str, seen: int | None, *, is_console: bool) -> None:
    """Continue the active rollout, without the devices that had paused it."""
    deployment = _require_unchanged(fleet, name, seen)
    newest = deployment.newest
    if is_console and newest.rollout.state == "paused" and not newest.is_paused_by_console:
        raise RejectError(f"the console can only end its own pauses; run: edgewater deployments resume {name}")
    rollout = copy.deepcopy(newest.rollout)
    rollout.resume(fleet.list_progress(deployment))
    fleet.commit(name, [replace(newest, rollout=rollout, is_paused_by_console=False)])


def _require_unchanged(fleet: Fleet, name: str, seen: int | None) -> Deployment:
    deployment = fleet.require_deployment(name)
    if seen not in (None, deployment.newest.number):
        raise RejectError(f"{name} has changed: it is at revision {deployment.newest.number}, not {seen}; look again")
    return deployment


def _get_head_spec(fleet: Fleet, name: str) -> Spec:
    return fleet.deployments[name].head_spec if check_deployment_name(name) in fleet.deployments else Spec()


def _choose_number(fleet: Fleet, name: str) -> int:
    """Return a number above every revision of the store, and of the devices, which may be ahead of a restored store."""
    newest = fleet.deployments[name].newest.number if name in fleet.deployments else 0
    reports = filter(None, (device.get_deployment(name) for device in fleet.devices.by_name.values()))
    reported = (number for report in reports for number in (report.revision, report.current_revision))
    return 1 + max([newest, *(number for number in reported if number <= newest + _UNKNOWN_REVISIONS_MAX)])


def _draft(fleet: Fleet, name: str, user: str, change: str, spec: Spec, options: Change) -> Revision:
    trial = TrialOptions(allow_silent=options.allow_silent)
    if options.trial_s is not None:
        if not _TRIAL_S[0] <= options.trial_s <= _TRIAL_S[1]:
            raise RejectError(f"a trial of {options.trial_s:g} s is not possible; choose between 0.1 s and 30 days")
        trial = replace(trial, window_s=options.trial_s)
    if len(change) > _CHANGE_CHARACTERS_MAX:
        change = change[: _CHANGE_CHARACTERS_MAX - 3] + "..."
    number = _choose_number(fleet, name)
    return Revision(
        name, number, fleet.get_now(), user, change, start_rollout(number, None if options.now else trial), spec
    )


def _revise(
    fleet: Fleet, revision: Revision, to: Selector | None, *, dry_run: bool = False, among: Spec | None = None
) -> ChangeResult:
    """Commit `revision` unless it changes nothing. The result lists the devices of `to` that `among` targets."""
    name = revision.deployment
    deployment = fleet.deployments.get(revision.deployment)
    devices = list_targets(fleet, name, to, revision.spec if among is None else among)
    changed = [revision]
    if deployment is not None:
        if deployment.head is not None and _is_repetition(fleet, deployment, revision):
            return ChangeResult(revision=deployment.head.number, changed=False, devices=devices)
        if deployment.newest.rollout.is_active:
            _check_nothing_untried(fleet, deployment, revision)
            rollout = copy.deepcopy(deployment.newest.rollout)
            rollout.supersede(revision.number, fleet.get_now())
            changed.insert(0, replace(deployment.newest, rollout=rollout))
    if not dry_run:
        fleet.commit(name, changed)
    return ChangeResult(revision=revision.number, changed=True, devices=devices)


def _is_repetition(fleet: Fleet, deployment: Deployment, revision: Revision) -> bool:
    """Return True if `revision` equals the head, and gives no device another try."""
    assert revision.spec is not None, "a new revision has a spec"
    if revision.spec.encode() != deployment.head_spec.encode():
        return False
    if deployment.newest.rollout.is_active:
        return revision.rollout.trial == deployment.newest.rollout.trial
    if deployment.newest is not deployment.head:
        return False  # The last rollout was rolled back, and the caller expects to follow a complete one.
    index = SpecIndex(revision.spec)
    registry = fleet.require_registry()
    for device in fleet.devices.by_name.values():
        rule = index.find_code_rule(device.name, registry.get_values(device.name))
        report = device.get_deployment(deployment.name)
        is_behind = report and (report.state in (FAILED, INCONCLUSIVE) or deployment.find_unknown_revision(report))
        if is_behind and rule and rule.revision == revision.number:
            return False
    return True


def _check_nothing_untried(fleet: Fleet, deployment: Deployment, revision: Revision) -> None:
    """Refuse a revision without stages if it would take along code or configuration that is still on trial."""
    spec = revision.spec
    head = deployment.head_spec
    complete = deployment.complete
    assert spec is not None, "a new revision has a spec"
    if revision.rollout.trial is not None:
        return
    tried = complete.number if complete else 0
    if any(rule.release and tried < rule.revision < revision.number for rule in spec.code):
        raise _still_rolling_out_error(deployment)
    is_same_change = spec.code == head.code and not spec.find_changed_values(head)
    if complete and complete.spec and complete.spec.releases and spec.releases and not is_same_change:
        untried = head.find_changed_values(complete.spec) - head.find_changed_values(spec)
        if untried and fleet.list_progress(deployment):
            raise _still_rolling_out_error(deployment)


def _still_rolling_out_error(deployment: Deployment) -> RejectError:
    return RejectError(
        f"revision {deployment.newest.number} of {deployment.name} is still rolling out, and this change would take it "
        f"to all devices at once; wait for it, or run: edgewater deployments rollback {deployment.name}"
    )


def _check_values(values: dict[str, Any]) -> None:
    for key, value in values.items():
        if not 0 < len(key) <= _KEY_CHARACTERS_MAX or not key.isprintable():
            raise RejectError(f"the key {quote_value(key)} is not allowed; use 1 to {_KEY_CHARACTERS_MAX} characters")
        if not _can_send(value, _NESTING_MAX):
            raise RejectError(f"the value of {quote_value(key)} has an integer beyond 64 bits, or is nested too deeply")
    if (size := len(msgspec.json.encode(values))) > CONFIG_BYTES_MAX:
        raise LimitError("the configuration's size in bytes", size, CONFIG_BYTES_MAX, "include large data as a file")


def _can_send(value: object, depth: int) -> bool:
    if isinstance(value, dict | list):
        items = value.values() if isinstance(value, dict) else value
        return depth > 0 and all(_can_send(item, depth - 1) for item in items)
    return not isinstance(value, int) or -(1 << 63) <= value < 1 << 63


def _check_limits(fleet: Fleet, name: str, spec: Spec) -> None:
    """Refuse a spec that a known device could not be given. A device that matches later is shown as blocked."""
    index = SpecIndex(spec)
    registry = fleet.require_registry()
    others = [deployment.head_index for deployment in fleet.deployments.values() if deployment.name != name]
    for device in fleet.devices.by_name:
        values = registry.get_values(device)
        if (own := index.resolve(device, values)) is None:
            continue
        contents = [own, *filter(None, (other.resolve(device, values) for other in others))]
        if len(contents) > DEPLOYMENTS_MAX:
            raise LimitError(f"{device}'s number of deployments", len(contents), DEPLOYMENTS_MAX, "remove one first")
        if (size := sum(content.count_config_bytes() for content in contents)) > CONFIG_BYTES_MAX:
            raise LimitError(
                f"{device}'s configuration in bytes", size, CONFIG_BYTES_MAX, "include large data as a file"
            )

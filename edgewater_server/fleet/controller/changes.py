"""Turn the requests of users into revisions, and pause and resume rollouts.

Every function raises RejectError, having changed nothing, if the request is invalid. A new revision supersedes an
active one only if it replaces all of its rules, so that a broken rollout never blocks its fix. Otherwise both go on.

Limits: a deployment has at most ACTIVE_MAX active rollouts.
"""

from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol.deployments import (
    AGENT_DEPLOYMENT,
    CONFIG_BYTES_MAX,
    DEPLOYMENTS_MAX,
    FAILED,
    INCONCLUSIVE,
    TrialOptions,
)
from edgewater.protocol.fixed_phrases import format_undo
from edgewater.protocol.releases import Blob, check_deployment_name, decode_manifest, release_version
from edgewater.text.suggestions import find_closest_name
from lake.devices.selector import Selector

from .api_types import Change, ChangeResult, ConfigRequest, DeployRequest, RemoveRequest, RollbackRequest
from .files import check_digest
from .fleet import Fleet
from .revisions import SPECS_KEPT, Deployment, Revision, start_rollout
from .specs import Spec, SpecIndex
from .targets import parse_targets
from .views import list_targets

_TRIAL_S = (0.1, 30 * 86_400.0)
_KEY_CHARACTERS_MAX = 128
_NESTING_MAX = 32
_CHANGE_CHARACTERS_MAX = 200
ACTIVE_MAX = 16
_NOW = Change(now=True)


def deploy(fleet: Fleet, name: str, user: str, request: DeployRequest) -> ChangeResult:
    """Roll out a release to `request.to`, or else to the present targets."""
    if request.is_agent != (name == AGENT_DEPLOYMENT):
        raise RejectError(f"the deployment {AGENT_DEPLOYMENT} takes bundles of the agent, and no other one does")
    if request.is_agent and request.now:
        raise RejectError("an agent is always tried in stages; leave out --now, or shorten --trial")

    try:
        release = fleet.store.files.check_release(check_digest(request.release))
    except RejectError:
        if not request.dry_run:
            raise
        release = Blob(request.release, 0)  # A dry run does not need the files to be uploaded.

    head = _get_head_spec(fleet, name)
    to = None if request.to is None else parse_targets(fleet, name, request.to)
    if to is None and not head.releases:
        raise RejectError(f"{name} has no targets yet; name them with --to: all, device names, or site=NAME")
    _make_room(fleet, name, request)

    number = fleet.choose_number(name)
    if to is None:
        edit = head.create_edit_for_present_targets(release, number)
    else:
        edit = Spec().with_release(to, release, number)
    if request.overwrite:
        edit = edit.overwriting(number)
    _check_limits(fleet, name, head.merge(edit))

    change = f"version {release_version(release.digest)}" + ("" if to is None else f" to {to}")
    return _revise(fleet, _draft(fleet, name, user, change, edit, request), to, dry_run=request.dry_run)


def configure(fleet: Fleet, name: str, user: str, request: ConfigRequest) -> ChangeResult:
    """Roll out changed values and secrets."""
    if name == AGENT_DEPLOYMENT:
        raise RejectError(f"{name} is the agent itself, which takes no values; its settings are in agent.toml")
    to = parse_targets(fleet, name, request.to)
    _check_values(request.values | request.secrets)

    head = _get_head_spec(fleet, name)
    _make_room(fleet, name, request)
    number = fleet.choose_number(name)
    edit = head.create_unset_edit(to, request.unset, number).with_values(to, request.values, number, secret=False)
    edit = edit.with_values(to, request.secrets, number, secret=True)
    spec = head.merge(edit)
    _check_limits(fleet, name, spec)

    parts = [f"{key}={msgspec.json.encode(value).decode()}" for key, value in request.values.items()]
    parts += [f"secret {key}" for key in request.secrets] + [f"unset {key}" for key in request.unset]
    if not parts:
        raise RejectError("the request has no value to set or unset")
    revision = _draft(fleet, name, user, f"{', '.join(parts)} for {to}", edit, request)
    warnings = _find_misspellings(fleet, name, spec, request)
    return replace(_revise(fleet, revision, to, dry_run=request.dry_run), warnings=warnings)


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
    to = parse_targets(fleet, name, request.to)
    number = fleet.choose_number(name)
    edit = Spec().with_release(to, None, number).overwriting(number)
    return _revise(fleet, _draft(fleet, name, user, f"removed from {to}", edit, _NOW), to, among=deployment.head_spec)


def roll_back(fleet: Fleet, name: str, user: str, request: RollbackRequest) -> ChangeResult:
    """Return all devices at once to an earlier revision, or undo the last change, as a new revision."""
    deployment = _require_unchanged(fleet, name, request.seen)
    number = fleet.choose_number(name)
    if request.revision is None:
        undone, spec, change = _undo_last_change(deployment, number)
    else:
        undone = deployment.active
        earlier = _require_spec(name, request.revision, deployment.revisions.get(request.revision))
        spec = deployment.head_spec.restored_from(earlier, number).overwriting(number)
        change = f"rollback to revision {request.revision}"
    for release in spec.releases:
        fleet.store.files.check_release(release.digest)

    revision = replace(_draft(fleet, name, user, change, Spec(), _NOW), spec=spec, is_rollback=True)
    ended = [_mark_undone(old, format_undo(user), fleet.get_now()) for old in undone]
    # The result names the devices that lose the deployment as well as those that have it afterwards.
    targets = list_targets(fleet, name, None, spec) + list_targets(fleet, name, None, deployment.head_spec)
    devices = {target.device: target for target in targets}

    fleet.commit(name, [*ended, revision])
    return ChangeResult(revision=number, changed=True, devices=[devices[key] for key in sorted(devices)])


def _require_spec(name: str, number: int, revision: Revision | None) -> Spec:
    if revision is None or revision.spec is None:
        reason = "does not exist" if revision is None else f"is gone, since only the last {SPECS_KEPT} are kept"
        raise RejectError(f"revision {number} of {name} {reason}; see: edgewater deployments history {name}")
    return revision.spec


class _Undo(NamedTuple):
    ended: list[Revision]
    spec: Spec
    change: str


def _undo_last_change(deployment: Deployment, number: int) -> _Undo:
    """Return the revisions that end, the spec without their change, and a line for the history."""
    last = deployment.undoable
    name = deployment.name
    if last is None:
        raise RejectError(_explain_nothing_to_undo(deployment))
    if last.rollout.is_active:
        complete = deployment.complete
        change = f"rollback to revision {complete.number}" if complete else f"rollback of revision {last.number}"
        return _Undo(ended=[last], spec=deployment.complete_spec, change=change)

    completions = deployment.completions
    place = next(place for place, entry in enumerate(completions) if last.number in (entry.number, entry.concludes))
    previous = completions[place - 1] if place else None
    earlier = Spec() if previous is None else _require_spec(name, previous.number, previous)
    # Older changes may have become complete since, and they stay.
    later = completions[place + 1 :]
    for conclusion in later:
        earlier = earlier.merge(conclusion.edit or Spec())
    spec = deployment.complete_spec.restored_from(earlier, number)

    if previous and not later:
        change = f"rollback to revision {previous.number}"
    else:
        change = f"rollback of revision {last.number}"
    undone = {last.number: last, completions[place].number: completions[place]}  # These can be the same revision.
    return _Undo(ended=list(undone.values()), spec=spec, change=change)


def _explain_nothing_to_undo(deployment: Deployment) -> str:
    name, last = deployment.name, deployment.last_asked
    if last.is_rollback or last.rollout.state != "complete":
        return (
            f"the last rollout of {name} has been rolled back already; to go further, name a revision from "
            f"`edgewater deployments history {name}`"
        )
    return f"{name} has no earlier revision; to remove it, run: edgewater deployments remove {name} --from all"


def _mark_undone(revision: Revision, reason: str, now: float) -> Revision:
    rollout = revision.rollout.copy()
    if rollout.is_active:
        rollout.roll_back(reason, now)
    else:
        rollout = replace(rollout, state="rolled back", reason=reason)
    return replace(revision, rollout=rollout)


def pause(fleet: Fleet, name: str, user: str, seen: int | None, *, is_console: bool) -> None:
    """Start no further device in any active rollout."""
    deployment = _require_unchanged(fleet, name, seen)
    changed = []
    for revision in deployment.active or [deployment.last_asked]:
        # The console could otherwise take over any pause, and then end it.
        if not (is_console and revision.rollout.state == "paused"):
            rollout = revision.rollout.copy()
            rollout.pause(f"paused by {user}")
            changed.append(replace(revision, rollout=rollout, is_paused_by_console=is_console))
    fleet.commit(name, changed)


def resume(fleet: Fleet, name: str, seen: int | None, *, is_console: bool) -> None:
    """Continue the active rollouts, without the devices that had paused them."""
    deployment = _require_unchanged(fleet, name, seen)
    changed = []
    for revision in deployment.active or [deployment.last_asked]:
        if is_console and revision.rollout.state == "paused" and not revision.is_paused_by_console:
            raise RejectError(f"the console can only end its own pauses; run: edgewater deployments resume {name}")
        rollout = revision.rollout.copy()
        rollout.resume(fleet.list_progress(revision))
        changed.append(replace(revision, rollout=rollout, is_paused_by_console=False))
    fleet.commit(name, changed)


def _require_unchanged(fleet: Fleet, name: str, seen: int | None) -> Deployment:
    deployment = fleet.require_deployment(name)
    number = deployment.last_asked.number
    if seen not in (None, number):
        raise RejectError(f"{name} has changed: it is at revision {number}, not {seen}; look again")
    return deployment


def _get_head_spec(fleet: Fleet, name: str) -> Spec:
    return fleet.deployments[name].head_spec if check_deployment_name(name) in fleet.deployments else Spec()


def _make_room(fleet: Fleet, name: str, options: Change) -> None:
    """At the limit of active rollouts, complete one that waits for a single device, and so has no use for stages."""
    active = fleet.deployments[name].active if name in fleet.deployments else []
    if len(active) < ACTIVE_MAX or options.now or options.dry_run:
        return
    for revision in active:
        progress = list(fleet.list_progress(revision).values())
        if len(progress) == 1 and not revision.rollout.stages and revision.rollout.state == "running":
            rollout = revision.rollout.copy()
            rollout.skip_stages(fleet.get_now())
            fleet.commit_rollout(revision, rollout)
            return
    advice = f"wait for one, end one with `edgewater deployments rollback {name}`, or add --now"
    raise LimitError(f"the number of active rollouts of {name}", len(active) + 1, ACTIVE_MAX, advice)


def _draft(fleet: Fleet, name: str, user: str, change: str, edit: Spec, options: Change) -> Revision:
    trial = TrialOptions(allow_silent=options.allow_silent, allow_changed_values=options.allow_changed_values)
    if options.trial_s is not None:
        if not _TRIAL_S[0] <= options.trial_s <= _TRIAL_S[1]:
            raise RejectError(f"a trial of {options.trial_s:g} s is not possible; choose between 0.1 s and 30 days")
        trial = replace(trial, window_s=options.trial_s)
    if len(change) > _CHANGE_CHARACTERS_MAX:
        change = change[: _CHANGE_CHARACTERS_MAX - 3] + "..."
    number = fleet.choose_number(name)
    rollout = start_rollout(number, None if options.now else trial)
    complete = fleet.deployments[name].complete_spec if name in fleet.deployments else Spec()
    return Revision(name, number, fleet.get_now(), user, change, rollout, complete.merge(edit), edit=edit)


def _revise(
    fleet: Fleet, revision: Revision, to: Selector | None, *, dry_run: bool = False, among: Spec | None = None
) -> ChangeResult:
    """Commit `revision` unless it changes nothing. The result lists the devices of `to` that `among` targets."""
    name = revision.deployment
    edit = revision.edit or Spec()
    devices = list_targets(fleet, name, to, _get_head_spec(fleet, name).merge(edit) if among is None else among)

    changed = [revision]
    if (deployment := fleet.deployments.get(name)) is not None:
        replaced = [old for old in deployment.active if old.number not in edit.merge(old.edit or Spec()).origins]
        if (repeated := _find_repeated(fleet, deployment, revision, replaced)) is not None:
            return ChangeResult(revision=repeated.number, changed=False, devices=devices)
        for old in replaced:
            rollout = old.rollout.copy()
            rollout.supersede(revision.number, fleet.get_now())
            changed.insert(0, replace(old, rollout=rollout))

    if not dry_run:
        fleet.commit(name, changed)
    return ChangeResult(revision=revision.number, changed=True, devices=devices)


def _find_repeated(
    fleet: Fleet, deployment: Deployment, revision: Revision, replaced: list[Revision]
) -> Revision | None:
    """Return the revision that already asks for the same, unless `revision` gives some device another try."""
    assert revision.spec is not None, "a new revision has a spec"
    edit = revision.edit or Spec()
    if deployment.head_spec.merge(edit).encode() != deployment.head_spec.encode():
        return None

    if replaced:
        is_same = len(replaced) == 1 and (replaced[0].edit or Spec()).encode() == edit.encode()
        return replaced[0] if is_same and replaced[0].rollout.trial == revision.rollout.trial else None
    if revision.spec.encode() != deployment.complete_spec.encode():
        return None
    if deployment.last_asked.rollout.state == "rolled back":
        return None  # The operator goes back on purpose, and the history and `status` should show that.

    # The rules are the same, but repeating them is how an operator reaches a device that failed or was left alone.
    index = SpecIndex(revision.spec)
    registry = fleet.require_registry()
    for device in fleet.devices.by_name.values():
        if deployment.name in fleet.get_plan(device).left_alone:
            return None
        rule = index.find_code_rule(device.name, registry.get_values(device.name))
        report = device.get_deployment(deployment.name)
        if report and report.state in (FAILED, INCONCLUSIVE) and rule and rule.revision == revision.number:
            return None
    return deployment.complete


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

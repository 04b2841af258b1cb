"""Decide what one device must run. This module is pure, and its cost does not depend on the size of the fleet.

Guarantees: an empty or restored store removes nothing and downgrades nothing; see `restores.py`.
"""

import hmac
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from edgewater.protocol.deployments import (
    CONFIG_BYTES_MAX,
    DEPLOYMENTS_MAX,
    FAILED,
    INCONCLUSIVE,
    RUNNING,
    DeploymentReport,
    TrialOptions,
)
from edgewater.protocol.releases import release_version

from .devices import Device
from .restores import explain_left_alone
from .revisions import Deployment, Revision, combine_attempts
from .signing import CERTIFICATE_EXPIRED
from .specs import CodeRule, Content, SpecIndex


class Assignment(NamedTuple):
    """The revision of one deployment for one device. Without `content`, the device must remove the deployment."""

    revision: int
    content: Content | None
    attempt: int = 0
    trial: TrialOptions | None = None


class DevicePlan(NamedTuple):
    """A device's assignments by deployment. `withheld` says why some of them cannot be sent.

    `left_alone` says why a deployment has no assignment after a restore.
    """

    assignments: dict[str, Assignment]
    withheld: dict[str, str]
    state_id: str
    left_alone: dict[str, str]


def is_changed_by_rollout(
    deployment: Deployment, revision: Revision, others: Sequence[Revision], device: Device, values: Mapping[str, str]
) -> bool:
    """Return True if an active revision gives the device something to try, on top of the active `others`."""
    if not device.accepts(deployment.name):
        return False
    index = deployment.get_index_with([*others, revision])
    rule = index.find_code_rule(device.name, values)
    new = index.resolve(device.name, values)
    if rule is None or new is None or explain_left_alone(deployment, index, device, values):
        return False
    old = deployment.get_index_with(others).resolve(device.name, values)
    if old is None or new.encode() != old.encode():
        return True
    # Deploying the same release again is another try for the devices that do not run it.
    report = device.get_deployment(deployment.name)
    is_behind = report is not None and (report.state != RUNNING or deployment.find_unknown_revision(report) > 0)
    return rule.revision == revision.number and (is_behind or revision.rollout.includes(device.name))


def plan_device(
    device: Device, values: Mapping[str, str], deployments: Mapping[str, Deployment], key: bytes, distrust: str
) -> DevicePlan:
    """Return the plan for a device with these registry `values`. `distrust` says why it must get nothing."""
    assignments: dict[str, Assignment] = {}
    withheld: dict[str, str] = {}
    left_alone: dict[str, str] = {}
    installed = {report.name for report in device.report.deployments}
    config_bytes = 0

    # Installed deployments come first, so that a new one cannot take their share of the device's limits.
    for name in sorted(deployments, key=lambda name: (name not in installed, name)):
        deployment = deployments[name]
        if not device.accepts(name):
            continue
        started = deployment.list_started(device.name)
        index = deployment.get_index_with(started)
        if reason := explain_left_alone(deployment, index, device, values):
            left_alone[name] = reason
            continue
        if (assignment := _assign(deployment, started, index, device, values)) is None:
            continue
        assignments[name] = assignment
        if (content := assignment.content) is None:
            continue

        if name not in installed and len(installed) >= DEPLOYMENTS_MAX:
            withheld[name] = f"the device has {DEPLOYMENTS_MAX} deployments already; remove one"
        elif (total_bytes := config_bytes + content.count_config_bytes()) > CONFIG_BYTES_MAX:
            withheld[name] = f"the device would have {total_bytes:,} bytes of configuration, over {CONFIG_BYTES_MAX:,}"
        elif distrust:
            withheld[name] = f"the device is not trusted: {distrust}; {_advise_on_certificate(distrust)}"
        else:
            installed.add(name)
            config_bytes = total_bytes

    sent = {name: assignment for name, assignment in assignments.items() if name not in withheld}
    return DevicePlan(assignments, withheld, _identify(sent, device.report.certificate, key), left_alone)


def _advise_on_certificate(distrust: str) -> str:
    if distrust == CERTIFICATE_EXPIRED:
        return "it gets a new one from the built-in CA when it is back online"
    return "enroll it again"


def _assign(
    deployment: Deployment, started: list[Revision], index: SpecIndex, device: Device, values: Mapping[str, str]
) -> Assignment | None:
    revision = max(filter(None, (deployment.complete, *started)), key=lambda item: item.number, default=None)
    rule = index.find_code_rule(device.name, values)
    report = device.get_deployment(deployment.name)
    if revision is None or rule is None or (content := index.resolve(device.name, values)) is None:
        return None if report is None else Assignment(deployment.newest.number, None)

    untried = next((item for item in started if item.rollout.get_outcome(device.name) != "passed"), None)
    trial = _choose_trial(deployment, revision, untried, rule, report)
    attempt = combine_attempts(revision, started)
    if trial is None and report is not None and report.current_revision > revision.number:
        # The device has passed a revision that was rolled back. What it has failed before must be tried again.
        for number in device.failed_revisions.get(deployment.name, ()):
            if rule.revision <= number <= revision.number and _has_content(deployment, number, device, values, content):
                trial = deployment.revisions[number].rollout.trial
    if report is None or report.state not in (FAILED, INCONCLUSIVE) or deployment.find_unknown_revision(report):
        return Assignment(revision.number, content, attempt, trial)

    # A device tries again whenever the number or the attempt changes.
    if report.revision == revision.number:
        # Resuming a rollout repeats the inconclusive trials, but not the failed ones.
        is_verdict_kept = report.state == FAILED
    elif not started and rule.revision <= report.revision < revision.number:
        # Changes for other devices are no reason to try again.
        is_verdict_kept = _has_content(deployment, report.revision, device, values, content)
    else:
        is_verdict_kept = False
    if is_verdict_kept:
        return Assignment(report.revision, content, report.attempt, trial)
    return Assignment(revision.number, content, attempt, trial)


def _has_content(
    deployment: Deployment, number: int, device: Device, values: Mapping[str, str], content: Content
) -> bool:
    """Return True if revision `number` is known, and gives the device this content."""
    own = deployment.get_index(number).resolve(device.name, values) if number in deployment.revisions else None
    return own is not None and own.encode() == content.encode()


def _choose_trial(
    deployment: Deployment,
    revision: Revision,
    untried: Revision | None,
    rule: CodeRule,
    report: DeploymentReport | None,
) -> TrialOptions | None:
    passed = report.current_revision if report else 0
    trial = (untried or revision).rollout.trial
    is_new_code = passed < rule.revision
    if report is not None and deployment.find_unknown_revision(report):
        is_new_code = rule.release is not None and report.version != release_version(rule.release.digest)
    elif report is not None and untried is None and report.revision > revision.number and passed >= revision.number:
        return None  # The device returns from a revision that was rolled back or superseded.
    code_trial = deployment.revisions[rule.revision].rollout.trial if is_new_code else None
    # Code that is new to the device is judged as its `deploy` asked, whichever change has come since.
    if trial is not None and code_trial is not None:
        return TrialOptions(
            trial.window_s,
            trial.allow_silent or code_trial.allow_silent,
            trial.allow_changed_values or code_trial.allow_changed_values,
        )
    return trial or code_trial


def _identify(assignments: Mapping[str, Assignment], certificate: str, key: bytes) -> str:
    """Return the id of a desired state. It is keyed, because brokers could otherwise test guesses of secrets."""
    entries = {name: (entry.revision, entry.attempt, entry.content) for name, entry in assignments.items()}
    has_secrets = any(entry.content and entry.content.secrets for entry in assignments.values())
    data = msgspec.json.encode((entries, certificate if has_secrets else ""), order="sorted")
    return hmac.digest(key, data, "sha256")[:16].hex()

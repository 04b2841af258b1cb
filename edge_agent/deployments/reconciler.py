"""Bring the functions that run on a device in line with its desired state.

A new revision is a candidate. Its release is installed, its trial decides whether it or the current revision runs, and
if it passes it becomes the current revision. None of this needs the controller once the release is on disk. A device
without a current revision repeats a failed trial with a backoff, because its sensor may only be missing.

Guarantees: a release is complete on disk before it runs, and is deleted only when neither `state.json` nor a process
uses it. The start of a trial's window is saved before the candidate starts, so a candidate that takes the device down
is found out. After any crash, the last revision that was saved as passed runs. If the state cannot be saved, no trial
starts, but rollbacks and removals still take effect.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple, Protocol

import msgspec

from edge_agent.functions.supervision.deployed_sources import DeployedSource, DeploymentStatus
from edgewater.errors import EdgewaterError
from edgewater.protocol import deployments as protocol
from edgewater.protocol.deployments import DEPLOYMENTS_MAX, DeploymentReport, TrialOptions
from edgewater.protocol.releases import Blob, release_version
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of

from .installer import ReleaseInstaller
from .state import Deployment, Revision
from .state_files import load_state, write_state
from .worker import Worker

SAVE_RETRY_S = 10.0
_RETRY_BACKOFF = Backoff(10.0, 600.0)

log = logging.getLogger("edgewater.deployments")


class Supervisor(Protocol):
    """The part of `FunctionSupervisor` that runs deployments."""

    def deploy(self, name: str, deployed: DeployedSource, *, urgent: bool) -> None: ...

    def undeploy(self, name: str) -> None: ...

    def deployment_status(self, name: str) -> DeploymentStatus | None: ...


class Assignment(NamedTuple):
    """A desired revision and how it is judged."""

    revision: Revision
    options: TrialOptions | None


def clip_text(text: str) -> str:
    """Return `text` as it fits into a report."""
    return text[: protocol.TEXT_CHARACTERS_MAX].encode("utf-8", "replace").decode()


class Reconciler:
    """The deployments of one device. Call all methods from the thread that owns the supervisor."""

    def __init__(
        self, folder: Path, supervisor: Supervisor, installer: ReleaseInstaller, worker: Worker, clock: Clock
    ) -> None:
        """Read the stored state and deploy its current revisions. Raise StopError if it cannot be read."""
        self.state, self.state_fallback = load_state(folder)
        self._folder = folder
        self._supervisor = supervisor
        self._installer = installer
        self._worker = worker
        self._clock = clock
        self._changed = False
        self._save_error = self._limit_error = ""
        self._save_at_s = 0.0
        self._saved_releases = self.state.releases
        self._saved_revisions = self.state.startable_revisions
        self._failures: dict[str, int] = {}
        self._retry_at_s: dict[str, float] = {}
        self._deployed: dict[str, Revision] = {}
        self._releases_in_use: dict[str, set[Blob]] = {}
        """The releases from which processes may still run, by deployment."""
        installer.find_installed(self._saved_releases)
        if self.state.id:  # A damaged state has no id, and its releases are probably still wanted.
            installer.request_garbage_collection()
        for name, deployment in self.state.deployments.items():
            if deployment.trial is not None and not deployment.verdict:
                deployment.trial.record_restart()
                self._changed = True
            self._run(name, deployment.current)

    @property
    def problem(self) -> str:
        """Why the desired state is not fully accepted or saved, or ""."""
        return self._save_error or self._limit_error

    @property
    def is_saving(self) -> bool:
        """True while a change waits for a disk that has not failed."""
        return self._is_unsaved and not self._save_error

    @property
    def has_unsaved_withdrawal(self) -> bool:
        """True if a restart could run a revision that has been removed, replaced or rolled back."""
        return not self._saved_revisions <= self.state.startable_revisions

    def list_lost_deployments(self) -> list[str]:
        """Return the deployments whose current revision cannot run until its damaged files are downloaded again."""
        return [
            name
            for name, deployment in self.state.deployments.items()
            if deployment.current is not None and self._installer.is_missing(deployment.current.release)
        ]

    @property
    def _is_unsaved(self) -> bool:
        return self._changed or self._worker.busy

    @property
    def is_settled(self) -> bool:
        """True if `step()` has nothing to do but to record baselines and to repeat what has failed."""
        trials = (deployment.candidate and not deployment.verdict for deployment in self.state.deployments.values())
        return not any(trials) and self._releases_in_use == {
            name: {revision.release} for name, revision in self._deployed.items()
        }

    def accept(self, state_id: str, assignments: Mapping[str, Assignment | None]) -> None:
        """Adopt a verified desired state. None removes a deployment, and those that are not named stay as they are."""
        deployments = self.state.deployments
        self._limit_error = ""
        for name, assignment in sorted(assignments.items(), key=lambda item: item[1] is not None):
            if assignment is None:
                if deployments.pop(name, None) is not None:
                    log.info("deployment %s is removed", name)
            elif name in deployments:
                deployments[name].assign(*assignment)
            elif len(deployments) < DEPLOYMENTS_MAX:
                deployments[name] = Deployment(candidate=assignment.revision, options=assignment.options)
            else:
                self._limit_error = f"{name} is not deployed: a device has at most {DEPLOYMENTS_MAX} deployments"
        self.state.id = state_id
        self._changed = True
        self._save_at_s = 0.0
        self._installer.retry_now()

    def finish_jobs(self) -> bool:
        """Take in the results of the workers. Return True if there was one, and `step()` is therefore due."""
        return self._worker.finish() | self._installer.worker.finish()

    def step(self, connected: bool) -> None:
        """Advance every deployment. `connected` is whether the agent is connected to a broker."""
        if not self.is_saving:
            for name in self._deployed.keys() - self.state.deployments.keys():
                self._run(name, None)
            self._stop_repaired()
            is_saved = not self._is_unsaved
            for name, deployment in self.state.deployments.items():
                self._advance(name, deployment, connected, is_saved)
        if self._changed and not self._worker.busy and self._clock.monotonic_s() >= self._save_at_s:
            self._save()
        self._update_installer()

    def _stop_repaired(self) -> None:
        """Stop the revisions whose files were repaired. `_advance()` starts them again, in a new window."""
        repaired = self._installer.pop_repaired()
        for name, revision in list(self._deployed.items()):
            if revision.release in repaired:
                self._run(name, None)
                if (trial := self.state.deployments[name].trial) is not None:
                    trial.window = None

    def _may_be_damaged(self, name: str) -> bool:
        """Have the release that runs verified if it fails. Return True until it is known whether it is damaged."""
        revision = self._deployed.get(name)
        status = self._supervisor.deployment_status(name)
        return revision is not None and self._installer.check_failure(revision.release, status)

    def _advance(self, name: str, deployment: Deployment, connected: bool, is_saved: bool) -> None:
        now_s = self._clock.monotonic_s()
        trial = deployment.trial
        candidate = deployment.candidate
        is_installed = candidate is not None and self._installer.is_complete(candidate.release)
        if trial is None or trial.verdict:
            self._run(name, deployment.current)
            if deployment.current is not None and not self._may_be_damaged(name):
                self._changed |= deployment.baseline.observe(self._supervisor.deployment_status(name), now_s)
            if is_installed and (trial is None or self._is_retry_due(name, deployment, now_s)):
                deployment.start_trial()
                self._retry_at_s.pop(name, None)
                self._changed = True
            return
        assert candidate is not None, "a trial is about a candidate"
        may_start = is_installed and (is_saved or trial.options is None or self._deployed.get(name) == candidate)
        if trial.runs_candidate and may_start:
            self._run(name, candidate, urgent=trial.options is None)
        else:
            self._run(name, deployment.current)
        if trial.runs_candidate and not may_start:
            trial.window = None
            return
        if self._may_be_damaged(name):
            return
        if trial.observe(self._supervisor.deployment_status(name), connected, now_s):
            self._changed = True
            outcome = deployment.verdict or count_of(trial.strikes, "strike", "strikes")
            log.info("revision %d of %s: %s", candidate.number, name, "; ".join(filter(None, (outcome, trial.reason))))
            if deployment.verdict == "passed":
                deployment.promote_candidate()

    def _is_retry_due(self, name: str, deployment: Deployment, now_s: float) -> bool:
        """Return True if a failed candidate must be tried again, because the device would otherwise run nothing."""
        if deployment.current is not None:
            return False
        if name not in self._retry_at_s:
            self._failures[name] = 1 if deployment.failed_trial is None else self._failures.get(name, 0) + 1
            self._retry_at_s[name] = now_s + _RETRY_BACKOFF.after_s(self._failures[name])
        return now_s >= self._retry_at_s[name]

    def _run(self, name: str, revision: Revision | None, *, urgent: bool = True) -> None:
        """Let the supervisor run `revision`, or nothing if it is None or not installed.

        Only the start of a trial can wait for a full spool. Any other switch may be what lets the spool drain again.
        """
        installed = None if revision is None else self._installer.installed.get(revision.release)
        if revision is None or installed is None:
            if self._deployed.pop(name, None) is not None:
                self._supervisor.undeploy(name)
        elif self._deployed.get(name) is not revision:
            self._deployed[name] = revision
            self._releases_in_use.setdefault(name, set()).add(revision.release)
            version = bytes.fromhex(release_version(revision.release.digest))
            import_paths = () if installed.packages is None else (str(installed.packages),)
            source = DeployedSource(str(installed.path), version, import_paths, revision.config, revision.secrets)
            self._supervisor.deploy(name, source, urgent=urgent)

    def _save(self) -> None:
        releases = self.state.releases
        revisions = self.state.startable_revisions

        def on_result(_: None) -> None:
            self._saved_releases = releases
            self._saved_revisions = revisions
            self._save_error = ""

        def on_error(error: EdgewaterError) -> None:
            problem = f"cannot save the state of deployments in {self._folder}: {error}"
            if problem != self._save_error:
                log.warning("%s", problem)
            self._changed = True
            self._save_error = problem
            self._save_at_s = self._clock.monotonic_s() + SAVE_RETRY_S

        self._changed = False
        # A write that fails may have replaced the file all the same.
        self._saved_releases = self._saved_releases | releases
        self._saved_revisions = self._saved_revisions | revisions
        data = msgspec.json.encode(self.state)
        self._worker.start(functools.partial(write_state, self._folder, data), on_result, on_error)

    def _update_installer(self) -> None:
        for name in list(self._releases_in_use):
            status = self._supervisor.deployment_status(name)
            if status is None:
                del self._releases_in_use[name]
            elif name in self._deployed and status.state != "switching":
                self._releases_in_use[name] = {self._deployed[name].release}
        needed = [
            revision.release
            for deployment in self.state.deployments.values()
            for revision in (
                deployment.current,
                None if deployment.verdict and deployment.current else deployment.candidate,
            )
            if revision is not None
        ]
        in_use = {release for releases in self._releases_in_use.values() for release in releases}
        releases_to_keep = self.state.releases | self._saved_releases | in_use
        current = {deployment.current.release for deployment in self.state.deployments.values() if deployment.current}
        # A release may have filled the disk from its working directory, but `state.json` on disk still needs it.
        self._installer.update(
            needed, releases_to_keep, releases_to_keep - in_use - current if self._save_error else ()
        )

    # -- reporting ---------------------------------------------------------------------------------------------

    def describe(self) -> tuple[DeploymentReport, ...]:
        """Return the state of each deployment for the device's report."""
        return tuple(self._describe(name, deployment) for name, deployment in self.state.deployments.items())

    def describe_origins(self) -> dict[str, dict[str, int]]:
        """Return, for each deployment, the origins of what the device would lose to an older desired state."""
        revisions = {name: entry.current or entry.candidate for name, entry in self.state.deployments.items()}
        return {name: revision.origins for name, revision in revisions.items() if revision and revision.origins}

    def _describe(self, name: str, deployment: Deployment) -> DeploymentReport:
        desired = deployment.candidate or deployment.current
        # A verdict stands while the candidate is tried again.
        trial = deployment.trial if deployment.verdict else deployment.failed_trial or deployment.trial
        assert desired is not None, "a deployment has a revision"
        status = self._supervisor.deployment_status(name)
        progress = self._installer.describe(desired.release)
        if trial is not None and trial.verdict:
            state = protocol.FAILED if trial.verdict == "failed" else protocol.INCONCLUSIVE
            reason = trial.reason
        elif desired.release not in self._installer.installed or (
            deployment.candidate is not None and not self._installer.is_complete(desired.release)
        ):
            state = protocol.BLOCKED if progress.error else protocol.DOWNLOADING
            reason = progress.error
        elif deployment.candidate is None:
            state = protocol.RUNNING
            reason = ""
        elif self._save_error and self._deployed.get(name) != desired:
            state = protocol.BLOCKED
            reason = self._save_error
        else:
            state = protocol.TRIAL
            reason = (status and status.problem) or (trial and trial.reason) or ""
        before, after = deployment.compare_counters()
        deployed = self._deployed.get(name)
        return DeploymentReport(
            name=name,
            revision=desired.number,
            state=state,
            attempt=desired.attempt,
            current_revision=0 if deployment.current is None else deployment.current.number,
            version="" if deployed is None else release_version(deployed.release.digest),
            reason=clip_text(reason),
            strikes=0 if trial is None else trial.strikes,
            before=before,
            after=after,
            downloaded_bytes=progress.downloaded_bytes,
            total_bytes=progress.total_bytes,
            last_error=clip_text(_find_last_error(status)),
        )


def _find_last_error(status: DeploymentStatus | None) -> str:
    if status is None:
        return ""
    errors = (counters.last_error for counters in status.functions.values())
    return status.load_error or next(filter(None, errors), "")

"""The record of a device's deployments, which `state_files.py` stores."""

from __future__ import annotations

from typing import Any

import msgspec

from edgewater.protocol.deployments import Counters, TrialOptions
from edgewater.protocol.releases import Blob, DeploymentName

from .baseline import Baseline
from .trial import Trial

STATE_FORMAT = 1


class Revision(msgspec.Struct, frozen=True):
    """A revision as this device runs it, with its secrets decrypted."""

    number: int
    release: Blob
    config: dict[str, Any] = {}
    secrets: dict[str, str] = {}
    attempt: int = 0
    origins: dict[str, int] = {}

    def __repr__(self) -> str:
        return f"<revision {self.number} of release {self.release.digest[:16]}>"

    def has_same_content(self, other: Revision | None) -> bool:
        """Return True if a function could not tell the two revisions apart."""
        return other is not None and _encode_content(self) == _encode_content(other)


def _encode_content(revision: Revision) -> bytes:
    # In JSON, unlike in Python, 1 differs from true.
    return msgspec.json.encode((revision.release, revision.config, revision.secrets), order="sorted")


class Deployment(msgspec.Struct, omit_defaults=True):
    """The revisions of one deployment. It has a current revision, a candidate, or both.

    Attributes:
        current: The last revision that passed.
        previous: The release before that of `current`. It is kept so that a rollback needs no download.
        candidate: The desired revision, until it passes. One that has failed stays here with its verdict.
        options: How the candidate is judged.
        trial: The candidate's trial, from the moment at which its release is installed.
        baseline: The recent calls of `current`.
        before: The baseline that `current` was compared with.
        failed_trial: The last trial that has ended, while a candidate that has no alternative is tried again.
    """

    current: Revision | None = None
    previous: Blob | None = None
    candidate: Revision | None = None
    options: TrialOptions | None = None
    trial: Trial | None = None
    baseline: Baseline = msgspec.field(default_factory=Baseline)
    before: Counters = Counters()
    failed_trial: Trial | None = None

    def __post_init__(self) -> None:
        if self.candidate is None and (self.current is None or self.trial is not None):
            raise ValueError("a deployment without a candidate must have a current revision and no trial")

    @property
    def verdict(self) -> str:
        """The result of the candidate's trial, or "" if there is none."""
        return "" if self.trial is None else self.trial.verdict

    @property
    def releases(self) -> set[Blob]:
        """The releases that must stay on disk."""
        releases = {revision.release for revision in (self.current, self.candidate) if revision is not None}
        return releases if self.previous is None else releases | {self.previous}

    def compare_counters(self) -> tuple[Counters, Counters]:
        """Return the totals before the desired revision, and those of that revision."""
        if self.candidate is None:
            return self.before, self.baseline.period.totals
        if self.trial is None:
            return self.baseline.period.totals, Counters()
        return Counters() if self.trial.before is None else self.trial.before.totals, self.trial.after.totals

    def assign(self, revision: Revision, options: TrialOptions | None) -> None:
        """Make `revision` the desired one. A trial of the same content continues, and is not repeated unless asked."""
        if revision.has_same_content(self.current):
            self.current = revision
            self.candidate = None
            self.options = None
            self.trial = self.failed_trial = None
            return
        old = self.candidate
        if old is None or not revision.has_same_content(old):
            keeps_trial = False
        elif self.verdict or self.failed_trial is not None:
            keeps_trial = (revision.number, revision.attempt) == (old.number, old.attempt)
        else:
            keeps_trial = options == self.options
        self.candidate = revision
        self.options = options
        if not keeps_trial:
            self.trial = self.failed_trial = None

    def start_trial(self) -> None:
        """Start the trial of a candidate whose release is installed, or repeat one that has ended."""
        self.failed_trial = self.trial or self.failed_trial
        self.trial = Trial(self.options, None if self.current is None else self.baseline.period)

    def promote_candidate(self) -> None:
        """Make a candidate that has passed the current revision."""
        assert self.candidate is not None, "a trial is about a candidate"
        assert self.trial is not None, "a candidate passes through a trial"
        if self.current is not None and self.current.release != self.candidate.release:
            self.previous = self.current.release
        self.before, _ = self.compare_counters()
        self.baseline = self.trial.create_baseline()
        self.current = self.candidate
        self.candidate = None
        self.options = None
        self.trial = self.failed_trial = None


class DeviceState(msgspec.Struct):
    """The content of `state.json`. `id` is that of the last desired state that the device has accepted."""

    format: int = STATE_FORMAT
    id: str = ""
    deployments: dict[DeploymentName, Deployment] = {}

    @property
    def releases(self) -> set[Blob]:
        """The releases that must stay on disk."""
        return {release for deployment in self.deployments.values() for release in deployment.releases}

    @property
    def startable_revisions(self) -> set[tuple[str, bytes]]:
        """The deployment's name and the content of each revision that a start with this state may run."""
        startable = set()
        for name, deployment in self.deployments.items():
            if deployment.current is not None:
                startable.add((name, _encode_content(deployment.current)))
            is_rolled_back = deployment.current is not None and deployment.verdict
            if deployment.candidate is not None and not is_rolled_back:
                startable.add((name, _encode_content(deployment.candidate)))
        return startable

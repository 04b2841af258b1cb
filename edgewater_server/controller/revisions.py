"""A deployment is a list of numbered revisions. Each has a complete spec and one rollout.

Limits: the specs of the last SPECS_KEPT revisions, and of the last two complete ones, are kept. Older revisions stay in
the history, but their files and secrets are deleted, and nobody can roll back to them.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from edgewater.protocol.deployments import DeploymentReport, TrialOptions

from .rollout import Rollout
from .specs import Spec, SpecIndex

__all__ = ["SPECS_KEPT", "Deployment", "Revision", "start_rollout"]

SPECS_KEPT = 20
_ATTEMPT_BITS = 16


class Revision(msgspec.Struct, frozen=True, omit_defaults=True):
    """One change of a deployment. `change` describes it for the history."""

    deployment: str
    number: int
    at: float
    user: str
    change: str
    rollout: Rollout
    spec: Spec | None
    is_rollback: bool = False
    is_paused_by_console: bool = False


def start_rollout(number: int, trial: TrialOptions | None) -> Rollout:
    """Return the rollout of a new revision.

    Its attempts are counted from a random value, which devices echo. That tells this revision from one with the same
    number that was lost when the store was restored from a backup.
    """
    return replace(Rollout.start(number, trial), attempt=secrets.randbits(32) << _ATTEMPT_BITS)


class Deployment:
    """The revisions of one deployment. It is never changed, but replaced once a change has been stored.

    Attributes:
        newest: The revision with the highest number, whatever has become of it.
        complete: The last complete revision, which a device runs unless the newest rollout has started it.
        head: The revision that the next change builds on: the one that is rolling out, or else the last complete one.
    """

    def __init__(self, revisions: Iterable[Revision]) -> None:
        self.revisions = {revision.number: revision for revision in sorted(revisions, key=lambda item: item.number)}
        self.newest = self.revisions[max(self.revisions)]
        self.name = self.newest.deployment
        completed = [revision for revision in self.revisions.values() if revision.rollout.state == "complete"]
        self.complete = completed[-1] if completed else None
        self.previous_complete = completed[-2] if len(completed) > 1 else None
        self.head = self.newest if self.newest.rollout.is_active else self.complete
        self.head_spec = (self.head and self.head.spec) or Spec()
        self.head_index = SpecIndex(self.head_spec)
        self.complete_index = SpecIndex((self.complete and self.complete.spec) or Spec())
        self._indexes: dict[int, SpecIndex] = {}

    def get_index(self, number: int) -> SpecIndex:
        """Return the rules of any revision. They are empty if its spec has expired."""
        if number not in self._indexes:
            self._indexes[number] = SpecIndex(self.revisions[number].spec or Spec())
        return self._indexes[number]

    def choose_revision(self, device: str) -> tuple[Revision | None, SpecIndex]:
        """Return the revision that applies to `device` at this stage of the rollout, and its rules."""
        if self.head is not None and self.head.rollout.includes(device):
            return self.head, self.head_index
        return self.complete, self.complete_index

    def find_unknown_revision(self, report: DeploymentReport) -> int:
        """Return the highest revision in a device's report that this controller has not made, or 0."""
        unknown = [0 if report.current_revision in self.revisions else report.current_revision]
        known = self.revisions.get(report.revision)
        if known is None or known.rollout.attempt >> _ATTEMPT_BITS != report.attempt >> _ATTEMPT_BITS:
            unknown.append(report.revision)
        return max(unknown)

    def list_expired(self) -> list[Revision]:
        """Return the revisions whose spec is no longer needed, without it."""
        return [
            replace(revision, spec=None, rollout=replace(revision.rollout, stages=[]))
            for revision in list(self.revisions.values())[:-SPECS_KEPT]
            if revision.spec is not None and revision is not self.complete and revision is not self.previous_complete
        ]

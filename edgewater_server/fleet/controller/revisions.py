"""A deployment is a list of numbered revisions. Each has the edit of one command, a complete spec and one rollout.

Several rollouts can be active. A device gets the last complete spec, plus the edits of the rollouts that have started
it. So one change neither waits for another nor is undone with it.

Guarantees: a revision becomes complete only as the newest one. If a newer one exists, a further revision concludes it.
A device that has passed a number has therefore passed all complete revisions up to that number.

Limits: the specs of the last SPECS_KEPT revisions, of the active ones and of the last two complete ones are kept. Older
revisions stay in the history, but their files and secrets are deleted, and nobody can roll back to them.
"""

import secrets
from collections.abc import Iterable, Sequence

import msgspec
from msgspec.structs import replace

from edgewater.protocol.deployments import DeploymentReport, TrialOptions

from .rollout import Rollout
from .specs import Spec, SpecIndex

SPECS_KEPT = 20
_ATTEMPT_BITS = 16


class Revision(msgspec.Struct, frozen=True, omit_defaults=True):
    """One change of a deployment. `change` describes it for the history.

    `spec` is the last complete spec plus `edit`. `concludes` is the earlier revision that takes effect with this one.
    """

    deployment: str
    number: int
    at: float
    user: str
    change: str
    rollout: Rollout
    spec: Spec | None
    is_rollback: bool = False
    is_paused_by_console: bool = False
    edit: Spec | None = None
    concludes: int = 0


def start_rollout(number: int, trial: TrialOptions | None) -> Rollout:
    """Return the rollout of a new revision.

    Its attempts are counted from a random value, which devices echo. That tells this revision from one with the same
    number that was lost when the store was restored from a backup.
    """
    return replace(Rollout.start(number, trial), attempt=secrets.randbits(32) << _ATTEMPT_BITS)


def combine_attempts(revision: Revision, started: Iterable[Revision]) -> int:
    """Return the attempt for a device that gets `revision` with other rollouts. It changes when any one is resumed."""
    others = (other.rollout.attempt for other in started if other is not revision)
    return revision.rollout.attempt + sum(attempt % (1 << _ATTEMPT_BITS) for attempt in others)


class Deployment:
    """The revisions of one deployment. It is never changed, but replaced once a change has been stored.

    Attributes:
        newest: The revision with the highest number, whatever has become of it.
        last_asked: The revision of the last command.
        completions: The revisions with which changes have become complete, oldest first.
        complete: The last of those, which a device runs unless an active rollout has started it.
        active: The revisions that are rolling out, oldest first.
        head_spec: All that is asked for: the complete spec plus the active edits.
        restored_at: The newest revision when the store was last restored from a backup, or 0.
    """

    def __init__(self, revisions: Iterable[Revision], restored_at: int = 0) -> None:
        self.revisions = {revision.number: revision for revision in sorted(revisions, key=lambda item: item.number)}
        self.restored_at = restored_at
        ordered = list(self.revisions.values())
        self.newest = ordered[-1]
        self.name = self.newest.deployment
        self.last_asked = next(revision for revision in reversed(ordered) if not revision.concludes)

        concluded = {revision.concludes for revision in ordered}
        self.completions = [
            revision
            for revision in ordered
            if revision.rollout.state == "complete" and revision.number not in concluded
        ]
        self.complete = self.completions[-1] if self.completions else None
        self.complete_spec = (self.complete and self.complete.spec) or Spec()

        self.active = [revision for revision in ordered if revision.rollout.is_active]
        self.head_spec = self._merge(self.active)
        self.head_index = SpecIndex(self.head_spec)
        self._indexes: dict[int, SpecIndex] = {}
        self._merged_indexes = {frozenset(revision.number for revision in self.active): self.head_index}

    @property
    def undoable(self) -> Revision | None:
        """The revision that a rollback undoes if it names no revision, or None if that would be refused."""
        last = self.last_asked
        if last.is_rollback or last.rollout.state != "complete":
            return self.active[-1] if self.active else None
        return last if len(self.completions) > 1 or self.active else None

    def _merge(self, active: Iterable[Revision]) -> Spec:
        spec = self.complete_spec
        for revision in active:
            spec = spec.merge(revision.edit or Spec())
        return spec

    def get_index(self, number: int) -> SpecIndex:
        """Return the rules of any revision. They are empty if its spec has expired."""
        if number not in self._indexes:
            self._indexes[number] = SpecIndex(self.revisions[number].spec or Spec())
        return self._indexes[number]

    def get_index_with(self, active: Sequence[Revision]) -> SpecIndex:
        """Return the complete rules plus the edits of some active revisions."""
        numbers = frozenset(revision.number for revision in active)
        if numbers not in self._merged_indexes:
            self._merged_indexes[numbers] = SpecIndex(self._merge(active))
        return self._merged_indexes[numbers]

    def list_started(self, device: str) -> list[Revision]:
        """Return the active revisions whose rollouts have started `device`."""
        return [revision for revision in self.active if revision.rollout.includes(device)]

    def conclude(self, revision: Revision, number: int, now: float) -> list[Revision]:
        """Return the revisions to store for one whose rollout has become complete. `number` is the next free one."""
        edit = revision.edit or Spec()
        if revision.number == self.newest.number:
            return [replace(revision, spec=self.complete_spec.merge(edit))]
        edit = edit.taking_effect_with(number)
        rollout = replace(start_rollout(number, revision.rollout.trial), state="complete")
        change = f"revision {revision.number} takes effect for all its targets"
        spec = self.complete_spec.merge(edit)
        conclusion = Revision(
            self.name, number, now, revision.user, change, rollout, spec, edit=edit, concludes=revision.number
        )
        return [replace(revision, spec=spec), conclusion]

    def list_with_derived_edits(self) -> list[Revision]:
        """Return the active revision of a store from before edits, with the edit that its spec implies."""
        return [
            replace(revision, edit=revision.spec.subtract(self.complete_spec, revision.number))
            for revision in self.active
            if revision.edit is None and revision.spec is not None
        ]

    def find_unknown_revision(self, report: DeploymentReport) -> int:
        """Return the highest revision in a device's report that this controller has not made, or 0."""
        unknown = [0 if report.current_revision in self.revisions else report.current_revision]
        known = self.revisions.get(report.revision)
        if known is None or known.rollout.attempt >> _ATTEMPT_BITS != report.attempt >> _ATTEMPT_BITS:
            unknown.append(report.revision)
        return max(unknown)

    def list_expired(self) -> list[Revision]:
        """Return the revisions whose spec is no longer needed, without it."""
        needed = {revision.number for revision in (*self.completions[-2:], *self.active)}
        return [
            replace(revision, spec=None, edit=None, rollout=replace(revision.rollout, stages=[]))
            for revision in list(self.revisions.values())[:-SPECS_KEPT]
            if revision.spec is not None and revision.number not in needed
        ]

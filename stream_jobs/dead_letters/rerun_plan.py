"""Decide which reruns process the dead letters of stateful steps.

A failed row cannot be given to its step on its own, because the key's state has moved on since. So the step is rerun,
and its results are replaced from the earliest failed row on.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from edgewater.errors import RejectError
from edgewater.protocol.time_units import us_to_datetime
from lake.derived.horizons import find_lost_horizon, read_retentions
from lake.query.engine import QueryLimits
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import SLOTS
from lake.transaction_log.regions import BEFORE_ALL
from stream_jobs.engine.steps.backlog import read_step_progress
from stream_jobs.engine.steps.definitions import list_slots_to_rerun
from stream_jobs.engine.steps.local_runner import describe_job
from stream_jobs.engine.steps.protocol import StepDescription
from stream_jobs.engine.steps.retention import group_slots
from stream_jobs.engine.steps.step_input import StepInput, create_history
from stream_jobs.engine.steps.step_letters import StepLetters
from stream_jobs.jobs.job import Job

FROZEN_REASON = "its row is before the retention horizon, where results are frozen; it can only be discarded"


@dataclass(frozen=True, slots=True)
class StepRerun:
    """A rerun of the step with the id `step` that covers the dead letters `ids`. None as `since` means all rows."""

    step: str
    since: datetime | None
    ids: list[str]


@dataclass(slots=True)
class RerunPlan:
    """The reruns, and the id and the reason of each dead letter that none of them can process."""

    reruns: list[StepRerun] = field(default_factory=list)
    left: list[tuple[str, str]] = field(default_factory=list)


def plan_reruns(
    snapshot: InternalSnapshot, job_id: str, job: Job | None, letters: Sequence[Mapping[str, Any]]
) -> RerunPlan:
    """Plan the reruns for dead letters of the job `job_id`. `job` is None if its file was not given."""
    plan = RerunPlan()
    remaining = dict.fromkeys(letter["id"] for letter in letters)
    if all(entry.job != job_id for entry in snapshot.catalog):
        reason = f"job {job_id} was deleted, or has not run since the upgrade; start it, or discard its dead letters"
    elif job is None:
        reason = f"job {job_id} rejected it; name its file with --jobs to rerun its step"
    else:
        reason = f"job {job.name} no longer has the step that rejected it; it can only be discarded"
        for step in describe_job(job).steps:
            try:
                _plan_step(snapshot, job_id, step, remaining, plan)
            except RejectError as error:
                reason = f"step {step.name} cannot be rerun: {error}"
    plan.left += [(letter_id, reason) for letter_id in remaining]
    return plan


def _plan_step(
    snapshot: InternalSnapshot, job_id: str, step: StepDescription, remaining: dict[str, None], plan: RerunPlan
) -> None:
    """Move the dead letters of `step` from `remaining` to `plan`. Raise RejectError if its input cannot be read."""
    source = StepInput(snapshot, step, QueryLimits())
    if source.plan.missing:
        raise RejectError(f"there is no table {source.plan.missing[0]}")
    if list_slots_to_rerun(source):
        raise RejectError("its edit has not been applied yet; run `edgewater jobs rerun`, which checks it first")

    lost = find_lost_horizon(source.plan, read_retentions(snapshot.progress, source.plan.tables))
    groups = group_slots(snapshot.progress, step.id, range(SLOTS))
    horizons = {slot: max(horizon, lost) for horizon, slots in groups.items() for slot in slots}
    times = {}
    for letter_id, (key, time_us) in StepLetters(source, job_id).locate().items():
        if letter_id not in remaining:
            continue
        del remaining[letter_id]
        if time_us < horizons[create_history(step, key).slot]:
            plan.left.append((letter_id, FROZEN_REASON))
        else:
            times[letter_id] = time_us
    if times:
        # The live job would compute a step with a new definition from the start, and the rerun takes its place.
        progress = read_step_progress(source)
        keeps_results = progress.definition == source.definition or bool(progress.earlier)
        first_us = min(times.values()) if keeps_results else BEFORE_ALL
        plan.reruns.append(StepRerun(step.id, None if first_us == BEFORE_ALL else us_to_datetime(first_us), [*times]))

"""Explain why a rerun keeps the stored results, and what the user can do."""

from collections.abc import Iterator, Sequence

from edgewater.errors import RejectError
from edgewater.protocol.fixed_phrases import parse_rejecting_table
from edgewater.text.plurals import count_of
from edgewater.text.tables import escape_text
from lake.derived.horizons import read_retentions
from lake.derived.planner import plan_in_snapshot
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.engine.management import plan_job_deletion
from stream_jobs.engine.steps.rerun_losses import Loss, can_accept
from stream_jobs.jobs.job import Job

_ROW_CHARACTERS_MAX = 500


def describe_losses(losses: Sequence[Loss]) -> Iterator[str]:
    """Yield the lines of each table's earliest error, which may have caused the later ones, and of its effect."""
    for loss in losses:
        first = loss.first_failure
        yield from (escape_text(line.expandtabs()) for line in first.reason.splitlines())
        if not parse_rejecting_table(first.reason):  # The reason of a rejection has the row already.
            yield f"input row: {escape_text(first.payload.decode()[:_ROW_CHARACTERS_MAX])}"
        yield (
            f"{loss.table}: {count_of(len(loss.failures), 'newly failing row')} would cost stored results "
            f"({loss.removed:,} would be removed, and {loss.added:,} added)"
        )


def describe_remedy(losses: Sequence[Loss], job: str, *, may_delete: bool) -> str:
    remedy = "fix the step"
    if any(loss.has_rejections for loss in losses):
        remedy = "a column keeps its type, so convert the value, or give the column or the table a new name"
        if may_delete:
            remedy += f". To start afresh instead, stop the job, run `edgewater jobs delete {job} --data`, and rerun it"
    if can_accept(losses):
        remedy += ". To give up those results and keep the rows as dead letters, add --accept-failures"
    return remedy


def can_recompute(snapshot: InternalSnapshot, job: Job) -> bool:
    """Return True if `job` can be deleted, and would then compute all its tables again from complete inputs."""
    defined = {*job.queries, *(table for step in job.stateful_steps for table in step.tables)}
    try:
        deletion = plan_job_deletion(snapshot, job.name)
        tables = [entry for entry in deletion.entries if entry.kind != "view"]
        if deletion.shared or job.steps:
            return False
        if any(entry.kind not in ("stored", "keyed") or entry.name not in defined for entry in tables):
            return False
        plans = [plan_in_snapshot(snapshot, entry.progress_name, entry.select, entry.timezone) for entry in tables]
    except RejectError:
        return False  # Another job reads its tables, or one of its queries no longer works.
    return not any(plan.missing or read_retentions(snapshot.progress, plan.tables) for plan in plans)

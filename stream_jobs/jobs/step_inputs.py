"""Find steps without `key=` that name a table as their stream. They read the message log, so they get no rows."""

from collections.abc import Collection, Sequence

from edgewater.errors import StopError
from lake.snapshots.wide_view import WIDE

from .job import Job


def describe_steps_without_rows(job: Job, tables: Collection[str] = ()) -> list[str]:
    """Return a sentence for each step without `key=` that reads `wide` or one of `tables`."""
    return [
        f"step {step.name} of job {job.name} gets no rows, because {step.stream} is a table or view, and a step "
        "without key= gets only what devices send; add stored=True to the step, or use job.sql()"
        for step in job.steps
        if step.stream.lower() in tables or (step.stream == WIDE and WIDE not in job.streams)
    ]


def check_step_streams(jobs: Sequence[Job]) -> None:
    """Raise StopError if a step of these jobs can get no rows.

    A worker also refuses a step over a job's table. It only warns of one over `wide`, which earlier releases accepted.
    """
    tables = {table for job in jobs for table in job.tables if not job.is_default}
    for job in jobs:
        if problems := describe_steps_without_rows(job, tables):
            raise StopError(problems[0])

"""Run the functions of a job's stateful steps in this process. This module does not load the lake or DuckDB."""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from typing import Any

from edgewater.errors import RejectError
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.outages import allow_waiting
from stream_jobs.jobs.work_size import function_time

from .batch_calls import BatchCalls
from .protocol import JobDescription, RunReply, RunRequest, StepDescription
from .row_loop import RowLoop


def describe_job(job: Job) -> JobDescription:
    """Return the stateful steps of `job`."""
    steps = [
        StepDescription(
            step.name,
            step.stream.lower(),
            step.tables,
            step.key,
            step.idle_us,
            step.codec is not None,
            step.forget_us,
            step.is_batch,
        )
        for step in job.stateful_steps
    ]
    return JobDescription(job.name, tuple(steps))


def override_keys(job: Job, keys: Mapping[str, Sequence[str]]) -> None:
    """Give the steps of `job` the `keys` of their first tables, which differ if a new key was refused."""
    steps = []
    for step in job.stateful_steps:
        key = tuple(keys.get(step.tables[0], step.key))
        # A copy of the step would repeat the warnings about its state.
        steps.append(step if key == step.key else dataclasses.replace(step, key=key))
    job.stateful_steps = steps


class LocalRunner:
    """A `StepRunner` for `job`. Between requests it keeps only the live objects of steps with a codec.

    Steps with `wait=` wait only if there is a `should_stop`. Once it returns True, a waiting request raises RetryError.
    `call_rows_max` limits the rows that a stored step gets in one call.
    """

    def __init__(
        self, job: Job, should_stop: Callable[[], bool] | None = None, call_rows_max: int | None = None
    ) -> None:
        self._should_stop = should_stop
        self._description = describe_job(job)
        self._steps = {step.tables[0]: step for step in job.stateful_steps}
        self._batch_calls = {
            step.tables[0]: BatchCalls(step, call_rows_max) for step in job.stateful_steps if step.is_batch
        }
        self._live: dict[str, dict[str, Any]] = {step_id: {} for step_id in self._steps}

    def describe(self) -> JobDescription:
        return self._description

    def run(self, request: RunRequest) -> RunReply:
        batch_calls = self._batch_calls.get(request.step)
        earlier_s = function_time.seconds
        try:
            with nullcontext() if self._should_stop is None else allow_waiting(self._should_stop):
                reply = self._run_rows(request) if batch_calls is None else batch_calls.run(request)
        except RejectError as error:
            return RunReply(error=str(error))

        reply.seconds = function_time.seconds - earlier_s
        return reply

    def _run_rows(self, request: RunRequest) -> RunReply:
        return RowLoop(self._steps[request.step], request, self._live[request.step]).run()

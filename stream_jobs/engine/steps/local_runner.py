"""Run the functions of a job's stateful steps in this process. This module does not load the lake or DuckDB."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Any

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.protocol.time_units import us_to_datetime
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.keyed_state import Results, Row, StatefulStep, build_results_table
from stream_jobs.jobs.row_dicts import iter_row_dicts

from .failures import CONVERSION_ERRORS, describe_failed_row, describe_rejected_result
from .protocol import (
    Failure,
    JobDescription,
    KeyOutcome,
    KeyRun,
    RunReply,
    RunRequest,
    StepDescription,
    decode_rows,
    encode_rows,
)

__all__ = ["LocalRunner", "describe_job", "override_keys"]

_BATCH_ROWS = 5000


def describe_job(job: Job) -> JobDescription:
    """Return the stateful steps of `job`."""
    steps = [
        StepDescription(step.name, step.stream.lower(), step.tables, step.key, step.idle_us, step.codec is not None)
        for step in job.stateful_steps
    ]
    return JobDescription(job.name, tuple(steps))


def override_keys(job: Job, keys: Mapping[str, Sequence[str]]) -> None:
    """Give the steps of `job` the `keys` of their first tables, which differ if a new key was refused."""
    job.stateful_steps = [
        dataclasses.replace(step, key=tuple(keys.get(step.tables[0], step.key))) for step in job.stateful_steps
    ]


class LocalRunner:
    """A `StepRunner` for `job`. Between requests it keeps only the live objects of steps with a codec."""

    def __init__(self, job: Job) -> None:
        self._description = describe_job(job)
        self._steps = {step.tables[0]: step for step in job.stateful_steps}
        self._live: dict[tuple[str, str], Any] = {}

    def describe(self) -> JobDescription:
        return self._description

    def run(self, request: RunRequest) -> RunReply:
        step = self._steps[request.step]
        table = decode_rows(request.rows)
        rows = chain.from_iterable(map(iter_row_dicts, table.to_batches(_BATCH_ROWS)))
        reply = RunReply()
        results = Results()
        for run in request.keys:
            loop = _KeyLoop(step, run, table.schema)
            try:
                outcome = self._run_key(request.step, loop, [*islice(rows, len(run.times))])
            except RejectError as error:
                return RunReply(error=str(error))
            reply.keys.append(outcome)
            if not outcome.is_lost:
                reply.failures += loop.failures
                reply.warning = loop.warning or reply.warning
                for name, key_results in loop.results.items():
                    results.setdefault(name, []).extend(key_results)
        reply.results = {name: [*_encode_results(name, found, reply.failures)] for name, found in results.items()}
        return reply

    def _run_key(self, step: str, loop: _KeyLoop, rows: list[Row]) -> KeyOutcome:
        run = loop.run
        name = (step, loop.run.key)
        if run.is_live and name not in self._live:
            return KeyOutcome(is_lost=True)
        outcome = loop.process(rows, self._live.pop(name, None))
        if not outcome.is_lost and outcome.states[-1] is None:
            self._live[name] = loop.state
        return outcome


class _KeyLoop:
    """Gives the rows of one key to a step. A call that fails leaves no trace in the state."""

    def __init__(self, step: StatefulStep, run: KeyRun, schema: pa.Schema) -> None:
        self.run = run
        self.state: Any = None
        self.results = Results()
        self.failures: list[Failure] = []
        self.warning = ""
        self._step = step
        self._schema = schema
        self._previous_us = run.previous_us
        self._is_idle = run.is_idle
        # A live object cannot be copied before each call. It is rebuilt from `_origin` and the calls since then.
        self._origin = run.state
        self._has_origin = not run.is_live
        self._calls: list[tuple[Row, int, bool]] = []
        self._is_lost = False

    def process(self, rows: Sequence[Row], live: Any) -> KeyOutcome:
        """Raise RejectError if the state cannot be decoded."""
        step = self._step
        run = self.run
        cuts = {*self.run.cuts}
        states = []
        self.state = live if run.is_live else step.decode_state(run.state)
        idle_us = step.idle_us
        forget_us = None if step.forget_s is None else step.forget_s * 1e6
        for index, (row, time_us) in enumerate(zip(rows, run.times, strict=True)):
            if index in cuts:
                states.append(self._encode())
            if self._previous_us is not None:
                if idle_us is not None and time_us - self._previous_us > idle_us:
                    self._call_idle()
                if forget_us is not None and time_us - self._previous_us > forget_us:
                    self.state = step.decode_state(None)
                    self._origin = None
                    self._has_origin = True
                    self._calls = []
            self._call(row, time_us, is_idle=False)
            self._previous_us = time_us
            self._is_idle = False
            if self._is_lost:
                return KeyOutcome(is_lost=True)
        if len(rows) in cuts:
            states.append(self._encode())
        if run.ends_idle:
            self._call_idle()
        if self._is_lost:
            return KeyOutcome(is_lost=True)
        # With a checkpoint after a failure, the next failure does not have to repeat this one.
        return KeyOutcome([*states, None if run.keeps_live and not self.failures else self._encode()])

    def _call_idle(self) -> None:
        if self._is_idle or self._previous_us is None or self._step.idle_us is None:
            return
        time_us = self._previous_us + self._step.idle_us
        key = {
            name: pa.scalar(value).cast(self._schema.field(name).type).as_py()
            for name, value in zip(self._step.key, json.loads(self.run.key), strict=True)
        }
        self._call({"ts": us_to_datetime(time_us), **key}, time_us, is_idle=True)

    def _call(self, row: Row, time_us: int, *, is_idle: bool) -> None:
        step = self._step
        before = step.copy_state(self.state) if step.codec is None else None
        try:
            self.state, results = step.call(row, self.state, time_us, self.run.key, is_idle=is_idle)
        except RejectError as error:
            self.failures.append(describe_failed_row(row, error, self.run.key, time_us))
            if step.codec is None:
                self.state = before
            else:
                self._rebuild()
            return
        if step.codec is not None:
            self._calls.append((row, time_us, is_idle))
        for table, rows in results.items():
            self.results.setdefault(table, []).extend(rows)

    def _rebuild(self) -> None:
        if not self._has_origin:
            self._is_lost = True
            return
        self.state = self._step.decode_state(self._origin)
        for row, time_us, is_idle in self._calls:
            self._step.call(row, self.state, time_us, self.run.key, is_idle=is_idle)
        if self._calls:
            self._encode()

    def _encode(self) -> bytes | None:
        try:
            encoded = self._step.encode_state(self.state)
        except RejectError as error:
            self.warning = f"{error}; key {self.run.key} has no new checkpoint"
            return None
        self._origin = encoded
        self._has_origin = True
        self._calls = []
        return encoded


def _encode_results(table: str, results: list[dict[str, Any]], failures: list[Failure]) -> Iterator[bytes]:
    """Yield the results as Arrow tables. Results that Arrow cannot hold are found by bisection."""
    if not results:
        return
    try:
        yield encode_rows(build_results_table(results))
    except CONVERSION_ERRORS as error:
        if len(results) == 1:
            failures.append(describe_rejected_result(table, results[0], error))
            return
        yield from _encode_results(table, results[: len(results) // 2], failures)
        yield from _encode_results(table, results[len(results) // 2 :], failures)

"""Give the rows of many keys to the function of a stored step in one call.

A call that fails is repeated on each half of its rows, until the rows that it fails for are found. A function that
fails for everything stops its step instead, because a typo must not turn the whole history into dead letters.
"""

from bisect import bisect_right
from functools import partial
from itertools import chain

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.protocol.fixed_phrases import format_step_prefix
from stream_jobs.jobs.keyed_state import StatefulStep
from stream_jobs.jobs.row_dicts import iter_row_dicts
from stream_jobs.jobs.state_fields import INITIAL_STATE
from stream_jobs.jobs.step_results import collect_tables
from stream_jobs.jobs.step_watchdog import call_with_watchdog

from .batch_results import Batch, label_results
from .failures import describe_failed_row
from .protocol import Failure, RunReply, RunRequest, decode_rows, encode_rows

SAMPLE_ROWS = 32
"""A step stops only once it has failed for this many rows, with no success in between."""


class BatchCalls:
    """Runs the requests for one stored step. A call of its function gets at most `rows_max` rows, if that is given."""

    def __init__(self, step: StatefulStep, rows_max: int | None = None) -> None:
        self._step = step
        self._rows_max = rows_max
        self._good_row: Batch | None = None
        """A row for which the function has worked. It tells a series of bad rows from a broken function."""
        self._failed_rows = 0
        """The dead letters since the last success. Requests are small if rows trickle in or the function is slow."""

    def run(self, request: RunRequest) -> RunReply:
        """Raise RejectError if the function fails for every row that is tried."""
        times = pa.array(request.times, pa.timestamp("us", tz="UTC"))
        batch = Batch(decode_rows(request.rows), times, request.time_column)
        reply = RunReply([INITIAL_STATE] * len(request.keys))
        for key, plan in request.plans.items():
            reply.cut_states[key] = [INITIAL_STATE] * len(plan.cuts)

        pending = [(0, len(times))]
        while pending:
            start, count = pending.pop()
            halves = [(start + count // 2, count - count // 2), (start, count // 2)]
            if self._rows_max is not None and count > self._rows_max:
                pending += halves
                continue

            try:
                results = self._call(batch.slice(start, count))
            except RejectError as error:
                if count == len(times):
                    self._check_not_broken(batch, error)
                if count > 1:
                    pending += halves
                else:
                    self._failed_rows += 1
                    key = request.keys[bisect_right(request.ends, start)]
                    reply.failures.append(_describe_failure(batch.copy_row(start), key, error))
            else:
                for table, rows in results.items():
                    reply.results.setdefault(table, []).append(encode_rows(rows))
        return reply

    def _call(self, batch: Batch) -> dict[str, pa.Table]:
        """Return the results by table. Raise RejectError if the function fails or returns something invalid."""
        step = self._step
        attempt = partial(call_with_watchdog, self._collect_results, batch.rows)
        try:
            returned = attempt() if step.wait is None else step.wait.call(attempt)
            results = {table: label_results(rows, batch, step.key) for table, rows in returned.items()}
        except (Exception, SystemExit) as error:
            raise step.describe_error(error) from error

        self._good_row = batch.copy_row(0)
        self._failed_rows = 0
        return results

    def _collect_results(self, rows: pa.Table) -> dict[str, pa.Table]:
        result = self._step.function(rows)
        return {} if result is None else collect_tables(result, self._step.tables, rows)

    def _check_not_broken(self, batch: Batch, error: RejectError) -> None:
        count = batch.rows.num_rows
        if self._failed_rows + count < SAMPLE_ROWS:
            return

        indexes = {(count - 1) * number // (SAMPLE_ROWS - 1) for number in range(SAMPLE_ROWS)}
        sample = [] if self._good_row is None else [self._good_row]
        sample += [batch.slice(index, 1) for index in indexes]
        if not any(map(self._succeeds, sample)):
            reason = str(error).removeprefix(format_step_prefix(self._step.name))
            raise RejectError(f"step {self._step.name} fails for every row that was tried, so its rows wait: {reason}")

    def _succeeds(self, batch: Batch) -> bool:
        try:
            self._call(batch)
        except RejectError:
            return False
        return True


def _describe_failure(single: Batch, key: str, error: RejectError) -> Failure:
    (row,) = chain.from_iterable(map(iter_row_dicts, single.rows.to_batches()))
    return describe_failed_row(row, error, key, single.times[0].value)

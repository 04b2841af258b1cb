"""Give the rows of a request to the function of a stateful step.

The rows of all keys run in one loop, under one watchdog, and nothing is copied in case a row fails. After a failure,
the state is restored from its last bytes and a replay of the calls since then. Only a step with a codec has such calls,
because checking any other state encodes it anyway.

Guarantees: a call that fails leaves no trace in the state or the results.
"""

import json
from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Any

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.protocol.time_units import us_to_datetime
from stream_jobs.jobs.keyed_state import Row, StatefulStep
from stream_jobs.jobs.row_dicts import iter_row_dicts
from stream_jobs.jobs.state_fields import INITIAL_STATE
from stream_jobs.jobs.step_results import collect_records
from stream_jobs.jobs.step_watchdog import call_with_watchdog

from .failures import describe_failed_row
from .protocol import KeyPlan, RunReply, RunRequest, decode_rows
from .result_tables import Output, encode_results

_BATCH_ROWS = 5000
_DEFAULT_PLAN = KeyPlan()

_Function = Callable[[Row, Any], Any]
_Calls = tuple[_Function, list[Row], list[int]]
"""A function, and the consecutive rows of one key that it gets, with their times."""


class RowLoop:
    """Processes one request. `live` has the objects that stay in the runner between requests, by key."""

    def __init__(self, step: StatefulStep, request: RunRequest, live: dict[str, Any]) -> None:
        self._step = step
        self._request = request
        self._live = live
        self._table = decode_rows(request.rows)
        self._reply = RunReply()
        self._outputs: list[Output] = []
        self._store = step.fields.store if step.fields is not None and step.codec is None else None
        self._gap_us = min((gap_us for gap_us in (step.idle_us, step.forget_us) if gap_us is not None), default=None)
        # The rest belongs to the current key.
        self._key = ""
        self._state: Any = None
        self._encoded: bytes | None = None
        self._replays: list[tuple[_Function, Row]] = []
        self._can_restore = True
        self._calls: _Calls = step.function, [], []
        self._position = 0
        self._attempted_row: Row | None = None

    def run(self) -> RunReply:
        """Raise RejectError if a state cannot be decoded."""
        step = self._step
        reply = self._reply
        if self._store is not None and step.wait is None:
            self._feed(self._walk_keys())
        else:
            # A codec's functions and each attempt of a waiting step have time limits of their own, which cannot nest.
            for calls in self._walk_keys():
                self._calls = calls
                self._position = 0
                self._feed(iter(()))

        outputs = self._outputs
        if reply.lost:
            outputs = [output for output in outputs if output.key_name not in reply.lost]
            reply.failures = [failure for failure in reply.failures if failure.key not in reply.lost]
        for table in step.tables:
            if parts := encode_results(table, step.key, outputs, reply.failures):
                reply.results[table] = parts
        return reply

    def _walk_keys(self) -> Iterator[_Calls]:
        """Load the state of each key, yield its calls, and add its state after them to the reply."""
        step = self._step
        request = self._request
        reply = self._reply
        dicts = chain.from_iterable(map(iter_row_dicts, self._table.to_batches(_BATCH_ROWS)))
        start = 0
        for key, end, encoded in zip(request.keys, request.ends, request.states, strict=True):
            plan = request.plans.get(key, _DEFAULT_PLAN)
            rows = [*islice(dicts, end - start)]
            times = request.times[start:end]
            start = end

            self._key = key
            self._note_encoded(encoded)
            if not plan.is_live:
                self._live.pop(key, None)
                self._state = step.decode_state(encoded)
            elif key in self._live:
                self._state = self._live.pop(key)
                self._can_restore = False
            else:
                reply.lost.add(key)

            earlier_failures = len(reply.failures)
            if plan.cuts or self._gap_us is not None:
                yield from self._walk_stops(plan, rows, times)
            else:
                yield step.function, rows, times

            # With a checkpoint after a failure, the next failure does not have to repeat this one.
            stays_live = plan.keeps_live and len(reply.failures) == earlier_failures
            final = None if stays_live or key in reply.lost else self._encode()
            reply.states.append(final)
            if final is None and key not in reply.lost:
                self._live[key] = self._state

    def _walk_stops(self, plan: KeyPlan, rows: list[Row], times: list[int]) -> Iterator[_Calls]:
        """Yield the calls of a key, and stop at each cut and at each long gap."""
        step = self._step
        gaps = self._find_gaps(plan, times)
        start = 0
        for stop in sorted({*plan.cuts, *gaps, len(rows)}):
            yield step.function, rows[start:stop], times[start:stop]
            if self._key in self._reply.lost:
                return
            if stop in plan.cuts:
                self._reply.cut_states.setdefault(self._key, []).append(self._encode())

            gap_us = gaps.get(stop, 0)
            if step.idle_us is not None and gap_us > step.idle_us:
                yield from self._walk_idle_call(plan, times, stop)
            if step.forget_us is not None and gap_us > step.forget_us:
                self._state = step.decode_state(None)
                self._note_encoded(None)
            start = stop
        if plan.ends_idle:
            yield from self._walk_idle_call(plan, times, len(rows))

    def _find_gaps(self, plan: KeyPlan, times: list[int]) -> dict[int, int]:
        """Return the gaps that are long enough for `idle` or `forget`, by the index of the row that ends them."""
        if self._gap_us is None:
            return {}

        gaps = {}
        previous_us = plan.previous_us
        for index, time_us in enumerate(times):
            if previous_us is not None and time_us - previous_us > self._gap_us:
                gaps[index] = time_us - previous_us
            previous_us = time_us
        return gaps

    def _walk_idle_call(self, plan: KeyPlan, times: list[int], index: int) -> Iterator[_Calls]:
        """Yield the call of the idle function before the key's row `index`, unless an earlier request has made it."""
        step = self._step
        previous_us = times[index - 1] if index else plan.previous_us
        if (plan.is_idle and not index) or previous_us is None or step.idle_us is None or step.on_idle is None:
            return

        time_us = previous_us + step.idle_us
        key = {
            name: pa.scalar(value).cast(self._table.schema.field(name).type).as_py()
            for name, value in zip(step.key, json.loads(self._key), strict=True)
        }
        yield step.on_idle, [{"ts": us_to_datetime(time_us), **key}], [time_us]

    def _feed(self, following: Iterator[_Calls]) -> None:
        """Make the current calls and the `following` ones, and continue after those that fail."""
        wait = self._step.wait
        while self._key not in self._reply.lost:
            try:
                if wait is None:
                    call_with_watchdog(self._call_all, following, progress=self._identify_call)
                    return
                if self._position == len(self._calls[1]):
                    return
                wait.call(self._attempt_row)
            except (Exception, SystemExit) as error:  # a user's function may raise anything
                _, rows, times = self._calls
                if self._position == len(rows):
                    raise  # No call is in progress, so no row is at fault.
                row = rows[self._position]
                reason = self._step.describe_error(error)
                self._reply.failures.append(describe_failed_row(row, reason, self._key, times[self._position]))
                self._undo_call(row)
                self._position += 1

    def _attempt_row(self) -> None:
        """Make the call at `_position`, from the state that the key had before any earlier attempt."""
        row = self._calls[1][self._position]
        if self._attempted_row is row:
            self._undo_call(row)
        if self._key not in self._reply.lost:
            self._attempted_row = row
            call_with_watchdog(self._call_until, self._position + 1)

    def _identify_call(self) -> object:
        """Return a value that differs for each call, so that the watchdog limits each, and not the work between."""
        times = self._calls[2]
        position = self._position
        return (self._key, times[position], position) if position < len(times) else object()

    def _call_all(self, following: Iterator[_Calls]) -> None:
        self._call_until(len(self._calls[1]))
        for calls in following:
            self._calls = calls
            self._position = 0
            self._call_until(len(calls[1]))

    def _call_until(self, stop: int) -> None:
        """Make the current calls from `_position` to `stop`. After an exception, `_position` is at its row."""
        function, rows, times = self._calls
        state = self._state
        store = self._store
        for index in range(self._position, stop):
            row = rows[index]
            result = function(row.copy(), state)
            if result is not None:
                for table, record in collect_records(result, self._step.tables):
                    self._outputs.append(Output(record, row, times[index], self._key, table))
            if store is None:
                self._replays.append((function, row))
            else:
                self._encoded, state = store(state)
                self._state = state
            self._position = index + 1

    def _undo_call(self, row: Row) -> None:
        """Take back what the failed call for `row` has done to the results and the state."""
        while self._outputs and self._outputs[-1].row is row:
            self._outputs.pop()
        while self._replays and self._replays[-1][1] is row:
            self._replays.pop()

        if not self._can_restore:
            self._reply.lost.add(self._key)
            return

        self._state = self._step.decode_state(self._encoded)
        try:
            for function, earlier_row in self._replays:
                call_with_watchdog(self._replay, function, earlier_row)
        except (Exception, SystemExit) as replay_error:
            raise self._step.describe_error(replay_error) from replay_error
        if self._replays:
            self._encode()

    def _replay(self, function: _Function, row: Row) -> None:
        if (result := function(row.copy(), self._state)) is not None:
            collect_records(result, self._step.tables)  # A generator changes the state only when it is consumed.

    def _encode(self) -> bytes | None:
        if self._store is not None:
            return self._encoded or INITIAL_STATE
        try:
            encoded = self._step.dump_state(self._state)
        except RejectError as error:
            self._reply.warning = f"{error}; key {self._key} has no new checkpoint"
            return None
        self._note_encoded(encoded)
        return encoded

    def _note_encoded(self, encoded: bytes | None) -> None:
        """Note that `encoded` is the current state. None is the initial one."""
        self._encoded = encoded
        self._can_restore = True
        self._replays.clear()

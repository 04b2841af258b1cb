"""Give rows to the function of a stateful step, key by key.

The rows between two checkpoints run in one loop, under one watchdog, and nothing is copied in case a row fails. After a
failure, the state is restored from its last bytes and a replay of the calls since then. Only a step with a codec has
such calls, because checking any other state encodes it anyway.

Guarantees: a call that fails leaves no trace in the state or the results.
"""

import json
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.protocol.time_units import us_to_datetime
from stream_jobs.jobs.keyed_state import Row, StatefulStep
from stream_jobs.jobs.state_fields import INITIAL_STATE
from stream_jobs.jobs.step_results import collect_records
from stream_jobs.jobs.step_watchdog import call_with_watchdog

from .failures import describe_failed_row
from .protocol import Failure, KeyOutcome, KeyRun
from .result_tables import Output

_Function = Callable[[Row, Any], Any]


class RowLoop:
    """Processes the keys of one request, and collects their `outputs` and `failures`."""

    def __init__(self, step: StatefulStep, schema: pa.Schema) -> None:
        self.step = step
        self.outputs: list[Output] = []
        self.failures: list[Failure] = []
        self.warning = ""
        self._schema = schema
        self._store = step.fields.store if step.fields is not None and step.codec is None else None
        self._forget_us = step.forget_us
        self._gap_us = min((gap_us for gap_us in (step.idle_us, self._forget_us) if gap_us is not None), default=None)
        # The rest belongs to the current key.
        self.state: Any = None
        self._key = ""
        self._position = 0
        self._encoded: bytes | None = None
        self._replays: list[tuple[_Function, Row]] = []
        self._can_restore = True
        self._is_lost = False
        self._attempted_row: Row | None = None

    def process(self, run: KeyRun, rows: Sequence[Row], live: Any) -> KeyOutcome:
        """Give `rows` to the key of `run`. Raise RejectError if its state cannot be decoded."""
        earlier_outputs = len(self.outputs)
        earlier_failures = len(self.failures)
        self.state = live if run.is_live else self.step.decode_state(run.state)
        self._key = run.key
        self._encoded = run.state
        self._replays.clear()
        self._can_restore = not run.is_live
        self._is_lost = False

        if run.cuts or self._gap_us is not None:
            states = self._feed_with_stops(run, rows)
        else:
            states = []
            self._feed(self.step.function, rows, run.times)

        if self._is_lost:
            del self.outputs[earlier_outputs:], self.failures[earlier_failures:]
            return KeyOutcome(is_lost=True)

        # With a checkpoint after a failure, the next failure does not have to repeat this one.
        stays_live = run.keeps_live and len(self.failures) == earlier_failures
        states.append(None if stays_live else self._encode())
        return KeyOutcome(states)

    def _feed_with_stops(self, run: KeyRun, rows: Sequence[Row]) -> list[bytes | None]:
        """Feed the rows, and stop at each cut and at each long gap. Return the state at each cut."""
        states = []
        gaps = self._find_gaps(run)
        start = 0
        for stop in sorted({*run.cuts, *gaps, len(rows)}):
            self._feed(self.step.function, rows[start:stop], run.times[start:stop])
            if self._is_lost:
                return []
            if stop in run.cuts:
                states.append(self._encode())
            if stop in gaps:
                self._pass_gap(run, stop, gaps[stop])
            start = stop
        if run.ends_idle:
            self._call_idle(run, len(rows))
        return states

    def _find_gaps(self, run: KeyRun) -> dict[int, int]:
        """Return the gaps that are long enough for `idle` or `forget`, by the index of the row that ends them."""
        if self._gap_us is None:
            return {}

        gaps = {}
        previous_us = run.previous_us
        for index, time_us in enumerate(run.times):
            if previous_us is not None and time_us - previous_us > self._gap_us:
                gaps[index] = time_us - previous_us
            previous_us = time_us
        return gaps

    def _pass_gap(self, run: KeyRun, index: int, gap_us: int) -> None:
        if self.step.idle_us is not None and gap_us > self.step.idle_us:
            self._call_idle(run, index)
        if self._forget_us is not None and gap_us > self._forget_us:
            self.state = self.step.decode_state(None)
            self._note_encoded(None)

    def _call_idle(self, run: KeyRun, index: int) -> None:
        """Call the idle function before the key's row `index`, unless an earlier run has done so."""
        step = self.step
        previous_us = run.times[index - 1] if index else run.previous_us
        if (run.is_idle and not index) or previous_us is None or step.idle_us is None or step.on_idle is None:
            return

        time_us = previous_us + step.idle_us
        key = {
            name: pa.scalar(value).cast(self._schema.field(name).type).as_py()
            for name, value in zip(step.key, json.loads(run.key), strict=True)
        }
        self._feed(step.on_idle, [{"ts": us_to_datetime(time_us), **key}], [time_us])

    def _feed(self, function: _Function, rows: Sequence[Row], times: Sequence[int]) -> None:
        """Call `function` for each row, and continue after the rows that fail."""
        wait = self.step.wait
        self._position = 0
        while self._position < len(rows) and not self._is_lost:
            try:
                if wait is None:
                    call_with_watchdog(self._call_each, function, rows, times, len(rows), progress=self._get_position)
                else:
                    wait.call(partial(self._attempt_row, function, rows, times))
            except (Exception, SystemExit) as error:  # noqa: BLE001 - a user's function may raise anything
                if self._position < len(rows):  # An interrupt can arrive just after the last row.
                    self._fail(rows[self._position], times[self._position], error)
                    self._position += 1

    def _attempt_row(self, function: _Function, rows: Sequence[Row], times: Sequence[int]) -> None:
        """Call `function` for the row at `_position`, from the state that the key had before any earlier attempt."""
        row = rows[self._position]
        if self._attempted_row is row:
            self._undo_call(row)
        if not self._is_lost:
            self._attempted_row = row
            call_with_watchdog(self._call_each, function, rows, times, self._position + 1)

    def _get_position(self) -> int:
        return self._position

    def _call_each(self, function: _Function, rows: Sequence[Row], times: Sequence[int], stop: int) -> None:
        """Call `function` for the rows from `_position` to `stop`. After an exception, `_position` is at its row."""
        state = self.state
        store = self._store
        tables = self.step.tables
        for index in range(self._position, stop):
            row = rows[index]
            result = function(row.copy(), state)
            if result is not None:
                for table, record in collect_records(result, tables):
                    self.outputs.append(Output(record, row, times[index], self._key, table))
            if store is None:
                self._replays.append((function, row))
            else:
                self._encoded, state = store(state)
                self.state = state
            self._position = index + 1

    def _fail(self, row: Row, time_us: int, error: BaseException) -> None:
        self.failures.append(describe_failed_row(row, self.step.describe_error(error), self._key, time_us))
        self._undo_call(row)

    def _undo_call(self, row: Row) -> None:
        """Take back what the failed call for `row` has done to the results and the state."""
        while self.outputs and self.outputs[-1].row is row:
            self.outputs.pop()
        while self._replays and self._replays[-1][1] is row:
            self._replays.pop()

        if not self._can_restore:
            self._is_lost = True
            return

        self.state = self.step.decode_state(self._encoded)
        try:
            for function, earlier_row in self._replays:
                call_with_watchdog(self._replay, function, earlier_row)
        except (Exception, SystemExit) as replay_error:
            raise self.step.describe_error(replay_error) from replay_error
        if self._replays:
            self._encode()

    def _replay(self, function: _Function, row: Row) -> None:
        if (result := function(row.copy(), self.state)) is not None:
            collect_records(result, self.step.tables)  # A generator changes the state only when it is consumed.

    def _encode(self) -> bytes | None:
        if self._store is not None:
            return self._encoded or INITIAL_STATE
        try:
            encoded = self.step.dump_state(self.state)
        except RejectError as error:
            self.warning = f"{error}; key {self._key} has no new checkpoint"
            return None
        self._note_encoded(encoded)
        return encoded

    def _note_encoded(self, encoded: bytes | None) -> None:
        """Note that `encoded` is the current state. None is the initial one."""
        self._encoded = encoded
        self._can_restore = True
        self._replays.clear()

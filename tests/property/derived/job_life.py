"""The model of a job's life: good and broken edits, saves, reruns, corrections and late rows, in any order.

Reruns go through the command. After a whole one, the table and the dead letters equal those of a plain loop, and they
keep doing so until other code runs. After a refused one, nothing has changed. The model also judges each verdict.
A save with another key or input is judged like a rerun. Any other save leaves the stored results as they are.
"""

import io
import sys
from collections import Counter
from collections.abc import Iterable
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from edgewater.cli.main import main
from lake.devices.corrections import Correction
from lake.devices.period_correction import correct_period
from lake.devices.period_deletion import DevicePeriod
from lake.snapshots.catalog import find_owners
from lake.tables.schema import JOB_CATALOG, JOB_MEMORY
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps.status import read_step_status
from stream_jobs.jobs.job import Job

from . import operations as op
from .model import Model, assert_equal
from .oracle import NEVER, Row, from_us
from .steps import INITIAL_STATE
from .world import World

_FILE = """
from tests.property.derived.job_life import build_job
from tests.property.derived.operations import EditStep
job = build_job({code!r})
"""


def _call(code: op.EditStep, row: Row, state: Row) -> Row | None:
    value = int(row["value"])
    state["hash"] = (state["hash"] * code.factor + value + 1) % 1_000_003
    if code.fails_every and value % code.fails_every == 0:
        raise ValueError("a mistake in the step")
    if value % code.reports_every:
        return None
    return {code.column: {"int": state["hash"], "float": state["hash"] + 0.5, "text": f"#{state['hash']}"}[code.type]}


def build_job(code: op.EditStep) -> Job:
    job = Job("life")
    stream = "readings"
    if code.view_shift is not None:
        stream = "shifted"
        columns = f"ts, device, name, value + {code.view_shift} AS value, '{code.view_label}' AS label"
        job.sql(stream, f"SELECT {columns} FROM readings")

    @job.step(stream=stream, table="life", key=code.key, state=INITIAL_STATE)
    def fold(row: Row, state: Row) -> Row | None:
        return _call(code, row, state)

    return job


class JobLifeModel(Model):
    """Every reading has a time of its own, so `row_ts` identifies the row of a result or a dead letter."""

    def __init__(self, world: World, timezone: str) -> None:
        super().__init__(world, timezone)
        self._file = op.EditStep()
        self._running = self._file
        self._is_uniform = False
        """Whether the running code has made all results."""
        self._unjudged: op.EditStep | None = None
        """A save with another key or input that has not replaced the results."""
        self._was_refused = False

    def apply(self, operation: op.Operation) -> None:
        match operation:
            case op.EditStep():
                self._file = operation
            case op.Reload():
                self._reload(operation)
            case op.Settle() if self._unjudged is not None:
                self._judge_save(self._unjudged)
            case op.Correct():
                self._correct(operation)
            case op.RerunCommand():
                self.apply(op.Settle())
                self._rerun(operation)
            case _:
                super().apply(operation)

    def compare(self, *, is_idle: bool) -> None:
        if is_idle and self._is_uniform and self._unjudged is None:
            results, failed_rows = self._recompute(self._running)
            assert_equal("life", self._read_table("life"), results, [], NEVER)
            letter_times = sorted(letter["row_ts"] for letter in self._read_table("dead_letters"))
            assert letter_times == [row["ts"] for row in failed_rows], "the dead letters differ from a recomputation"
            self.outcomes["equal"] += 1

    def _start_file(self, *, is_uniform: bool) -> None:
        self.world.jobs["life"] = build_job(self._file)
        self._running = self._file
        self._is_uniform = is_uniform
        self._unjudged = None

    def _reload(self, reload: op.Reload) -> None:
        self.apply(op.Settle())
        self.world.restart(is_clean=True)
        before = self._read_outcomes()
        has_waiting_rows = reload.meanwhile is not None or self._unjudged is not None
        if reload.meanwhile is not None:
            self.apply(reload.meanwhile)
        with self.world.turn() as lake:
            register_job(lake, build_job(self._file))

        if _describe_input(self._file) != _describe_input(self._running):
            self.world.jobs["life"] = build_job(self._file)
            self._unjudged = self._file
            self._was_refused = False
            self.apply(op.Settle())
            return

        has_same_results = replace(self._file, view_label="") == replace(self._running, view_label="")
        self._start_file(is_uniform=self._is_uniform and has_same_results)
        self.apply(op.Settle())
        assert not self._read_problem()
        assert has_waiting_rows or self._read_outcomes() == before, "a save has changed the past"
        self.compare(is_idle=True)
        self.outcomes["kept"] += 1

    def _judge_save(self, code: op.EditStep) -> None:
        before = self._read_outcomes()
        verdicts = self._list_right_statuses(code, op.RerunCommand())
        if self._was_refused:
            verdicts.add(1)  # Corrected rows are tried again only after a restart.
        super().apply(op.Settle())

        problem = self._read_problem()
        assert int(bool(problem)) in verdicts, f"the save has the wrong verdict {problem!r}"
        if problem:
            assert "nothing was replaced" in problem
            assert self._read_outcomes() == before, "a refused save has changed the results"
            self._was_refused = True
            self.outcomes["refused save"] += 1
        else:
            self._running = code
            self._is_uniform = True
            self._unjudged = None
            self.compare(is_idle=True)

    def _correct(self, correct: op.Correct) -> None:
        start, end = from_us(op.START_US + correct.start_us), from_us(op.START_US + correct.end_us)
        period = DevicePeriod(correct.device, start, end)
        with self.world.turn() as lake:
            correct_period(lake, period, Correction(shift=correct.shift), allows_repeat=True)

        rows = self.oracle.delete("readings", lambda row: row["device"] == correct.device and start <= row["ts"] < end)
        self.oracle.append("readings", [row | {"value": row["value"] + correct.shift} for row in rows])

    def _rerun(self, rerun: op.RerunCommand) -> None:
        if rerun.from_us is not None:
            self.world.restart(is_clean=True)  # The command would wait for a checkpoint of the engines.

        before = self._read_everything()
        verdicts = self._list_right_statuses(self._file, rerun)
        status, output = self._run_command(rerun)
        assert status in verdicts, f"the rerun has the wrong verdict {status}:\n{output}"

        if status:
            assert "nothing was replaced" in output, output
            assert self._read_everything() == before, "a refused rerun has changed the lake"
            self.outcomes["refused"] += 1
            return

        self._start_file(is_uniform=rerun.from_us is None)
        self.compare(is_idle=True)
        self.outcomes["replaced"] += 1
        if self._is_uniform and (rows := self._read_table("life")):
            assert_equal("life in Delta", self._read_delta("life"), rows, [], NEVER)
            for column in rows[0]:
                is_empty = all(row[column] is None for row in rows)
                assert is_empty == (f"column {column} stays" in output), f"the note on {column} is wrong:\n{output}"

    def _run_command(self, rerun: op.RerunCommand) -> tuple[int, str]:
        file = self.world.folder / "life.py"
        file.write_text(_FILE.format(code=self._file))
        command = ["jobs", "rerun", str(file), "--dir", str(self.world.folder)]
        if rerun.accepts_failures:
            command.append("--accept-failures")
        if rerun.from_us is not None:
            command += ["--from", from_us(op.START_US + rerun.from_us).isoformat()]

        with (
            patch("lake.commits.open_commits", lambda _: self.world.open_lake()),
            patch("stream_jobs.engine.steps.rerun.SystemClock", lambda: self.world.clock),
            patch.object(sys, "path", [*sys.path]),
            redirect_stdout(io.StringIO()) as output,
            redirect_stderr(output),
        ):
            return main(command), output.getvalue()

    def _list_right_statuses(self, code: op.EditStep, rerun: op.RerunCommand) -> set[int]:
        """Return the exit statuses that the manual allows."""
        has_other_type = self._has_other_type(code)
        if rerun.accepts_failures and not has_other_type:
            return {0}

        start = from_us(0 if rerun.from_us is None else op.START_US + rerun.from_us)
        results, failed_rows = self._recompute(code)
        stored = [result for result in self._read_table("life") if result["ts"] >= start]
        known_times = {letter["row_ts"] for letter in self._read_table("dead_letters")}
        newly_failed = [row for row in failed_rows if row["ts"] >= start and row["ts"] not in known_times]

        # After a change of the key, only the columns that the stored results have can be compared.
        columns = [name for name in code.key if all(result.get(name) for result in stored)]
        get_key = partial(_select, columns)
        lost = Counter(map(get_key, stored)) - Counter(get_key(result) for result in results if result["ts"] >= start)
        stored_times = {result["ts"] for result in stored}
        costly = [row for row in newly_failed if row["ts"] in stored_times or get_key(row) in lost]

        if costly and not rerun.accepts_failures:
            return {1}
        # A rejected result counts as new unless the same rejection is stored, which the model does not follow.
        has_rejections = has_other_type or any(
            "does not take" in row["reason"] for row in self._read_table("dead_letters")
        )
        return {0, 1} if has_rejections and (costly or lost) else {0}

    def _recompute(self, code: op.EditStep) -> tuple[list[Row], list[Row]]:
        """Return the results of `code` for all rows, and the rows that fail."""
        has_other_type = self._has_other_type(code)
        states: dict[tuple[object, ...], Row] = {}
        results = []
        failed_rows = []
        for row in sorted(self.oracle.inputs["readings"], key=lambda row: row["ts"]):
            key = _select(code.key, row)
            state = dict(states.get(key, INITIAL_STATE))
            try:
                result = _call(code, row | {"value": row["value"] + (code.view_shift or 0)}, state)
            except ValueError:
                failed_rows.append(row)
                continue

            states[key] = state
            if result and has_other_type:
                failed_rows.append(row)
            elif result:
                results.append({name: row[name] for name in ("ts", *code.key)} | {"row_ts": row["ts"]} | result)
        return results, failed_rows

    def _has_other_type(self, code: op.EditStep) -> bool:
        types = {column.name: column.type for column in self.world.lake.snapshot().stored_columns("life")}
        return code.column in types and (types[code.column] == "string") != (code.type == "text")

    def _read_table(self, name: str) -> list[Row]:
        snapshot = self.world.lake.snapshot()
        return snapshot.query(f"FROM {name} ORDER BY ALL").dicts() if name in snapshot.tables else []

    def _read_problem(self) -> str:
        snapshot = self.world.lake.snapshot()
        return read_step_status(snapshot, find_owners(snapshot.catalog)["life"]).problem

    def _read_outcomes(self) -> list[object]:
        return [self._read_table("life"), self._read_table("dead_letters")]

    def _read_everything(self) -> list[object]:
        return [self._read_table(name) for name in ("life", "dead_letters", JOB_CATALOG, JOB_MEMORY)]


def _describe_input(code: op.EditStep) -> tuple[object, ...]:
    return code.key, code.view_shift is None


def _select(columns: Iterable[str], row: Row) -> tuple[object, ...]:
    return tuple(row[name] for name in columns)

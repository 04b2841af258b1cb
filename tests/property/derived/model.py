"""Apply operations to the product and to the oracle, and compare their tables.

Tables that are merged on read are compared after every operation that could change them. Once the engines are idle, all
tables are compared, also through a plain Delta reader. A table that cannot be compared needs a documented reason, and
`Model.outcomes` counts those.
"""

import pickle
import re
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing, nullcontext
from datetime import date, timedelta
from decimal import Decimal
from functools import singledispatchmethod
from itertools import chain, repeat
from pathlib import Path
from unittest.mock import patch

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from edgewater.errors import RejectError, StopError
from lake.derived.planner import _build_plan
from lake.derived.status import TableStatus
from lake.devices.erasure import erase_device
from lake.query.engine import QueryLimits
from lake.refresh.stored_tables import INTERVAL_S
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import Progress, ProgressStore, find_slot, list_step_positions
from lake.stores import paths
from lake.transaction_log.regions import BEFORE_ALL
from lake.user_transactions.transaction import Transaction
from stream_jobs.engine.management import delete_job, rename_job
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.rerun import Rerun
from stream_jobs.engine.table_status import describe_tables
from stream_jobs.jobs.job import Job

from . import operations as op
from .oracle import NEVER, STREAMS, Inputs, Oracle, Row, Table, from_us, get_time, to_us
from .retention_checks import RetentionChecks
from .steps import INITIAL_STATE, STEPS
from .stored_step_checks import Versions
from .world import Killed, World

_ROUNDS_MAX = 12
_ALL_SLOTS = 0xFFFF
_MEMORY = Path("/dev/shm")  # noqa: S108 - only the parent of a private folder
_KEY_SLOTS = {device: find_slot(device) for device in "abcz"} | {
    name: find_slot(f'["{name}"]') for name in ("heat", "power")
}
_UNCHANGING = (op.Assign, op.Wait, op.SetClock)


def run_scenario(
    operations: Sequence[op.Operation], timezone: str = "UTC", model_class: type[Model] | None = None
) -> Counter[str]:
    """Return how often each outcome of a comparison occurred. Raise AssertionError if a table is wrong.

    The tables are read in `timezone`, which must not change their rows.
    """
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=_MEMORY if _MEMORY.is_dir() else None))
        stack.enter_context(patch("lake.commits.NEAR", None))  # A thread would make the seed unrepeatable.
        _build_plan.cache_clear()  # Plans must not outlive a sabotage of the planner, nor hide one.
        stack.callback(_build_plan.cache_clear)
        stack.enter_context(patch("lake.maintenance.file_deletion.delete_leftovers", lambda: 0))
        stack.enter_context(patch("lake.transaction_log.checkpoint.RECORDS_BETWEEN_MIN", 8))
        # An operation during a refresh moves the clock, and a refresh that seems slow would pause its table.
        stack.enter_context(patch("lake.refresh.stored_tables.compute_period_s", lambda *_: 0))
        model = (model_class or Model)(World(Path(folder)), timezone)
        stack.enter_context(closing(model.world.worker))
        for number, operation in enumerate(operations):
            try:
                model.apply(operation)
                if not isinstance(operation, _UNCHANGING):
                    model.compare(is_idle=isinstance(operation, op.Settle))
            except Exception as error:
                error.add_note(f"after operation {number}: {operation}")
                raise
        return model.outcomes


class Model:
    def __init__(self, world: World, timezone: str) -> None:
        self.world = world
        self._timezone = timezone
        self.oracle = Oracle(world.clock.time_us)
        self.outcomes: Counter[str] = Counter()
        self._retention = RetentionChecks(world, self.oracle, self.outcomes)
        self._has_had_retention = False
        self._highest_cutoff = NEVER
        self._published_horizons: dict[str, int] = {}
        self._reshaped: set[str] = set()
        self._job_names: dict[str, str] = {}
        self._versions: dict[str, Versions] = {}
        self._waiting_since_s: dict[str, float] = {}

    # Operations

    @singledispatchmethod
    def apply(self, operation: op.Operation) -> None:
        raise TypeError(operation)

    @apply.register
    def _(self, send: op.Send) -> None:
        self.world.clock.advance(0.001)
        offset, now = self.world.worker.send(send), from_us(self.world.clock.time_us())
        rows = [
            row._asdict()
            | {"ts": from_us(op.START_US + row.at_us), "device": send.device, "received_at": now}
            | {"offset": offset, "epoch": 1, "seq": offset * 1000 + index}
            for index, row in enumerate(send.rows)
        ]
        self.oracle.append(send.stream, rows)

    @apply.register
    def _(self, _: op.CommitHeld) -> None:
        self.world.worker.write(hold=False)

    @apply.register
    def _(self, delay: op.SetCommitDelay) -> None:
        self.world.commit_delay_max_s = delay.seconds
        self.world.restart(is_clean=True)

    @apply.register
    def _(self, loss: op.LoseHeld) -> None:
        first = self.world.worker.lose_held_rows(self.world.folder, spares_results=loss.spares_results)
        for stream in STREAMS:
            self.oracle.delete(stream, lambda row: row["offset"] >= first)

    @apply.register
    def _(self, delete: op.Delete) -> None:
        if delete.stream not in self.world.lake.snapshot().tables:
            return
        start, end = from_us(op.START_US + delete.start_us), from_us(op.START_US + delete.end_us)
        where, values = "ts >= ? AND ts < ? AND device = coalesce(?, device)", [start, end, delete.device]
        remaining: set[tuple[object, ...]] = set()

        def change(transaction: Transaction) -> None:
            if delete.value is None:
                transaction.delete(delete.stream, where, values)
                return
            sql = f"SELECT * REPLACE ({delete.value}::DOUBLE AS value) FROM {delete.stream} WHERE {where}"
            rows = transaction.query(sql, values).arrow()
            remaining.update(map(_identify, rows.to_pylist()))
            transaction.overwrite(delete.stream, rows, where, values)

        def matches(row: Row) -> bool:
            # The user can correct only the rows that retention has left.
            is_there = delete.value is None or _identify(row) in remaining
            return start <= row["ts"] < end and delete.device in (None, row["device"]) and is_there

        self.world.transact(change)
        deleted = self.oracle.delete(delete.stream, matches)
        if delete.value is not None:
            self.oracle.append(delete.stream, [row | {"value": delete.value} for row in deleted])

    @apply.register
    def _(self, erase: op.Erase) -> None:
        with self.world.turn() as lake:
            erase_device(lake, erase.device, self.world.clock)
        self.oracle.erase(erase.device)

    @apply.register
    def _(self, change: op.SetSites) -> None:
        rows = [{"device": device, "site": site} for device, site in change.sites]
        where = None if change.device is None else f"device = '{change.device}'"
        self.world.transact(lambda transaction: transaction.overwrite("sites", pa.Table.from_pylist(rows), where))
        self.oracle.delete("sites", lambda row: change.device in (None, row["device"]))
        self.oracle.append("sites", rows)
        self._retention.note_lookup_change()

    @apply.register
    def _(self, deploy: op.Deploy) -> None:
        job = Job(self._job_names.get(deploy.job, deploy.job))
        for table in deploy.tables:
            _define(job, table)
        try:
            with self.world.turn() as lake:
                register_job(lake, job, self.world.retention_s, keeps_previous=bool(deploy.tables[0].layout))
        except StopError as error:
            if not any(self._may_refuse(table, str(error)) for table in deploy.tables):
                raise
            self.outcomes["refused"] += 1
            return
        self.world.jobs[deploy.job] = job
        for definition in deploy.tables:
            if definition.layout and self._retention.check_edit(definition):
                self.outcomes["refused"] += 1
                continue
            new_table = Table(deploy.job, definition, awaited_since=self.world.read_true_time())
            table = self.oracle.tables.setdefault(definition.name, new_table)
            if _list_windows(table.definition) != _list_windows(definition):
                self._reshaped.add(definition.name)
            table.define(definition)
            if definition.version:
                versions = self._versions.setdefault(definition.name, Versions())
                versions.deployed_at[definition.version] = self.world.clock.time_us()

    @apply.register
    def _(self, operation: op.Rerun) -> None:
        journal = self.world.folder / "rerun.notes"
        with self.world.turn() as lake:
            rerun = Rerun(lake, LocalRunner(self.world.jobs[operation.job]), "", journal, None, self.world.clock)
            rerun.compute()

        self.apply(operation.meanwhile)
        self.apply(op.Settle())
        with self.world.turn():
            rerun.commit()
        journal.unlink()

        for name, table in self.oracle.tables.items():
            if table.job == operation.job and table.definition.version:
                horizon = max((start for start, _ in table.withheld_by_key.values()), default=NEVER)
                self._versions[name].rerun_from[table.definition.version] = horizon

    def _may_refuse(self, definition: op.Definition, reason: str) -> bool:
        """Return True if the manual allows refusing or pausing a definition with this reason."""
        known = self.oracle.tables.get(definition.name)
        if "results with other windows" in reason:
            has_changed = known is not None and _list_windows(known.definition) != _list_windows(definition)
            return known is not None and known.horizon > NEVER and (has_changed or definition.name in self._reshaped)
        return "retention" in reason and self._has_had_retention and not definition.survives_retention

    @apply.register
    def _(self, rename: op.RenameJob) -> None:
        if any(table.job == rename.job for table in self.oracle.tables.values()):
            with self.world.turn() as lake:
                rename_job(lake, self._job_names.get(rename.job, rename.job), rename.name)
            self._job_names[rename.job] = rename.name

    @apply.register
    def _(self, delete: op.DeleteJob) -> None:
        own = {name for name, table in self.oracle.tables.items() if table.job == delete.job}
        is_read = any(own.intersection(self.oracle.list_reads(name)) for name in self.oracle.tables.keys() - own)
        with self.world.turn() as lake, pytest.raises(RejectError) if is_read or not own else nullcontext():
            delete_job(lake, self._job_names.get(delete.job, delete.job), data=True)
        if not is_read:
            self.oracle.tables = {name: table for name, table in self.oracle.tables.items() if name not in own}
            self._job_names.pop(delete.job, None)
            self._reshaped -= own

    @apply.register
    def _(self, retention: op.SetRetention) -> None:
        if retention.age_s != self.world.retention_s.get("readings"):
            for table in self.oracle.tables.values():
                self._retention.restart_wait(table)
        self.world.retention_s = {} if retention.age_s is None else dict.fromkeys(STREAMS, retention.age_s)
        self._has_had_retention |= retention.age_s is not None
        self.world.restart()
        self._retention.maintain()

    @apply.register
    def _(self, wait: op.Wait) -> None:
        self.world.clock.advance(wait.seconds)

    @apply.register
    def _(self, change: op.SetClock) -> None:
        self.world.set_clock(change.error_s)

    @apply.register
    def _(self, _: op.Maintain) -> None:
        self._retention.maintain()

    @apply.register
    def _(self, restart: op.Restart) -> None:
        self.world.restart(is_clean=restart.is_clean)

    @apply.register
    def _(self, assign: op.Assign) -> None:
        self.world.masks = assign.masks

    @apply.register
    def _(self, previous: op.AsPreviousRelease) -> None:
        with (
            patch("lake.tables.staging._find_invalidated", lambda *_: None),
            patch("lake.transaction_log.invalidations.Journal.compact", lambda _: None),
            patch("lake.transaction_log.log.is_checkpoint_due", lambda state, newest: state.number > newest),
        ):
            self.apply(previous.operation)

    @apply.register
    def _(self, step: op.Step) -> None:
        self.world.clock.advance(INTERVAL_S)
        try:
            self._step(step)
        except Killed:
            self.outcomes["killed"] += 1
            self.compare(is_idle=False)
            self.world.replace_engine(step.engine)
            self._published_horizons = {}

    @apply.register
    def _(self, _: op.Settle) -> None:
        first = self.world.masks[0]
        self.world.masks = first, _ALL_SLOTS ^ first
        for _round in range(_ROUNDS_MAX):
            self.world.clock.advance(INTERVAL_S)
            if not any([self._step(op.Step(0)), self._step(op.Step(1))]):
                self._retention.check_idle()
                return
        raise AssertionError(f"the engines still commit after {_ROUNDS_MAX} rounds")

    def _step(self, step: op.Step) -> bool:
        engine = self.world.engines[step.engine]
        pending = [step.meanwhile] if step.meanwhile else []
        seen: list[tuple[Inputs, InternalSnapshot]] = []
        kills = chain([None] * step.spared_commits, repeat(step.kill))

        def commit(real_commit: Callable[[], int]) -> int:
            if pending:
                engine.lake.close()
                self.apply(pending.pop())
            kill = next(kills)
            if kill == "before commit":
                raise Killed
            number = real_commit()
            horizons = {name: table.horizon for name, table in self.oracle.tables.items()}
            self._follow_horizons(*seen[-1])
            if kill == "after commit":
                self._published_horizons = horizons
                raise Killed
            return number

        return engine.step(self.world.masks[step.engine], lambda view: seen.append((self.oracle.inputs, view)), commit)

    # Horizons

    def _follow_horizons(self, inputs: Inputs, before: InternalSnapshot) -> None:
        """Freeze what the engine has just frozen. `inputs` and `before` show the lake as the engine saw it."""
        store = self.world.lake.snapshot(merged=False).progress
        for name, table in self.oracle.tables.items():
            if table.definition.kind == "keyed":
                self._follow_step_horizons(table, inputs, before, store)
                continue
            progress = store.read_progress(name)
            earlier = before.progress.read_progress(name) or Progress()
            if progress is not None and _has_other_neighbors(table.definition, earlier, progress, before):
                self._search_neighbors_again(table, inputs, before)
            if progress is None or progress.horizon <= max(table.horizon, BEFORE_ALL):
                continue
            self._check_horizon(table, progress.horizon)
            if (lost := self._find_lost_time(name, before)) > NEVER:
                if not earlier.columns:
                    table.optional_before = lost
                    if table.definition.kind == "stored":
                        self._retention.check_start(name, before)
                if _reads_neighbors(table.definition):
                    self._continue_from_remaining_rows(table, inputs, before)
            else:
                assert progress.incomplete == earlier.incomplete, f"{name} is marked incomplete, but lost no rows"
            if any(self._is_inexact(read, before) for read in self.oracle.list_reads(name) if read not in inputs):
                table.unknown.append((table.horizon, progress.horizon))
            if table.definition.kind == "stored":
                self._retention.restart_wait(table)
            self.oracle.freeze(name, inputs, progress.horizon, progress.keep_from)
            self.outcomes["frozen"] += 1

    def _follow_step_horizons(
        self, table: Table, inputs: Inputs, before: InternalSnapshot, store: ProgressStore
    ) -> None:
        name, source = table.definition.name, table.definition.source
        cutoff = before.progress.read_retention(source).cutoff
        for key, slot in _KEY_SLOTS.items():
            progress, earlier = (item.read_progress(name, slot) or Progress() for item in (store, before.progress))
            if progress.horizon <= table.withheld_by_key.get(key, (NEVER,))[0] or progress.horizon == BEFORE_ALL:
                continue
            self._check_horizon(table, progress.horizon)
            if progress.incomplete:
                assert earlier.incomplete or cutoff > earlier.horizon, f"{name} is marked incomplete, but lost no rows"
                table.unknown.append((progress.incomplete[0].start, -NEVER))  # Later totals lack those rows as well.
            if not earlier.definition:
                if not table.withheld_by_key:
                    self._retention.check_start(name, before)
                table.freeze_key(key, (), cutoff)  # A new step starts with the rows that retention has not touched.
            self._retention.restart_wait(table)
            table.freeze_key(key, inputs[source], progress.horizon)
            self.outcomes["freed"] += progress.freed_before > earlier.freed_before
            self.outcomes["frozen"] += 1

    def _check_horizon(self, table: Table, horizon: int) -> None:
        """Check that a horizon is at most an eighth of the retention age ahead of the cutoff."""
        if table.definition.kind == "final":
            closing = table.find_closing_time(table.find_window(horizon - 1))
            assert closing <= self.world.clock.time_us(), f"{table.definition.name} has written an open window"
            return
        for age_s in self.world.retention_s.values():
            self._highest_cutoff = max(self._highest_cutoff, self.world.read_true_time() - age_s * 875_000)
        limit = max(self._highest_cutoff, self._retention.highest_cutoff) + table.definition.lookback_us
        assert horizon <= limit, f"retention: {table.definition.name} is frozen too far, until {from_us(horizon)}"

    def _find_lost_time(self, name: str, snapshot: InternalSnapshot) -> int:
        """Return the time before which results can lack rows that retention has deleted without waiting, or NEVER."""
        table, lost = self.oracle.tables[name], NEVER
        for stream in {*self.oracle.list_reads(name)} & {*STREAMS}:
            cutoff = snapshot.progress.read_retention(stream).cutoff
            if cutoff > max(table.withheld.get(stream, (NEVER,))[0], BEFORE_ALL):
                lost = max(lost, cutoff + table.definition.lookback_us)
        return lost

    def _continue_from_remaining_rows(self, table: Table, inputs: Inputs, snapshot: InternalSnapshot) -> None:
        """A table that has missed rows finds its neighbors among those that retention has left."""
        for stream in {*STREAMS} & {*snapshot.tables}:
            cutoff = snapshot.progress.read_retention(stream).cutoff
            remaining = {*map(_identify, snapshot.query(f"FROM {stream}").dicts())}
            rows = tuple(row for row in inputs[stream] if get_time(row) < cutoff and _identify(row) in remaining)
            table.withheld[stream] = cutoff, rows

    def _search_neighbors_again(self, table: Table, inputs: Inputs, snapshot: InternalSnapshot) -> None:
        """An edited table finds its neighbors among the rows from the cutoff on, and those that it carried."""
        carry = snapshot.progress.read_carry(table.definition.name)
        for stream in carry.keys() & table.withheld.keys():
            start, rows = table.withheld[stream]
            cutoff = min(start, snapshot.progress.read_retention(stream).cutoff)
            carried = {*map(_identify, carry[stream].to_pylist())}
            older = [row for row in rows if get_time(row) < cutoff and _identify(row) in carried]
            table.withheld[stream] = (
                start,
                (*older, *(row for row in inputs[stream] if cutoff <= get_time(row) < start)),
            )

    def _is_inexact(self, name: str, snapshot: InternalSnapshot) -> bool:
        table, progress = self.oracle.tables[name], snapshot.progress.read_progress(name)
        is_marked = progress is not None and bool(progress.incomplete or progress.error)
        return is_marked or max(table.optional_before, self._find_lost_time(name, snapshot)) > NEVER

    # Comparison

    def compare(self, *, is_idle: bool) -> None:
        snapshot = self.world.lake.snapshot()
        verified: dict[str, list[Row]] = {}
        statuses = {table.entry.name: table.status for table in describe_tables(snapshot)}
        assert {name.removesuffix("_late") for name in statuses} == self.oracle.tables.keys()
        for name, table in sorted(self.oracle.tables.items()):  # A table reads only those with lower numbers.
            if table.definition.kind != "view":
                self.outcomes[self._compare_table(name, statuses[name], snapshot, verified, is_idle)] += 1

    def _compare_table(
        self, name: str, status: TableStatus, snapshot: InternalSnapshot, verified: dict[str, list[Row]], is_idle: bool
    ) -> str:
        """Return the outcome. `verified` has the rows of the tables that are right, and gets those of this one."""
        table, reads = self.oracle.tables[name], self.oracle.list_reads(name)
        if status.waiting_for:
            assert not {*status.waiting_for} & {*snapshot.tables}, f"{name} waits for {status.waiting_for}"
            return "waiting for an input"
        if status.problem:
            if self._may_refuse(table.definition, status.problem):
                return "paused"
            # An error stays in the status until the next refresh.
            is_outdated = not is_idle and status.problem.startswith("paused")
            assert is_outdated, f"{name}: {status.problem}"
        assert table.definition.is_incremental != status.refresh.startswith("FULL"), f"{name}: {status.refresh}"
        if any(read not in verified and read not in self.oracle.inputs for read in reads):
            return "input not current"
        if not is_idle and status.queries_see != "current rows":
            return "not merged on read"
        lost = NEVER
        if table.horizon > self._published_horizons.get(name, table.horizon):
            return "frozen but not published"
        if table.definition.kind != "keyed":  # A step records its progress only with a checkpoint.
            lost = self._find_lost_time(name, snapshot)
            assert not (is_idle and (status.is_behind or lost > NEVER)), f"{name} is behind, but the engines are idle"
        if lost > NEVER and _reads_neighbors(table.definition):
            return "overtaken by retention"
        unknown = [(span.start, span.end) for span in status.progress.incomplete] + table.unknown
        unknown += [(table.horizon, lost)] if lost > NEVER else []
        derived = {read: verified[read] for read in reads if read in verified}
        expected = self.oracle.compute(name, self.oracle.inputs, derived)
        rows = self._read(name, snapshot, is_idle)
        comparable = self._versions[name].check(rows) if table.definition.version else rows
        assert_equal(name, comparable, expected, unknown, table.optional_before)
        if is_idle and name in snapshot.tables:
            assert_equal(
                f"{name} in Delta", self._read_delta(name) + self._read_waiting(name, snapshot), rows, [], NEVER
            )
        if table.definition.kind == "final" and not self._has_had_retention:
            late = Counter(_identify(row) for row in self.oracle.inputs["readings"] if not table.counts(row))
            listed = Counter(map(_identify, snapshot.query(f"FROM {name}_late").dicts()))
            assert listed == late, f"table {name}_late differs from a recomputation: {listed - late}, {late - listed}"
        verified[name] = rows
        return "equal outside an incomplete range" if unknown else "equal"

    def _read(self, name: str, snapshot: InternalSnapshot, is_idle: bool) -> list[Row]:
        if name not in snapshot.tables and self.oracle.tables[name].definition.kind == "keyed":
            return []  # A step's table gets its columns from the first result.
        sql = f"FROM {name}"
        if is_idle or self._timezone != "UTC":
            return snapshot.query(sql, timezone=self._timezone).dicts()
        # This also merges on read. It is quicker, because it needs no new DuckDB instance.
        return snapshot.query_with([], sql, [name], QueryLimits()).dicts()

    def _read_waiting(self, name: str, snapshot: InternalSnapshot) -> list[Row]:
        """Return the results that a plain Delta reader may still lack."""
        rows = []
        now_s = self.world.clock.monotonic_s()
        for batch in snapshot.find_uncommitted_batches(list_step_positions([name])):
            since_s = self._waiting_since_s.setdefault(batch.name, now_s)
            assert now_s - since_s < self.world.commit_delay_max_s, f"results of {name} stay uncommitted for too long"
            rows += batch.tables[name].to_pylist()
        return rows

    def _read_delta(self, name: str) -> list[Row]:
        files = DeltaTable(self.world.folder / paths.table_folder(name)).file_uris()
        return [row for file in files for row in pq.ParquetFile(file).read(use_threads=False).to_pylist()]


def _define(job: Job, table: op.Definition) -> None:
    if table.kind != "keyed":
        sql, final = table.sql.replace("<<", "(").replace(">>", ")"), timedelta(seconds=table.final_s) or None
        job.sql(table.name, sql, stored=table.kind == "stored", final=final)
        return
    if table.version:
        _define_stored_step(job, table)
        return
    step = STEPS[table.sql]

    def function(row: Row, state: object) -> object:
        return step.function(row, state)

    function.__name__ = f"{table.name}_of_{job.name}"  # Renaming a job also renames its function.
    job.step(
        stream=table.source,
        table=table.name,
        key=step.key,
        state=INITIAL_STATE,
        idle=step.on_idle and timedelta(seconds=table.window_s),
        on_idle=step.on_idle,
        forget=step.forget and timedelta(seconds=table.window_s * step.forget),
        codec=(pickle.dumps, pickle.loads) if step.has_codec else None,
    )(function)


def _define_stored_step(job: Job, table: op.Definition) -> None:
    def function(rows: pa.Table) -> Iterable[Row]:
        for row in reversed(rows.to_pylist()):
            for result in STEPS[table.sql].function(row, None):
                yield {"ts": row["ts"], "device": row["device"], "version": table.version, **result}

    function.__name__ = table.name
    job.step(stream=table.source, table=table.name, stored=True)(function)


def _identify(row: Row) -> tuple[object, ...]:
    return row["device"], row["ts"], row["received_at"]


def _reads_neighbors(definition: op.Definition) -> bool:
    return bool(re.search(r"lag\(|ROWS|ASOF", definition.sql))


def _has_other_neighbors(
    definition: op.Definition, earlier: Progress, progress: Progress, before: InternalSnapshot
) -> bool:
    """Return True if a refresh has applied an edit of the query's partitions, or of the lookup table behind them."""
    if earlier.carry not in ("", progress.carry):
        return True
    is_by_site = definition.kind == "stored" and "PARTITION BY site" in definition.sql
    has_advanced = progress.processed > earlier.processed
    return is_by_site and has_advanced and bool(before.journal.find_changes("sites", earlier.processed))


def _list_windows(definition: op.Definition) -> list[str]:
    """Return what determines a definition's windows: its intervals."""
    return re.findall(r"INTERVAL '.*?'", definition.sql)


def _format_value(value: object) -> str:
    if isinstance(value, date):
        return from_us(to_us(value)).isoformat()
    return repr(float(value) + 0.0 if isinstance(value, int | float | Decimal) else value)


def _count_rows(rows: Iterable[Row]) -> Counter[str]:
    return Counter(
        " ".join(f"{name}={_format_value(value)}" for name, value in sorted(row.items()) if value is not None)
        for row in rows
    )


def assert_equal(
    name: str, actual: list[Row], expected: list[Row], unknown: list[tuple[int, int]], optional_before: int
) -> None:
    actual, expected = (
        [row for row in rows if not any(start <= get_time(row) < end for start, end in unknown)]
        for rows in (actual, expected)
    )
    surplus = _count_rows(actual) - _count_rows(expected)
    missing = _count_rows(row for row in expected if get_time(row) >= optional_before) - _count_rows(actual)
    lines = [*(f"  surplus: {row}" for row in surplus.elements()), *(f"  missing: {row}" for row in missing.elements())]
    assert not lines, "\n".join([f"table {name} differs from a recomputation:", *lines[:20]])

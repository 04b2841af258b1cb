"""Rerun a job's stateful steps over the rows in the lake, while the live job runs.

Each key starts from its checkpoint at the retention horizon, if it has one, so totals and earlier results survive.

Guarantees: progress is appended to a journal file part by part, so an interrupted rerun of the same job resumes where
it stopped. The new results, dead letters and checkpoints replace the old ones in one transaction. The live job then
processes the rows that have changed since the rerun began, so what it wrote for them is not reported as a change.

Limits: the journal has all results, uncompressed. Memory holds the checkpoints and the failed rows.
"""

import copy
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from edgewater.errors import FencedError, RejectError, RetryError
from edgewater.protocol.streams import DEAD_LETTERS, ROW_KEY_COLUMN
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock, SystemClock
from lake.commits import Commits
from lake.derived.frozen_results import find_excluded_before, has_results
from lake.derived.horizons import find_keep_from, find_lost_horizon, read_retentions
from lake.derived.slicing import find_uncommitted_region
from lake.query.engine import QueryLimits
from lake.refresh.replacement import Replacement, commit_replacements
from lake.snapshots.catalog import CatalogEntry, find_job_id
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import SLOTS, Progress, list_step_positions
from lake.tables.schema import JOB_MEMORY
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, EVERYTHING, Span, clip_region, merge_spans
from stream_jobs.engine.sources.reader import SourceReader
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN
from stream_jobs.jobs.state_store import TOMBSTONE

from .backlog import find_backlog, find_unprocessed_region
from .definitions import find_step_owner, is_edited, list_definitions
from .feeding import Feeder, Timing
from .history import UNKNOWN, History
from .pauses import update_pause
from .protocol import Failure, StepDescription, StepRunner, decode_rows, encode_rows
from .rerun_journal import JournalEntry, Place, append_entry, load_results, read_entries
from .rerun_losses import Loss, find_loss, list_new_failures
from .rerun_results import JournaledResults, TableRewrite
from .results import Difference, Range, conform_results, list_result_keys, name_result_keys
from .retention import group_slots, list_horizons
from .state_entries import StateTable, encode_history, load_histories
from .step_input import StepInput, check_step_input, create_history, find_or_add_history
from .step_letters import StepLetters, combine_letter_edits
from .verification import verify_keys

_ATTEMPTS_MAX = 30
_PAUSE_MIN_S = 120.0
_CHECKPOINT_TIMEOUT_S = 5.0
_PERIOD_ROWS = 50_000
"""Results are compared and written for about this many input rows at a time."""


@dataclass(slots=True)
class _Share:
    """What the journal says about the keys of a step in some slots. See `JournalEntry`."""

    progress: Progress
    histories: dict[str, History] = field(default_factory=dict)
    starts: dict[str, int] = field(default_factory=dict)
    idle_results: set[tuple[str, int]] = field(default_factory=set)


@dataclass(slots=True)
class LetterChanges:
    """The effect of a rerun on dead letters.

    Attributes:
        cleared: The ids of those whose rows now succeed, or have been deleted.
        frozen: The ids of those that stay, because their rows are before the retention horizon.
        failing: The `step_table`, `payload` and `reason` of each row that fails in the rerun.
    """

    cleared: set[str] = field(default_factory=set)
    frozen: set[str] = field(default_factory=set)
    failing: list[dict[str, Any]] = field(default_factory=list)


class Rerun:
    """A rerun of the steps of `runner`.

    `version` identifies the job's source code, and `journal` is the path of the journal. The results of rows before
    `since` are left unchanged, except those that the live job has yet to write, because it does not read these rows
    again. Methods raise RejectError if a step's input or state cannot be read.

    `catalog` is the one that registering the job would give. Such a rerun is a trial, and cannot be committed.
    """

    def __init__(
        self,
        lake: Commits,
        runner: StepRunner,
        version: str,
        journal: Path,
        since: datetime | None,
        clock: Clock | None = None,
        *,
        catalog: Sequence[CatalogEntry] | None = None,
        limits: QueryLimits | None = None,
    ) -> None:
        self._limits = limits or QueryLimits()
        self._catalog = catalog
        self._lake = lake
        self._clock = clock or SystemClock()
        self._runner = runner
        self._job = self._runner.describe()
        self._journal = journal
        self._since = BEFORE_ALL if since is None else datetime_to_us(since)

        if since is not None:
            self._wait_for_checkpoints()
        snapshot = self._take_snapshot()
        self._job_id = find_job_id(snapshot.catalog, self._job.name) or self._job.name
        self._identity = f"{lake.lake_id} {version} {self._describe_origin(snapshot)}"

        self._shares: dict[str, dict[tuple[int, ...], _Share]] = {step.id: {} for step in self._job.steps}
        self._results = {table: JournaledResults() for step in self._job.steps for table in step.tables}
        self._part_ends: dict[str, Counter[int]] = {step.id: Counter() for step in self._job.steps}
        """The rows of each step's parts, by the time at which the part ends."""
        self._failures: dict[str, list[Failure]] = {step.id: [] for step in self._job.steps}
        self._backlog: dict[str, dict[str, int]] = {step.id: {} for step in self._job.steps}
        self.rows = 0

        for entry, place in read_entries(journal, self._identity):
            self._apply(entry, place)
        self.is_resumed = any(self._shares.values())
        self._input_snapshot = snapshot
        """The snapshot whose rows were processed last. Later ones have results of rows that the rerun has not seen."""

    def compute(self, on_progress: Callable[[int], None] = lambda _: None) -> None:
        """Process the remaining rows. After each part, call `on_progress` with the total number of rows done."""
        for rows in self.compute_parts():
            on_progress(rows)

    def compute_parts(self) -> Iterator[int]:
        """Process the remaining rows, and yield the total number of rows done after each part."""
        snapshot = self._input_snapshot = self._take_snapshot()
        for source in self._list_sources(snapshot):
            check_step_input(source.step, source.plan, read_retentions(snapshot.progress, source.plan.tables))
            self._backlog[source.step.id] = find_backlog(source, self._job_id, self._since)
            shares = self._shares[source.step.id]
            remaining = {*range(SLOTS)}.difference(*shares)
            for horizon, group in group_slots(snapshot.progress, source.step.id, remaining).items():
                self._record(self._start(source, tuple(group), horizon))
            for slots in shares:
                yield from self._feed(source, slots)

    def iter_changes(self) -> Iterator[tuple[str, Iterator[Difference]]]:
        """Yield the name of each table, and how the results of the processed rows change, period by period."""
        for source in self._list_sources(self._input_snapshot):
            yield from self._compare_tables(source)

    def find_losses(self) -> Iterator[Loss]:
        """Yield the tables in which newly failing rows would cost stored results."""
        for source in self._list_sources(self._input_snapshot):
            if not self._failures[source.step.id]:
                continue

            failures = list_new_failures(self._build_letters(source), StepLetters(source, self._job_id).list_failures())
            keys = {key for share in self._shares[source.step.id].values() for key in share.histories}
            for table, differences in self._compare_tables(source):
                has_new_results = bool(self._results[table].parts)
                if loss := find_loss(source, table, differences, failures, keys, has_new_results=has_new_results):
                    yield loss

    def list_empty_columns(self) -> dict[str, list[str]]:
        """Return the columns in which no new result has a value, by table."""
        return {table: results.list_empty_columns() for table, results in self._results.items()}

    def compare_letters(self) -> LetterChanges:
        """Return what `commit()` would do to the dead letters of the processed rows."""
        changes = LetterChanges()
        for source in self._list_sources(self._input_snapshot):
            letters = self._build_letters(source)
            changes.failing += letters.select(["step_table", "payload", "reason"]).to_pylist()
            times = letters[ROW_TS_COLUMN].cast(pa.int64()).to_pylist()
            failing = Counter(zip(letters[ROW_KEY_COLUMN].to_pylist(), times, strict=True))

            ranges: dict[str, list[range]] = {}
            for key, start, end in self._list_ranges(source):
                ranges.setdefault(key, []).append(range(start, end))

            ends = self._find_unseen_starts(source)
            for letter_id, (key, time_us) in StepLetters(source, self._job_id).locate().items():
                if time_us >= ends.get(key, AFTER_ALL):
                    continue
                if failing[key, time_us]:
                    failing[key, time_us] -= 1
                elif any(time_us in times_us for times_us in ranges.get(key, ())):
                    changes.cleared.add(letter_id)
                elif time_us >= self._since:
                    changes.frozen.add(letter_id)
        return changes

    def find_frozen_ends(self) -> dict[str, int]:
        """Return the time before which results stay as they are, for each step that has frozen results."""
        snapshot = self._take_snapshot()
        horizons = {}
        for step in self._job.steps:
            horizon = max((share.progress.horizon for share in self._shares[step.id].values()), default=BEFORE_ALL)
            frozen = clip_region(EVERYTHING, end=horizon)
            if any(has_results(snapshot, table, frozen, ROW_TS_COLUMN) for table in step.tables):
                horizons[step.name] = horizon
        return horizons

    def commit(self) -> int:
        """Replace the old results and checkpoints, and return the transaction number.

        Raise RetryError if other writers get there first in every attempt.
        """
        assert self._catalog is None
        backoff = Backoff(0.05, 1.0)
        for _ in range(_ATTEMPTS_MAX):
            started_s = self._clock.monotonic_s()
            try:
                return self._commit_once(self._take_snapshot())
            except FencedError:
                # A busy job commits more often than this transaction can be prepared, so it is asked to wait.
                pause_s = max(_PAUSE_MIN_S, 2 * (self._clock.monotonic_s() - started_s))
                until_us = self._clock.time_us() + round(pause_s * 1e6)
                store = self._take_snapshot().progress
                self._lake.write({}, [update_pause(store, step.id, until_us) for step in self._job.steps])
                time.sleep(backoff.next_s())
        raise RetryError(f"the tables of job {self._job.name} keep being changed by other writers")

    def _take_snapshot(self) -> InternalSnapshot:
        """Return a snapshot whose tables match the progress of the steps."""
        positions = list_step_positions(step.id for step in self._job.steps)
        self._lake.flush_uncommitted(positions)

        backoff = Backoff(0.05, 1.0)
        for _ in range(_ATTEMPTS_MAX):
            self._lake.publish()
            snapshot = self._lake.snapshot(merged=False)
            if all(snapshot.progress.get_transaction(*key) <= snapshot.transaction for key in positions):
                return snapshot if self._catalog is None else snapshot.with_catalog(self._catalog)
            time.sleep(backoff.next_s())
        raise RetryError(f"the last transaction of job {self._job.name} is not visible yet")

    def _wait_for_checkpoints(self) -> None:
        """Commit the waiting results, and give the live job a moment to follow that with a checkpoint.

        The rows after the last checkpoint count as its backlog, whose results are replaced even before `since`.
        """
        steps = [step.id for step in self._job.steps]
        self._lake.flush_uncommitted(list_step_positions(steps))

        deadline_s = time.monotonic() + _CHECKPOINT_TIMEOUT_S
        backoff = Backoff(0.05, 0.2)
        while time.monotonic() < deadline_s:
            self._lake.publish()
            slots = self._lake.snapshot(held=False).progress.list_progress()
            if not any(progress.batch_id for (name, _), progress in slots.items() if name in steps):
                return
            time.sleep(backoff.next_s())

    def _list_sources(self, snapshot: InternalSnapshot) -> list[StepInput]:
        sources = [StepInput(snapshot, step, self._limits) for step in self._job.steps]
        return [source for source in sources if not source.plan.missing]

    def _describe_origin(self, snapshot: InternalSnapshot) -> list[object]:
        """Return what the journal depends on. Once a horizon has moved, its remaining rows may be gone."""
        return [
            (
                source.step.id,
                source.definition,
                self._find_lost_horizon(source),
                group_slots(snapshot.progress, source.step.id, range(SLOTS)),
            )
            for source in self._list_sources(snapshot)
        ]

    @staticmethod
    def _find_lost_horizon(source: StepInput) -> int:
        return find_lost_horizon(source.plan, read_retentions(source.snapshot.progress, source.plan.tables))

    # Computing

    def _start(self, source: StepInput, slots: tuple[int, ...], horizon: int) -> JournalEntry:
        """Return the entry that takes all keys back to the horizon."""
        step = source.step
        states = StateTable(self._job_id, source.step.id)
        histories = load_histories(source, states, slots, horizon)
        horizon = max(horizon, self._find_lost_horizon(source))
        for history in histories.values():
            history.rewind(BEFORE_ALL, horizon)
            history.thin((), horizon)

        frozen = {key: history.checkpoints[-1] for key, history in histories.items() if history.checkpoints}
        states.load_states(source.snapshot, frozen)
        histories = {key: create_history(step, key) for key in frozen}
        for key, checkpoint in frozen.items():
            histories[key].checkpoints = [replace(checkpoint, stored=None, count=UNKNOWN)]

        find = partial(find_or_add_history, step, slots, histories)
        verify_keys(source, clip_region(EVERYTHING, horizon), horizon, histories, find)
        for history in histories.values():
            history.read_from(AFTER_ALL - 1)  # The idle function may be due for a key without rows.
            history.is_stale = True

        progress = Progress(definition=source.definition, processed=source.snapshot.transaction, horizon=horizon)
        store = source.snapshot.progress
        if not (store.read_progress(step.id, slots[0]) or Progress()).definition:
            expiring = read_retentions(store, source.plan.tables)
            progress = replace(progress, excluded_before=find_excluded_before(source.slicer, horizon, expiring))
        starts = {key: checkpoint.last + 1 for key, checkpoint in frozen.items() if checkpoint.last >= horizon}
        return JournalEntry(self._identity, step.id, slots, progress, histories, starts)

    def _feed(self, source: StepInput, slots: tuple[int, ...]) -> Iterator[int]:
        step = source.step
        snapshot = source.snapshot
        now_us = self._lake.coordinator.find_trusted_time(self._clock.time_us())
        share = self._shares[step.id][slots]
        feeder = Feeder(self._runner, StateTable(self._job_id, step.id))
        uncommitted = source.slicer.find_affected(lambda table: find_uncommitted_region(snapshot, table))
        progress = replace(share.progress, provisional=merge_spans((*share.progress.provisional, *uncommitted)))
        horizons = list_horizons(source.plan, read_retentions(snapshot.progress, source.plan.tables), now_us)
        watermark_us = SourceReader(self._clock).limit(snapshot, [step.input], now_us).time_us

        while keys := {key: history for key, history in share.histories.items() if history.resume is not None}:
            part = feeder.feed(source, keys, Timing(progress.horizon, horizons, now_us, watermark_us))
            if warning := part.warning or feeder.encode_live_states(source, keys, progress.horizon):
                raise RejectError(warning)

            entry = JournalEntry(self._identity, step.id, slots, progress, keys, rows=part.rows)
            entry.idle_results = [(key, start) for key, start, _ in part.replaced if start < progress.horizon]
            for table, parts in part.results.items():
                rows = conform_results(self._lake, table, parts, part.failures, self._results[table].empty)
                if rows is not None and rows.num_rows:
                    entry.results[table] = encode_rows(rows)
            entry.failures = part.failures
            self._record(entry)
            if part.rows:
                yield self.rows

    def _record(self, entry: JournalEntry) -> None:
        self._apply(entry, append_entry(self._journal, entry))

    def _apply(self, entry: JournalEntry, place: Place) -> None:
        share = self._shares[entry.step].setdefault(entry.slots, _Share(entry.progress))
        share.progress = entry.progress
        share.histories |= entry.histories
        share.starts |= entry.starts
        share.idle_results.update(entry.idle_results)
        self.rows += entry.rows
        self._failures[entry.step] += entry.failures
        for table, content in entry.results.items():
            self._results[table].add(decode_rows(content), partial(load_results, self._journal, place, table))

        unread = [history.resume for history in entry.histories.values() if history.resume is not None]
        if unread:
            self._part_ends[entry.step][min(unread)] += entry.rows

    # Replacing

    def _list_ranges(self, source: StepInput) -> list[Range]:
        """Return the stored results and dead letters that are replaced."""
        shares = self._shares[source.step.id]
        by_slot = {slot: share for slots, share in shares.items() for slot in slots}
        backlog = self._backlog[source.step.id]
        ranges = []
        for share in shares.values():
            for key, at in share.idle_results:
                if at >= backlog.get(key, self._since):
                    ranges.append(Range(key, at, at + 1))

        failed_keys = StepLetters(source, self._job_id).list_keys(self._since)
        for key in {*failed_keys, *backlog, *list_result_keys(source, Span(self._since, AFTER_ALL))}:
            if (owner := by_slot.get(create_history(source.step, key).slot)) is not None:
                start = owner.starts.get(key, owner.progress.horizon)
                ranges.append(Range(key, max(start, backlog.get(key, self._since)), AFTER_ALL))
        return ranges

    def _find_unseen_starts(self, source: StepInput) -> dict[str, int]:
        """Return where the rows begin that came during an interruption and are left to the live job, by key."""
        if not self.is_resumed:
            return {}

        starts = {}
        for slots, share in self._shares[source.step.id].items():
            region = clip_region(find_unprocessed_region(source, share.progress), share.progress.horizon)
            for key, (first_us, _) in source.find_time_ranges(region).items():
                history = share.histories.get(key) or create_history(source.step, key)
                if history.slot in slots:
                    starts[key] = max(first_us, history.last + 1)
        return starts

    def _compare_tables(self, source: StepInput) -> Iterator[tuple[str, Iterator[Difference]]]:
        ends = self._find_unseen_starts(source)
        ranges = [Range(key, start, min(end, ends.get(key, end))) for key, start, end in self._list_ranges(source)]
        for table in source.step.tables:
            yield table, self._build_rewrite(source, table, ranges).compare(ranges)

    def _build_rewrite(self, source: StepInput, table: str, ranges: list[Range]) -> TableRewrite:
        results = self._results[table]

        def read(period: Span) -> Iterator[pa.Table]:
            return (self._select_replaced(source, rows) for rows in results.read(period))

        empty = None if results.empty is None else self._lake.check(table, results.empty)
        return TableRewrite(source, table, ranges, self._list_periods(source), read, empty)

    def _list_periods(self, source: StepInput) -> list[Span]:
        """Cut time by the input's rows, because the old function may have had far more results than the new one."""
        rows_max = source.slicer.limit_part_rows(_PERIOD_ROWS)
        cuts = []
        rows = 0
        for end, part_rows in sorted(self._part_ends[source.step.id].items()):
            rows += part_rows
            if rows >= rows_max:
                cuts.append(end)
                rows = 0
        return [Span(start, end) for start, end in pairwise([BEFORE_ALL, *cuts, AFTER_ALL])]

    def _build_letters(self, source: StepInput) -> pa.Table:
        letters = StepLetters(source, self._job_id).build(self._failures[source.step.id], self._clock.time_us())
        return self._select_replaced(source, letters)

    def _select_replaced(self, source: StepInput, rows: pa.Table) -> pa.Table:
        """Return the new results or dead letters that take the place of stored ones."""
        starts = self._since
        if backlog := self._backlog[source.step.id]:
            starts = pa.array([backlog.get(key, self._since) for key in name_result_keys(source, rows)], pa.int64())
        return rows.filter(pc.greater_equal(rows[ROW_TS_COLUMN].cast(pa.int64()), starts))

    def _commit_once(self, snapshot: InternalSnapshot) -> int:
        changes: dict[str, Replacement] = {}
        store = snapshot.progress
        state_rows = []
        letter_edits = []
        links = [update_pause(store, step.id, None) for step in self._job.steps]

        for source in self._list_sources(snapshot):
            step = source.step
            ranges = self._list_ranges(source)
            if find_step_owner(snapshot, self._job.name, step) != self._job_id:
                raise RejectError(f"the lake has another definition of step {step.name}, or none; start the job first")

            for table in step.tables:
                changes[table] = self._build_rewrite(source, table, ranges).plan()
            letter_edits.append(StepLetters(source, self._job_id).plan(self._build_letters(source), ranges))
            state_rows.append(self._build_state_rows(snapshot, step))
            for slots, share in self._shares[step.id].items():
                links += [store.update_progress(step.id, self._finish(source, share, slot), slot) for slot in slots]

        if letters := combine_letter_edits(snapshot, letter_edits):
            changes[DEAD_LETTERS] = letters
        if any(rows.num_rows for rows in state_rows):
            changes[JOB_MEMORY] = Replacement(pa.concat_tables(state_rows))
        return commit_replacements(self._lake, changes, links)

    def _build_state_rows(self, snapshot: InternalSnapshot, step: StepDescription) -> pa.Table:
        states = StateTable(self._job_id, step.id)
        entries = dict.fromkeys(states.list_entries(snapshot), TOMBSTONE)
        for share in self._shares[step.id].values():
            for key, history in share.histories.items():
                encode_history(key, copy.deepcopy(history), entries)
        return states.build_rows(snapshot, entries)

    def _finish(self, source: StepInput, share: _Share, slot: int) -> Progress:
        """Return the progress of a slot after the rerun. Frozen results keep their warnings."""
        store = source.snapshot.progress
        live = store.read_progress(source.step.id, slot) or Progress()
        used = list_definitions(self._input_snapshot.catalog, source.step.id)
        was_edited_meanwhile = is_edited(used, {entry.name: entry for entry in source.snapshot.catalog})
        return replace(
            share.progress,
            refreshed_us=self._clock.time_us(),
            keep_from=find_keep_from(source.plan, share.progress.horizon, read_retentions(store, source.plan.tables)),
            first_freeze_us=live.first_freeze_us,
            freed_before=live.freed_before,
            incomplete=live.incomplete,
            ignored=live.ignored,
            excluded_before=max(live.excluded_before, share.progress.excluded_before),
            applied_from=live.applied_from,
            earlier=used if was_edited_meanwhile else (),
        )

"""Keep the tables of one stateful step up to date, for the keys in some slots.

New results may wait for their commit (see `uncommitted_results.py`), and other changes are committed at once.
Checkpoints are written when the budget for them allows, or once many rows are unsaved. `Progress.processed` advances
only with checkpoints, so after a crash the rows since then are processed again, and results that differ are replaced.

Guarantees: every transaction advances the progress of the slots that it concerns, which fences a former owner.

Limits: memory holds the history of every key that has not been freed (see `ended_keys.py`). After any exception, the
object must be discarded.
"""

import logging
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from edgewater.errors import RejectError
from edgewater.protocol.streams import DEAD_LETTERS
from edgewater.system.clock import Clock
from lake.commits import Commits
from lake.derived.first_freeze import may_be_premature, may_freeze, plan_first_freeze
from lake.derived.frozen_results import find_excluded_before
from lake.derived.horizons import find_keep_from, find_lost_horizon
from lake.derived.readers import is_input_backfilling
from lake.refresh.replacement import Replacement, commit_replacements
from lake.snapshots.catalog import find_reader_kinds
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import REFRESH, Progress, Retention
from lake.tables.schema import JOB_MEMORY
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, EVERYTHING, Region, Span, clip_region, merge_spans
from stream_jobs.jobs.state_store import StateEntries

from .backfill import BackfillCounter
from .checkpoint_budget import CheckpointBudget
from .definitions import build_earlier_input
from .ended_keys import find_ended_keys
from .feeding import Feeder, Part, Timing, find_unread_region
from .frozen_states import lower_future_horizon, note_unapplied_changes, review_premature_horizon
from .history import UNKNOWN, History
from .idle_keys import IdleKeys
from .input_changes import InputChanges, add_ignored
from .key_indexes import KeyQueue, KeysByLastRow
from .protocol import StepRunner
from .results import conform_results, list_result_keys, plan_results
from .retention import list_horizons
from .rows_ahead import KeptRows
from .state_entries import StateTable, encode_history, load_histories, mark_rewound
from .status import REPORTED_SPANS_MAX, combine_progress
from .step_input import StepInput, find_or_add_history
from .step_letters import StepLetters, combine_letter_edits
from .uncommitted_results import UncommittedResults
from .verification import select_reaching, verify_keys

_log = logging.getLogger("edgewater.worker")


@dataclass(slots=True)
class PassReport:
    """What one pass has done."""

    part: Part
    results: int = 0
    dead_letters: int = 0
    has_committed: bool = False


class StepShare:
    """The keys of a step in `slots`, which all have the same horizon and the same earlier definitions."""

    def __init__(
        self,
        lake: Commits,
        clock: Clock,
        runner: StepRunner,
        source: StepInput,
        job: str,
        slots: Collection[int],
        commit_delay_max_s: float,
    ) -> None:
        step = source.step
        store = source.snapshot.progress
        self._lake = lake
        self._clock = clock
        self._step = step
        self._states = StateTable(job, step.id)
        self._feeder = Feeder(runner, self._states)

        self._transactions = {slot: store.get_transaction(step.id + REFRESH, slot) for slot in slots}
        self._stored = {slot: store.read_progress(step.id, slot) or Progress() for slot in slots}
        self._progress = combine_progress([*self._stored.values()])
        """The progress that a checkpoint would have now."""

        self.histories = load_histories(source, self._states, slots, self._progress.horizon)
        self._by_last_row = KeysByLastRow(self.histories)
        self._pending = KeyQueue()
        """The keys that have unread rows, by the time at which those begin."""
        self._queue_unread(self.histories)
        self._needs_last_part = False
        self._unsaved = {key: history for key, history in self.histories.items() if not history.checkpoints}
        self._backfill = BackfillCounter(clock, self._stored)
        self._idle_keys = IdleKeys(self.histories, step.idle_us)

        self._changes = InputChanges()
        self._kept_rows: KeptRows | None = None
        self._prepared_horizon = BEFORE_ALL
        self._swept_horizon = BEFORE_ALL
        self._first_freeze_look: object = None
        self._fed_s = clock.monotonic_s()
        self._budget = CheckpointBudget(clock, len(slots), has_codec=step.has_codec)
        self.uncommitted = UncommittedResults(lake, step.id, commit_delay_max_s)

    @property
    def is_behind(self) -> bool:
        return bool(self._pending) or self._needs_last_part

    def follow_commits(self, snapshot: InternalSnapshot) -> None:
        """Note a commit of the waiting results by another process, such as a backup. It needs no replay."""
        if (number := self.uncommitted.find_commit(snapshot)) is not None:
            self._transactions |= dict.fromkeys(self.uncommitted.progress, number)
            self._stored |= self.uncommitted.progress
            self.uncommitted.clear()
        self.uncommitted.delete_unused_file(snapshot)

    def is_current(self, snapshot: InternalSnapshot) -> bool:
        """Return False if another process has written this step's slots."""
        name = self._step.id + REFRESH
        return all(snapshot.progress.get_transaction(name, slot) == at for slot, at in self._transactions.items())

    def run(self, source: StepInput, retentions: Mapping[str, Retention], watermark_us: int | None) -> PassReport:
        """Process the changes in the snapshot of `source`, or the next part of them, and commit the outcome."""
        before = self._progress
        now_us = self._lake.coordinator.find_trusted_time(self._clock.time_us())
        source.reuse_rows_ahead(self._kept_rows)
        if self._changes.is_first_pass:
            self._find_backlog_ends(source)
        if self._progress.earlier:
            self._adopt_edited_views(source, retentions)
        else:
            self._find_work(source, retentions)
        horizons = list_horizons(source.plan, retentions, now_us)

        keys = self._take_keys(watermark_us)
        marks = mark_rewound(keys)
        timing = Timing(self._progress.horizon, horizons, now_us, watermark_us)
        report = PassReport(self._feed(source, keys, timing) if keys else Part())
        self._needs_last_part = not report.part.is_last
        self._kept_rows = source.keep_rows_ahead() if self._pending else None
        changes = self._plan_changes(source, report)
        counted_slots = self._count_backfill(source, report.part)

        self._plan_first_freeze(source.snapshot, retentions, horizons, now_us)
        if horizons and may_freeze(self._progress, now_us):
            self._move_horizon(source, horizons[0])
        if self._progress.horizon > before.horizon:
            excluded_before = find_excluded_before(source.slicer, self._progress.excluded_before, retentions)
            self._progress = replace(self._progress, excluded_before=excluded_before)
        keep_from = find_keep_from(source.plan, self._progress.horizon, retentions)
        self._progress = replace(self._progress, keep_from=keep_from, readings=source.plan.readings, error="")
        freed = self._free_ended_keys()

        is_urgent = bool(freed) or _extract_facts(before) != _extract_facts(self._progress)
        slots = {history.slot for history in keys.values()} | counted_slots | self.uncommitted.progress.keys()
        is_backfill = bool(counted_slots) or self._has_finished_backlog
        if not (is_urgent or marks or is_backfill) and self._defer_commit(source.snapshot, changes, slots):
            return report

        has_changes = bool(changes or self.uncommitted)
        if is_urgent or self._is_checkpoint_due(has_results=has_changes, is_backfill=is_backfill):
            report.part.warning = self.save(source, changes, freed) or report.part.warning
        elif has_changes or marks or counted_slots:
            self._commit(source.snapshot, changes, marks, self._build_result_progress(slots))
        else:
            return report  # There is nothing to store.
        report.has_committed = True
        return report

    def _queue_unread(self, keys: Mapping[str, History]) -> None:
        self._pending.push({key: history.resume for key, history in keys.items() if history.resume is not None})

    def _take_keys(self, watermark_us: int | None) -> dict[str, History]:
        """Return the keys of the next part. `_feed()` queues those again that it does not finish."""
        keys = self._pending.pop_first(self._feeder.part_keys)
        if not self._pending:
            keys += self._idle_keys.pop_due(watermark_us)
        return {key: self.histories[key] for key in keys}

    def _feed(self, source: StepInput, keys: Mapping[str, History], timing: Timing) -> Part:
        part = self._feeder.feed(source, keys, timing, self._pending.first_us)

        self._unsaved.update(keys)
        self._budget.unsaved_rows += part.rows
        self._queue_unread(keys)
        self._by_last_row.update(keys)
        self._idle_keys.update(keys)
        if self._step.has_codec:
            self._budget.unsaved_bytes = self._count_unsaved_bytes()
        if part.rows:
            self._fed_s = self._clock.monotonic_s()
        return part

    def _count_backfill(self, source: StepInput, part: Part) -> set[int]:
        """Return the slots whose stored counts are out of date."""
        self._backfill.update(source, part.rows_by_slot, self.histories, self._pending)
        return {slot for slot, stored in self._stored.items() if stored.backfill != self._backfill.by_slot.get(slot)}

    @property
    def has_unsaved_progress(self) -> bool:
        return bool(self._unsaved) or self._has_new_commits

    @property
    def _has_finished_backlog(self) -> bool:
        """Whether the last checkpoint has unread rows that are done now. `status` shows them until the next one."""
        return not self._pending and any(stored.invalid for stored in self._stored.values())

    @property
    def _has_new_commits(self) -> bool:
        """Whether a transaction has changed the input since the last checkpoint."""
        return any(stored.processed < self._progress.processed for stored in self._stored.values())

    def save(self, source: StepInput, changes: Mapping[str, Replacement], freed: Collection[str] = ()) -> str:
        """Commit `changes`, a checkpoint of each changed key, and the deletion of `freed`. Return a warning, if any."""
        keys = {key: history for key, history in self._unsaved.items() if not history.is_new}
        warning = self._feeder.encode_live_states(source, keys, self._progress.horizon)
        entries: StateEntries = {}
        for key, history in keys.items():
            encode_history(key, history, entries)
            if not history.checkpoints and history.resume is None:
                del self.histories[key]
        self._queue_unread(keys)  # A key whose live state was lost has been rewound.

        progress = replace(self._progress, refreshed_us=self._clock.time_us())
        if self._pending:
            # The new keys of a backlog have no entries. After a restart, a check of these rows finds them again.
            unread = Span(self._pending.first_us, AFTER_ALL)
            progress = replace(progress, invalid=(unread,), provisional=merge_spans((*progress.provisional, unread)))
        self._commit(source.snapshot, changes, entries, dict.fromkeys(self._stored, progress), freed)

        self._budget.charge(entries)
        self._unsaved.clear()
        return warning

    # Changes of the input

    def _find_backlog_ends(self, source: StepInput) -> None:
        """A stored history says only where its unread rows begin. Without their end, its key would be in every part."""
        keys = {key: history for key in self._pending if (history := self.histories[key]).unread_until == AFTER_ALL}
        starts = {key: history.resume for key, history in keys.items() if history.resume is not None}
        if not starts:
            return

        ranges = source.find_time_ranges(find_unread_region(source, keys, starts))
        for key, history in keys.items():
            history.unread_until = ranges[key][1] if key in ranges else BEFORE_ALL

    def _adopt_edited_views(self, source: StepInput, retentions: Mapping[str, Retention]) -> None:
        """Find the work as if the views had not been edited, and then fit the checkpoints to the new ones.

        The hashes in the checkpoints are those of the earlier views, so only these can tell a late row from the edit.
        """
        earlier_source = build_earlier_input(source, self._progress.earlier)
        progress = self._progress = replace(self._progress, earlier=())
        if earlier_source is not None and earlier_source.definition == source.definition:
            self._find_work(source, retentions)  # The edit has been undone.
            return

        if earlier_source is None or not self._try_finding_work(earlier_source, retentions):
            # Every checkpoint that a change of the input touches is replayed, and no other.
            self._progress = replace(progress, definition=source.definition)
            self._changes = InputChanges()
            self._find_work(source, retentions)

        self._progress = replace(self._progress, definition="")  # All rows are read.
        self._find_work(source, retentions, recounts=True)
        _log.warning(
            "step %s applies its edited view to new rows; to apply it to the past too, run `edgewater jobs rerun`",
            self._step.name,
        )

    def _try_finding_work(self, source: StepInput, retentions: Mapping[str, Retention]) -> bool:
        try:
            self._find_work(source, retentions)
        except RejectError as error:
            _log.info("step %s cannot read its earlier views: %s", self._step.name, error)
            return False
        return True

    def _find_work(self, source: StepInput, retentions: Mapping[str, Retention], *, recounts: bool = False) -> None:
        """Compare the histories with the rows that may have changed, and add keys with unread rows to `_pending`."""
        is_first = self._changes.is_first_pass
        self._progress = note_unapplied_changes(source, self._progress, retentions)
        changed, self._progress = self._changes.collect(source, self._progress)
        if self._lower_horizon(source, retentions):
            changed = EVERYTHING
            source.has_few_new_rows = False
            self._changes.recent_rows.clear()
        if (lost := find_lost_horizon(source.plan, retentions)) > self._progress.horizon:
            changed = merge_spans((*changed, *self._skip_expired(source.snapshot, lost, changed)))
            self._changes.recent_rows.clear()
        horizon = self._progress.horizon
        if not (changed := clip_region(changed, horizon)):
            return

        differing = self._changes.recent_rows.compare(source, changed, self._progress.provisional)
        if differing is None:
            reaching = self._by_last_row.select_from(changed[0].start)
        elif differing:
            changed, reaching = select_reaching(self.histories, differing)
        else:
            return  # The rows are the same, as after their commit.

        find_history = partial(find_or_add_history, self._step, self._stored, self.histories)
        verification = verify_keys(
            source, changed, horizon, reaching, find_history, recounts=recounts, differing=differing
        )
        self._progress = add_ignored(self._progress, verification.ignored)
        if is_first:
            for key in self._list_keys_with_outcomes(source, changed[0].start):
                if (history := find_history(key)) is not None:
                    start = max(history.last + 1, changed[0].start)
                    history.read_from(start, start)
                    history.is_stale = True
                    verification.changed[key] = history

        self._unsaved |= verification.changed
        self._queue_unread(verification.changed)

    def _list_keys_with_outcomes(self, source: StepInput, start_us: int) -> set[str]:
        """Results and dead letters that were committed after the last checkpoint may be of rows that are gone."""
        failed = StepLetters(source, self._states.job).list_keys(start_us)
        return failed | list_result_keys(source, Span(start_us, AFTER_ALL))

    # Retention

    def _lower_horizon(self, source: StepInput, retentions: Mapping[str, Retention]) -> bool:
        """Take back a horizon of an earlier release or of a wrong clock. Return True if it has moved."""
        progress = self._progress
        now_us = self._clock.time_us()
        if may_be_premature(progress, retentions):
            self._progress = review_premature_horizon(source, progress, retentions, self.histories, now_us)
        if lowered := lower_future_horizon(source.plan, self._progress, retentions, self.histories, now_us):
            self._progress = lowered
        return self._progress.horizon < progress.horizon

    def _plan_first_freeze(
        self, snapshot: InternalSnapshot, retentions: Mapping[str, Retention], horizons: tuple[int, ...], now_us: int
    ) -> None:
        look = snapshot.transaction, horizons[:1]  # Passes are far more frequent than commits.
        if look != self._first_freeze_look:
            self._first_freeze_look = look
            deadline_us = plan_first_freeze(snapshot, self._progress, retentions, now_us)
            self._progress = replace(self._progress, first_freeze_us=deadline_us)

    def _skip_expired(self, snapshot: InternalSnapshot, horizon: int, changed: Region) -> list[Span]:
        """Move the horizon past rows that retention has deleted without waiting. Return the rows to count again."""
        progress = self._progress
        recount = []
        unread = [*changed]
        has_run = any(stored.definition for stored in self._stored.values())
        if not has_run and not snapshot.progress.is_overtaken(self._step.id):
            unread = []  # A new step starts with the rows that retention has not touched.
            progress = replace(progress, excluded_before=horizon)

        for key, history in self.histories.items():
            for checkpoint in history.checkpoints:
                if checkpoint.first < horizon <= checkpoint.last:
                    checkpoint.count = UNKNOWN
                    self._unsaved[key] = history
                    recount.append(Span(horizon, checkpoint.last + 1))
            if history.resume is not None and history.resume < horizon:
                unread.append(Span(history.resume, horizon))
                history.resume = max(horizon, history.last + 1)
                history.skip = 0

        lost = clip_region(merge_spans(unread), progress.horizon, horizon)
        incomplete = merge_spans((*progress.incomplete, *lost), REPORTED_SPANS_MAX)
        self._progress = replace(progress, horizon=horizon, incomplete=incomplete)
        self._progress = add_ignored(self._progress, (span for span in lost if span.start > BEFORE_ALL))
        return recount

    def _move_horizon(self, source: StepInput, horizon: int) -> None:
        """Move the horizon forward, once every key has a checkpoint there."""
        progress = self._progress
        if horizon <= progress.horizon or is_input_backfilling(source.snapshot, source.plan.tables, horizon):
            return

        unread = [span.start for span in clip_region(progress.provisional, progress.horizon)]
        unread.append(self._pending.first_us)
        # A state that only the runner has could be lost, and its rows would then have to be read again.
        heads = (item for history in self._unsaved.values() for item in history.checkpoints[-1:])
        unread += [head.first for head in heads if head.is_live]
        if min(unread) < horizon:
            return  # Rows before it may still have to be read.

        across = []
        for key, history in self.histories.items():
            for checkpoint in history.checkpoints:
                spans_horizon = checkpoint.first < horizon <= checkpoint.last
                if spans_horizon:
                    across.append((key, checkpoint))

        replayable = {key: self.histories[key] for key, checkpoint in across if checkpoint.first >= progress.horizon}
        if replayable and self._prepared_horizon != horizon:
            # Retention is new, or its age has changed. A replay adds the missing checkpoints.
            self._prepared_horizon = horizon
            for history in replayable.values():
                history.rewind(horizon, progress.horizon)
            self._queue_unread(replayable)
            self._unsaved.update(replayable)
            return

        for key, checkpoint in across:
            checkpoint.count = UNKNOWN
            self._unsaved[key] = self.histories[key]
        self._progress = replace(progress, horizon=horizon)

    def _free_ended_keys(self) -> Collection[str]:
        """Drop and return the keys that no row can reach. They are looked for once for each horizon."""
        progress = self._progress
        if progress.horizon == self._swept_horizon:
            return ()
        self._swept_horizon = progress.horizon

        quiet_us = int((self._clock.monotonic_s() - self._fed_s) * 1_000_000)
        ends = find_ended_keys(self._step, self.histories, progress.horizon, quiet_us)
        for key in ends:
            del self.histories[key]
            self._unsaved.pop(key, None)
        self._by_last_row.update({})
        self._progress = replace(progress, freed_before=max([progress.freed_before, *ends.values()]))
        return ends

    # Writing

    def _plan_changes(self, source: StepInput, report: PassReport) -> dict[str, Replacement]:
        part = report.part
        if part.replaced:
            self.uncommitted.drop(source, part.replaced)

        changes = {}
        for table in self._step.tables:
            rows = conform_results(self._lake, table, part.results.get(table, ()), part.failures)
            if change := plan_results(source, table, rows, part.replaced):
                changes[table] = change
                if change.appended is not None:
                    report.results += change.appended.num_rows

        if part.failures or part.replaced:
            letters = StepLetters(source, self._states.job)
            edit = letters.plan(letters.build(part.failures, self._clock.time_us()), part.replaced)
            report.dead_letters += edit.new
            if change := combine_letter_edits(source.snapshot, [edit]):
                changes[DEAD_LETTERS] = change
        return changes

    def _is_checkpoint_due(self, *, has_results: bool, is_backfill: bool) -> bool:
        has_results |= any(stored.batch_id for stored in self._stored.values())  # Another process has committed them.
        return self._budget.is_due(
            has_progress=self.has_unsaved_progress, has_results=has_results, is_backfill=is_backfill
        )

    def _count_unsaved_bytes(self) -> int:
        checkpoints = (item for history in self._unsaved.values() for item in history.checkpoints)
        return sum(len(item.state or b"") for item in checkpoints if item.stored is None)

    def _defer_commit(
        self, snapshot: InternalSnapshot, changes: Mapping[str, Replacement], slots: Iterable[int]
    ) -> bool:
        """Let `changes` wait with the earlier uncommitted results. Return False if all must be committed now."""
        if self._pending or not self.uncommitted.can_wait(snapshot):
            return False
        if DEAD_LETTERS in changes or any(change.removal is not None for change in changes.values()):
            return False  # Only appended results can wait.

        # Once the input is committed, `status` says that the step is behind until it has a checkpoint.
        follows_input = self._has_new_commits and bool(changes or self.uncommitted)
        if self._is_checkpoint_due(has_results=follows_input, is_backfill=False):
            return False

        # After a power cut, a final table could close a window before the lost results are computed again.
        if "final" in find_reader_kinds(snapshot.catalog, self._step.tables):
            return False
        return not changes or self.uncommitted.expose(snapshot, changes, self._build_result_progress(slots))

    def _build_result_progress(self, slots: Iterable[int]) -> dict[int, Progress]:
        """Return the progress for results without a checkpoint. It notes which rows a power loss could take back."""
        now_us = self._clock.time_us()
        progress = {}
        for slot in slots:
            stored = self.uncommitted.progress.get(slot, self._stored[slot])
            provisional = merge_spans((*stored.provisional, *self._progress.provisional), REPORTED_SPANS_MAX)
            progress[slot] = replace(stored, provisional=provisional, refreshed_us=now_us, error="", batch_id="")
        return progress

    def _commit(
        self,
        snapshot: InternalSnapshot,
        changes: Mapping[str, Replacement],
        entries: StateEntries,
        progress: Mapping[int, Progress],
        freed: Collection[str] = (),
    ) -> None:
        changes = self.uncommitted.prepend_to(changes)
        rows = self._states.build_rows(snapshot, entries) if entries else None
        if states := Replacement(rows, self._states.plan_removal(snapshot, freed)):
            changes = {**changes, JOB_MEMORY: states}

        progress = {slot: replace(item, backfill=self._backfill.by_slot.get(slot)) for slot, item in progress.items()}
        links = [snapshot.progress.update_progress(self._step.id, item, slot) for slot, item in progress.items()]
        self._transactions |= dict.fromkeys(progress, commit_replacements(self._lake, changes, links))
        self._stored |= progress
        self.uncommitted.clear()


def _extract_facts(progress: Progress) -> tuple[object, ...]:
    """Return the parts of a progress that retention and `status` must learn of at once."""
    return (
        progress.definition,
        progress.horizon,
        progress.first_freeze_us,
        progress.keep_from,
        progress.ignored,
        progress.applied_from,
        progress.error,
        progress.earlier,
    )

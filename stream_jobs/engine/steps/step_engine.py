"""Run the stateful steps of one job on the keys of some slots.

Guarantees: a step whose input cannot be read stops only its own tables, and the reason is in its progress. After any
failure, the step starts again from its stored checkpoints.
"""

import logging
from collections.abc import Callable, Collection, Mapping
from datetime import datetime
from pathlib import Path

import pyarrow as pa
from msgspec.structs import replace

from edgewater.errors import EdgewaterError, FencedError, RejectError, RetryError
from edgewater.protocol.fixed_phrases import format_step_prefix
from edgewater.protocol.time_units import datetime_to_us
from edgewater.status.jobs import FailureEntry, StepsEntry
from edgewater.system.clock import Clock
from lake.commits import Commits
from lake.derived.horizons import read_retentions
from lake.derived.plan import Plan
from lake.query.engine import QueryLimits
from lake.refresh.replacement import commit_replacements
from lake.refresh.stored_tables import ERROR_CHARACTERS_MAX
from lake.snapshots.catalog import find_reader_kinds
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import REFRESH, SLOTS, Progress, list_step_positions
from stream_jobs.engine.sources.reader import SourceReader
from stream_jobs.engine.sql_engine import DEFAULT_LIMITS
from stream_jobs.jobs.error_log import ErrorLog, StepError, ThrottledErrorLog
from stream_jobs.jobs.failing_steps import FailingSteps

from .definitions import find_step_owner
from .edit_reruns import EditReruns, Turn
from .pauses import is_paused
from .protocol import StepDescription, StepRunner
from .retention import group_shares
from .shared_reads import get_shared_reads
from .step_input import StepInput, check_step_input
from .step_share import PassReport, StepShare

_log = logging.getLogger("edgewater.worker")

_RETRY_INTERVAL_S = 10.0
_SNAPSHOT_AGE_MAX_S = 1.0


class StepEngine:
    """Runs the steps of `runner` that are in the lake's catalog. Only `slots` and `fields` are thread-safe.

    `watermark` returns a time such that a snapshot has every row received before it, or None. `retention_s` has the
    ages from the settings, by table. `limits` applies to each query. New results stay uncommitted for at most
    `commit_delay_max_s`. The rerun of an edited step keeps its journal in `journal_dir`.
    """

    def __init__(
        self,
        lake: Commits,
        clock: Clock,
        runner: StepRunner,
        watermark: Callable[[InternalSnapshot], datetime | None] = lambda _: None,
        retention_s: Mapping[str, int] | None = None,
        limits: QueryLimits = DEFAULT_LIMITS,
        commit_delay_max_s: float = 0.0,
        error_log: ErrorLog | None = None,
        journal_dir: Path | None = None,
    ) -> None:
        self.slots: Collection[int] = range(SLOTS)
        self.committed_s = float("-inf")
        """The monotonic time at which a pass has last committed."""
        self._lake = lake
        self._clock = clock
        self._runner = runner
        self._watermark = watermark
        self._retention_s = retention_s or {}
        self._limits = limits
        self._commit_delay_max_s = commit_delay_max_s

        self._slots: frozenset[int] = frozenset()
        self._shares: dict[StepDescription, list[StepShare]] = {}
        self._schemas: dict[str, dict[Plan, pa.Schema]] = {}
        self._inputs: dict[StepDescription, list[str]] = {}
        self._reruns = EditReruns(lake, clock, runner, journal_dir)
        self._reads = get_shared_reads(lake)
        self._watermark_us: int | None = None
        self._sources = SourceReader(clock)
        self._waits: dict[StepDescription, FailureEntry] = {}
        """The steps whose idle calls a Kafka source has held up for long."""
        self._retry_s: dict[StepDescription, float] = {}
        self._deferring: set[str] = set()
        """The ids of the steps that have had uncommitted results."""

        self._results = 0
        self._keys: dict[str, int] = {}
        self._dead_letters = 0
        self._failing = FailingSteps(clock)
        self._errors: dict[str, FailureEntry] = {}
        """Why a step is stopped or gets no checkpoints, by its id."""
        self._stopped: set[str] = set()
        self._error_log = error_log or ThrottledErrorLog(clock)

    def step(self) -> bool:
        """Give each step one turn. Return True if it is worth calling again at once.

        Raise RetryError if the lake or the runner is unavailable.
        """
        if (slots := frozenset(self.slots)) != self._slots:
            self.close()
            self._slots = slots
            self._keys = {}

        job = self._runner.describe()
        self._shares = {step: shares for step, shares in self._shares.items() if step in job.steps}
        self._inputs = {step: tables for step, tables in self._inputs.items() if step in job.steps}
        self._waits = {step: wait for step, wait in self._waits.items() if step in job.steps and slots}
        self._lake.publish()  # The process that committed last may have died.
        self._reads.drop_old()
        if not slots:
            return False  # Other processes have all keys.

        has_more = False
        snapshot = None
        expires_s = 0.0
        now_us = self._clock.time_us()
        for step in job.steps:
            if self._clock.monotonic_s() < self._retry_s.get(step, float("-inf")):
                continue
            # Steps can share their reads only if they see the same rows, although new ones keep arriving.
            if snapshot is None or self._clock.monotonic_s() >= expires_s:
                snapshot = self._lake.snapshot(merged=False)
                expires_s = self._clock.monotonic_s() + _SNAPSHOT_AGE_MAX_S

            if (job_id := find_step_owner(snapshot, job.name, step)) is None:
                self._shares.pop(step, None)
                self._report(step, f"step {step.name} waits: the lake has another definition of {step.id}, or none")
            elif self._is_published(snapshot, step) and not is_paused(snapshot.progress, step.id, now_us):
                is_busy = self._take_turn(snapshot, job_id, step)
                has_more |= is_busy
                if is_busy:
                    snapshot = None  # The next step may read or rewrite what this one has committed.
        return has_more

    def list_input_tables(self) -> set[str]:
        """Return the tables that the steps read, also through views, as of their last turns."""
        return {table for tables in self._inputs.values() for table in tables}

    def close(self) -> None:
        """Commit all results and a checkpoint of every changed key. The engine can be used again afterwards."""
        self._reruns.close()
        shares, self._shares = self._shares, {}
        for step, step_shares in shares.items():
            for share in step_shares:
                try:
                    self._close_share(step, share)
                except EdgewaterError as error:
                    _log.warning("step %s has no new checkpoint, so some rows will be read again: %s", step.name, error)

        try:
            # A step that has failed may have left results behind.
            if self._deferring and self._lake.flush_uncommitted(list_step_positions(self._deferring, self._slots)):
                self._lake.publish()
            self._deferring.clear()
        except EdgewaterError as error:
            _log.warning("some results stay uncommitted until their step runs again: %s", error)

    def _close_share(self, step: StepDescription, share: StepShare) -> None:
        if share.has_unsaved_progress:
            self._lake.publish()
            snapshot = self._lake.snapshot(merged=False)
            share.follow_commits(snapshot)
            if share.is_current(snapshot) and self._is_published(snapshot, step):
                share.save(StepInput(snapshot, step, self._limits), {})

        if share.uncommitted.file_name is not None:
            share.uncommitted.delete_unused_file(self._lake.snapshot(merged=False))

    def fields(self) -> StepsEntry:
        """Return the fields for the status file."""
        return {
            "rows_landed": self._results,
            "dead_letters": self._dead_letters,
            "keys": sum([*self._keys.values()]),
            "failing": [*self._errors.values(), *self._waits.values(), *self._failing.list_entries()],
        }

    def _is_published(self, snapshot: InternalSnapshot, step: StepDescription) -> bool:
        """Progress that is ahead of the snapshot would not match its results and checkpoints."""
        name = step.id + REFRESH
        return all(snapshot.progress.get_transaction(name, slot) <= snapshot.transaction for slot in self._slots)

    def _take_turn(self, snapshot: InternalSnapshot, job: str, step: StepDescription) -> bool:
        try:
            try:
                return self._run(snapshot, job, step)
            except RejectError as error:
                self._stop(snapshot, step, str(error)[:ERROR_CHARACTERS_MAX])
                return False
        except FencedError as error:
            _log.debug("step %s starts again from its checkpoints: %s", step.name, error)
            return True

    def _run(self, snapshot: InternalSnapshot, job: str, step: StepDescription) -> bool:
        # The shares are put back only if nothing fails, because a failure leaves them ahead of the lake.
        shares = self._shares.pop(step, [])
        for share in shares:
            share.follow_commits(snapshot)
        if not all(share.is_current(snapshot) for share in shares):
            shares = []
        self._commit_abandoned_results(snapshot, step, shares)

        source = StepInput(snapshot, step, self._limits, self._schemas.setdefault(step.id, {}), self._reads)
        tables = self._inputs[step] = source.plan.tables
        retentions = read_retentions(snapshot.progress, tables, self._retention_s)
        check_step_input(step, source.plan, retentions)
        if source.plan.missing:
            return False  # Its input does not exist yet.

        if not shares:  # An edit advances the progress of all slots, so it leaves no share current.
            if (turn := self._reruns.take_turn(source, self._slots)) is not Turn.RUNS:
                if turn is Turn.IS_RERUN and step.id not in self._stopped:
                    self._store_error(snapshot, step, "")  # It may be the refusal of a version that is fixed now.
                return turn is Turn.IS_RERUN
            groups = group_shares(snapshot.progress, step.id, self._slots)
            shares = [
                StepShare(self._lake, self._clock, self._runner, source, job, slots, self._commit_delay_max_s)
                for slots in groups
            ]
        watermark_us = None if step.idle_us is None else self._find_watermark(snapshot, step)
        reports = [share.run(source, retentions, watermark_us) for share in shares]
        self._shares[step] = shares
        self._reruns.forget(step.id)
        self._keys[step.id] = sum(len(share.histories) for share in shares)
        self._results += sum(report.results for report in reports)
        self._report_passes(step, reports)
        if any(share.uncommitted for share in shares):
            self._deferring.add(step.id)

        if has_committed := any(report.has_committed for report in reports):
            self.committed_s = self._clock.monotonic_s()
        if has_committed or any(share.is_behind for share in shares):
            return True
        return any(report.results for report in reports) and bool(find_reader_kinds(snapshot.catalog, step.tables))

    def _commit_abandoned_results(
        self, snapshot: InternalSnapshot, step: StepDescription, shares: Collection[StepShare] = ()
    ) -> None:
        """Commit the waiting results that are not those of `shares`, so that readers keep seeing them.

        Raise FencedError if there were any, because `snapshot` is then out of date.
        """
        positions = list_step_positions([step.id], self._slots)
        own_files = {share.uncommitted.file_name for share in shares}
        if all(batch.name in own_files for batch in snapshot.find_uncommitted_batches(positions)):
            return
        if self._lake.flush_uncommitted(positions):
            self._lake.publish()
            raise FencedError("an earlier owner has left uncommitted results")

    def _find_watermark(self, snapshot: InternalSnapshot, step: StepDescription) -> int | None:
        """Return how far time has passed for a step, which waits for the Kafka sources of its input."""
        self._update_watermark(snapshot)
        if self._watermark_us is None:
            return None

        limited = self._sources.limit(snapshot, [step.input], self._watermark_us)
        if limited.problem:
            at = self._clock.time_us() / 1e6
            self._waits[step] = {"step": step.name, "batches": 0, "last_error": limited.problem, "at": at}
        else:
            self._waits.pop(step, None)
        return limited.time_us

    def _update_watermark(self, snapshot: InternalSnapshot) -> None:
        try:
            watermark = self._watermark(snapshot)
        except RetryError as error:
            _log.debug("idle keys wait for the log: %s", error)
            return
        if watermark is not None:
            # It follows a clock that is set back. Otherwise every key would be idle after each of its rows.
            self._watermark_us = datetime_to_us(watermark)

    def _stop(self, snapshot: InternalSnapshot, step: StepDescription, error: str) -> None:
        """Record why the step cannot go on, and try again later."""
        self._commit_abandoned_results(snapshot, step)
        self._retry_s[step] = self._clock.monotonic_s() + _RETRY_INTERVAL_S
        self._report(step, error)
        self._store_error(snapshot, step, error)

    def _store_error(self, snapshot: InternalSnapshot, step: StepDescription, error: str) -> None:
        store = snapshot.progress
        links = []
        for slot in self._slots:
            progress = store.read_progress(step.id, slot) or Progress()
            if progress.error != error:
                links.append(store.update_progress(step.id, replace(progress, error=error), slot))
        if links:
            commit_replacements(self._lake, {}, links)

    def _report_passes(self, step: StepDescription, reports: list[PassReport]) -> None:
        failures = [failure for report in reports for failure in report.part.failures]
        warning = max(report.part.warning for report in reports)
        has_rows = any(report.part.rows for report in reports)
        if failures:
            # A replayed row that fails again gets no second dead letter.
            dead_letters = sum(report.dead_letters for report in reports)
            self._dead_letters += dead_letters
            error = failures[-1].reason.removeprefix(format_step_prefix(step.name))  # The status names the step itself.
            self._failing.record_failure(step.name, dead_letters, error)
            self._error_log.write([StepError(item.reason, item.traceback, item.payload) for item in failures])
        elif has_rows:
            self._failing.record_success(step.name)

        if warning and not failures:
            self._report(step, warning, is_stopped=False)
        elif has_rows or step.id in self._stopped:
            self._stopped.discard(step.id)
            self._errors.pop(step.id, None)

    def _report(self, step: StepDescription, error: str, *, is_stopped: bool = True) -> None:
        """Put an error that concerns no single row in the status and, now and then, in the log."""
        is_repeated = is_stopped and step.id in self._errors and self._errors[step.id]["last_error"] == error
        if is_stopped:
            self._stopped.add(step.id)
        else:
            self._stopped.discard(step.id)

        at = self._clock.time_us() / 1e6
        self._errors[step.id] = {"step": step.name, "batches": 0, "last_error": error, "at": at}
        if not is_repeated:
            self._error_log.write([StepError(error)])

"""Take the functions' batches, choose the `Route` of each, and keep the recent file up to date.

Guarantees: a batch is in the recent file or in the spool's database before its function is answered, so a kill loses
no answered row. The batches of one function and stream keep their order.

Limits: while the recent file cannot be written, a kill loses what a power cut would. That is reported as a problem.
"""

from __future__ import annotations

import enum
import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from edge_agent.clock.correction import ClockCorrector
from edge_agent.spool.recent_file import HeldBatch, RecentFile
from edge_agent.spool.spool import Spool
from edgewater.errors import RejectError, RetryError
from edgewater.limits import KIB
from edgewater.text.plurals import count_of

from .held_batches import HeldBatches, MergedGroup
from .live_batches import LiveBatches
from .problems import ProblemTracker
from .recent_recovery import restore_recent_batches
from .send_window import SendWindow
from .spool_writer import AcknowledgeBatch, SpoolWriter, SubmittedBatch

_FILE_SLACK_BYTES = 256 * KIB
_FILE_RETRY_S = 1.0

log = logging.getLogger("edgewater.agent")


class Route(enum.Enum):
    """How a batch gets its seq."""

    LIVE = enum.auto()
    """It gets its seq at once, is answered from the recent file, and is sent from memory."""
    HELD = enum.auto()
    """It is answered from the recent file, and later merged with its successors and committed."""
    DIRECT = enum.auto()
    """It is committed at once, and answered after that. So its function waits while the spool has no room."""


class BatchIntake:
    """The entrance of one spool. Use it from the sender's thread. Other threads may read its counts."""

    def __init__(
        self,
        spool: Spool,
        send_window: SendWindow,
        problems: ProblemTracker,
        answer: AcknowledgeBatch,
        *,
        recent: RecentFile | None,
        batch_rows: int,
        commit_interval_s: float,
    ) -> None:
        """Take over what `recent` has from the last run. Without a file, as for imports, every batch is DIRECT."""
        self._spool = spool
        self._problems = problems
        self._acknowledge = answer
        self._recent = recent
        self._commit_interval_s = commit_interval_s
        self._may_delay_commits = recent is not None
        self.writer = SpoolWriter(spool, send_window, problems, self._on_resolved)
        self._held = HeldBatches(batch_rows, spool.bytes_max, commit_interval_s)
        self._live = LiveBatches(spool, send_window, problems, commit_interval_s)
        self._last_number = 0
        self._replace_at_bytes = 0
        self._retry_file_at_s = 0.0
        self.answered_count = 0
        """The number of batches that have been accepted or permanently rejected."""
        self.lost_rows = 0
        """The number of answered rows that the spool has rejected, or had not stored at the end."""

        if recent is not None:
            recovered = restore_recent_batches(spool, recent)
            self._last_number = recovered.last_number
            for batch in recovered.held:
                self._held.add(batch, due_at_s=0.0)
            self._live.save(0.0)
            self._replace_file(recent)

    @property
    def held_rows(self) -> int:
        """The number of answered rows that have no seq yet."""
        return self._held.rows

    @property
    def unstored_rows(self) -> int:
        """The number of answered rows that neither the spool's database nor the log is known to have."""
        return self._held.rows + self._spool.unsaved.rows

    @property
    def due_at_s(self) -> float | None:
        """When to call `step()` even if no batch arrives, or None."""
        due = (self.writer.due_at_s, self._held.due_at_s, self._live.due_at_s)
        return min((at_s for at_s in due if at_s is not None), default=None)

    def disable_commit_delay(self) -> None:
        """Commit the held batches in the next step, and all further ones at once. Other threads may call this."""
        self._may_delay_commits = False

    def on_bridge_responded(self) -> None:
        """Commit the batches that were only held because the link was down, so that their successors can be live."""
        self._live.resume()
        self._held.allow_commit()

    def step(self, batches: Sequence[SubmittedBatch], clock_corrector: ClockCorrector | None, now_s: float) -> None:
        """Take new batches, and commit what is due. `clock_corrector` is given while the clock needs correcting."""
        if self._live.save_if_late(now_s):
            self._held.postpone_commit(now_s)
        for submitted in batches:
            self._take(submitted, clock_corrector, now_s)

        self.writer.pending += self._held.release_due(now_s) if self._may_delay_commits else self._held.release_all()
        self.writer.write_if_due(clock_corrector, now_s)
        if self._recent is not None:
            self._maintain_file(self._recent, now_s)

    def close(self) -> None:
        """Store all answered rows that the spool takes. The others stay in the recent file."""
        if self._recent is None:
            return
        self.writer.pending += self._held.release_all()
        self.writer.write_held_batches()
        self._live.save(0.0)
        if self.unstored_rows:
            self._replace_file(self._recent)
            self._recent.close()
        else:
            self._recent.delete()

    def report_unstored_rows(self) -> None:
        """Count and log the answered rows that are not in the spool, when the sender has stopped."""
        rows = self.unstored_rows
        if not rows or self._recent is None:
            return
        self.lost_rows += rows
        fate = "" if self._recent.problem else f", unless the agent starts again while {self._recent.path} remains"
        log.error("lost %s that the spool could not store before the stop%s", count_of(rows, "row"), fate)

    def _choose_route(self, submitted: SubmittedBatch, now_s: float) -> Route:
        batch = submitted.batch
        if not self._may_delay_commits or self.writer.has_batches_of(submitted.producer):
            return Route.DIRECT

        if submitted.wait_s <= 0:
            if self._commit_interval_s <= 0:
                return Route.DIRECT
            if not self._held.has_batches_of(batch) and self._live.can_take(batch, now_s):
                return Route.LIVE
        return Route.HELD if self._held.has_room_for(batch) else Route.DIRECT

    def _take(self, submitted: SubmittedBatch, clock_corrector: ClockCorrector | None, now_s: float) -> None:
        route = self._choose_route(submitted, now_s)
        if route is not Route.DIRECT and clock_corrector is not None:
            try:
                submitted = replace(submitted, batch=clock_corrector.flag_or_correct(submitted.batch))
            except RetryError:
                route = Route.DIRECT  # The writer tries again, and reports why the function waits.

        if route is Route.LIVE:
            self._send_live(submitted, now_s)
        elif route is Route.HELD:
            self._hold(submitted, now_s)
        else:
            self._queue_for_commit(submitted)

    def _send_live(self, submitted: SubmittedBatch, now_s: float) -> None:
        assert self._recent is not None, "without a file, every batch is DIRECT"
        try:
            self._live.add(submitted, self._recent, now_s)
        except RejectError as error:
            self._answer(submitted.token, str(error))
        else:
            self._answer(submitted.token, "")

    def _hold(self, submitted: SubmittedBatch, now_s: float) -> None:
        assert self._recent is not None, "without a file, every batch is DIRECT"
        batch = submitted.batch
        self._last_number += 1
        held = HeldBatch(
            self._last_number,
            batch.stream,
            batch.rows,
            batch.body,
            batch.function,
            batch.function_version,
            batch.priority,
            batch.trace,
            submitted.began_ns,
        )
        self._recent.append([held])
        self._held.add(held, now_s + submitted.wait_s)
        self._answer(submitted.token, "")

    def _queue_for_commit(self, submitted: SubmittedBatch) -> None:
        """Queue a batch behind the held ones of its function, or behind all if they leave no room."""
        function = submitted.batch.function if self._held.has_room_for(submitted.batch) else None
        self.writer.pending += [*self._held.release_all(function), submitted]

    def _answer(self, token: Any, refused: str) -> None:
        self.answered_count += 1
        self._acknowledge(token, refused)

    def _on_resolved(self, token: Any, refused: str) -> None:
        if not isinstance(token, MergedGroup):
            self._answer(token, refused)
            return

        function = token.batches[0].function
        if refused:
            self.lost_rows += token.rows
            problem = f"lost {count_of(token.rows, 'row')} of function {function}: {refused}"
            self._problems.record(f"rejected {function}", problem)
        else:
            self._problems.clear(f"rejected {function}")
        self._held.forget(token)
        self._replace_at_bytes = 0

    def _maintain_file(self, recent: RecentFile, now_s: float) -> None:
        is_due = now_s >= self._retry_file_at_s if recent.problem else recent.size >= self._replace_at_bytes
        if is_due:
            self._replace_file(recent)
            self._retry_file_at_s = now_s + _FILE_RETRY_S

        if recent.problem:
            self._problems.record("recent", recent.problem)
        else:
            self._problems.clear("recent")

    def _replace_file(self, recent: RecentFile) -> None:
        recent.replace([*self._spool.unsaved.list_records(), *self._held.list_batches()])
        self._replace_at_bytes = 2 * recent.size + _FILE_SLACK_BYTES

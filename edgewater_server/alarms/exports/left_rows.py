"""Find the deletions that one destination is owed: a sent row has left the table, and no selected row has its key.

First the ids of the rows that have left are ended, so that one that returns is sent again. Then each key whose records
have all ended is deleted (see `key_queries.py`). Both steps read only the times that have changed.

Guarantees: nothing is deleted before retention's cutoff, in a period that a repair has given up, or while the table may
be incomplete (see `deletion_guards.py`). Many deletions from an empty table wait for `alarms resend`.
"""

import shlex
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa

from edgewater.text.plurals import count_of
from edgewater_server.alarms.definition.config_types import ResultExport
from edgewater_server.alarms.receivers.row_batch import Deletion
from lake.devices.tombstones import TOMBSTONES_POSITION
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.row_regions import find_row_region
from lake.transaction_log.regions import (
    AFTER_ALL,
    BEFORE_ALL,
    EVERYTHING,
    Region,
    Span,
    clip_region,
    intersect_regions,
    merge_spans,
)

from . import deletion_guards as guards
from .erased_keys import list_erased_devices
from .export_source import ExportSource, convert_changes
from .key_queries import KeyQueries, format_deletable
from .row_keys import RowKey
from .sent_records import HOLD_PREFIX, SENT_ROWS, Mark, SentRecords

_UNCONFIRMED_MAX = 100
"""An empty table deletes this many rows without a user's confirmation."""


class DeletionState(msgspec.Struct):
    """What outlasts a restart. It is stored in one transaction with the records.

    Attributes:
        transaction: The last one whose changes are in `unchecked`, or None before the first scan.
        unchecked: The times at which rows may have left without being ended.
        due: The times at which ended rows may lack their deletion.
        uncommitted: The times at which a power loss could take rows back, until the worker has written them again.
        unkeyed: The times at which an earlier release may have sent rows without recording their keys.
        hold: The id of the mark that asks a user to confirm the deletions.
    """

    transaction: int | None = None
    unchecked: Region = ()
    due: Region = ()
    uncommitted: Region = ()
    unkeyed: Region = EVERYTHING
    hold: str | None = None


class DueDeletion(NamedTuple):
    """A deletion, and the `id` and `row_time_us` of each record that its outcome gets."""

    message: Deletion
    records: list[dict[str, str | int]]


class LeftRows:
    """Follows one export for one destination.

    Attributes:
        are_workers_current: Whether the workers have written what the log had a moment ago. The caller sets it.
        has_more: Whether the last call of `find()` has reached its limit.
    """

    def __init__(self, result: ResultExport, state: DeletionState, records: SentRecords) -> None:
        self._result = result
        self._records = records
        self.state = state
        self._doubtful = merge_spans((*state.uncommitted, *records.find_recovered_region(result.table)))
        """The times at which rows may be missing only for now."""
        self._provisional = self._doubtful
        """The rows that were uncommitted at the last call of `find()`. They can leave without a transaction."""
        self._awaits_workers = False
        """Whether rows that can leave are doubtful. Ending the doubt early spares a later deletion the wait."""
        self._replayed_at: int | None = None
        """A transaction at which the workers had caught up."""
        self._checked: tuple[int, bool] | None = None
        """The transaction at the last call of `find()`, and whether any rows were doubtful then."""
        self.are_workers_current = False
        self.has_more = False
        self.problem = ""

    def get_version(self, snapshot: InternalSnapshot) -> object:
        """Return a value that changes whenever deletions that wait may have become possible."""
        if not (self.state.unchecked or self.state.due or self._awaits_workers):
            return None
        return snapshot.transaction, self.are_workers_current

    def find(
        self, queries: KeyQueries, key: RowKey, limit: int, *, appended: Region | None = None, intact: Region = ()
    ) -> list[DueDeletion]:
        """Return the deletions of up to `limit` keys. Those of the previous call must be finished.

        In `intact`, each record has its row in this snapshot.
        With `appended`, the table has changed only there since the previous call, through further uncommitted rows.
        """
        source, state = queries.source, self.state
        snapshot = source.snapshot
        self.has_more = False
        self._note_changes(source, appended)
        if state.hold is None:  # Otherwise `_end_rows()` must notice that the rows are back.
            state.unchecked = _subtract(state.unchecked, intact)
        doubtful = self._update_doubtful(source)

        # Only a transaction, or the end of the doubt, can make a deletion possible that had to wait.
        checked, self._checked = self._checked, (snapshot.transaction, bool(doubtful))
        has_only_grown = appended is not None and not source.is_merged
        if has_only_grown and checked == self._checked and not state.due:
            return []

        doubtful = merge_spans((*doubtful, *guards.find_unwritten_region(snapshot, source.table)))
        if not (state.unchecked or state.due) or not guards.is_whole(snapshot, source.table):
            return []

        kept = clip_region(EVERYTHING, guards.find_cutoff_us(snapshot, source.table))
        deletable = _subtract(kept, guards.find_lost_region(snapshot, source.table))
        allowed = _subtract(deletable, doubtful)
        recomputable = guards.find_recomputable_region(snapshot, source.table)
        condition = format_deletable(allowed, recomputable, list_erased_devices(snapshot))

        region = intersect_regions(state.unchecked, allowed)
        if region and queries.has_keys(region) and not self._end_rows(queries, region, condition):
            return []
        self.problem = ""

        waiting = intersect_regions(intersect_regions(merge_spans((*state.unchecked, *state.due)), deletable), doubtful)
        state.due = merge_spans((*state.due, *region))
        state.unchecked = waiting if waiting and queries.has_keys(waiting) else ()
        return self._find_due(queries, key, condition, limit)

    def _note_changes(self, source: ExportSource, appended: Region | None) -> None:
        snapshot, state = source.snapshot, self.state
        since = state.transaction if state.transaction is not None and state.transaction <= snapshot.transaction else 0
        is_erased = snapshot.progress.get_transaction(*TOMBSTONES_POSITION) > since
        if source.is_view or (source.can_end and (is_erased or not since)):
            changes = EVERYTHING
        else:
            journal = snapshot.journal if source.can_end else snapshot.deletions
            changes = convert_changes(source, journal.find_changes(snapshot.get_source(source.table), since))
        provisional = convert_changes(source, source.provisional)
        if source.can_end:
            changes += self._provisional + provisional if appended is None else convert_changes(source, appended)
        self._provisional = provisional

        state.unchecked = merge_spans((*state.unchecked, *changes))
        if since and snapshot.deletions.find_changes(SENT_ROWS, since):
            state.due = EVERYTHING  # `alarms resend` may have cleared a refused deletion.
        state.transaction = snapshot.transaction

    def _update_doubtful(self, source: ExportSource) -> Region:
        """Return the times whose rows may be missing because workers and steps have not caught up."""
        snapshot = source.snapshot
        uncommitted = convert_changes(source, source.provisional)
        if source.is_view and guards.has_uncommitted_inputs(snapshot, source.table):
            uncommitted = EVERYTHING

        doubtful = self._doubtful
        if not (doubtful and self.are_workers_current):
            self._replayed_at = None
        elif self._replayed_at is None:
            self._replayed_at = snapshot.transaction
        if self._replayed_at is not None and guards.have_steps_passed(source, self._replayed_at):
            doubtful = ()
            self._replayed_at = None

        self._doubtful = merge_spans((*doubtful, *uncommitted))
        self._awaits_workers = source.can_end and bool(self._doubtful)
        provisional = convert_changes(source, guards.find_provisional_results(snapshot, source.table))
        self.state.uncommitted = merge_spans((*self._doubtful, *provisional))
        return doubtful

    def _end_rows(self, queries: KeyQueries, region: Region, condition: str) -> bool:
        """End the rows that have left `region`. Return False if that needs a user's confirmation."""
        table, receiver, state = self._result.table, self._result.receiver, self.state
        ends = queries.find_ends(region, condition=condition)
        count = sum(ends["keyed"].to_pylist())
        answers = [] if state.hold is None else queries.list_answers(state.hold)
        if answers:  # A new row has ended those that left at its time.
            count += queries.find_left_keys(region, condition, AFTER_ALL).num_rows
        is_answered = Mark.RELEASED in answers or Mark.KEPT in answers

        if count > _UNCONFIRMED_MAX and not is_answered and (answers or queries.is_table_empty()):
            if not answers:
                state.hold = f"{HOLD_PREFIX}{queries.source.snapshot.transaction}"
                self._records.add_marks(table, receiver, pa.table({"id": [state.hold]}), Mark.HELD)
            self.problem = _describe_hold(self._result, count)
            return False

        if answers and not is_answered:  # The rows are back.
            self._records.add_marks(table, receiver, pa.table({"id": [state.hold]}), Mark.RELEASED)
        self._records.add_marks(table, receiver, ends, Mark.ENDED)
        if Mark.KEPT in answers:
            keys = queries.find_left_keys(region, condition, AFTER_ALL)["row_key"].to_pylist()
            records = queries.find_deletions(region, keys)["records"].combine_chunks().flatten()
            self._records.add_marks(table, receiver, pa.Table.from_struct_array(records), Mark.COVERED)
        state.hold = None
        return True

    def _find_due(self, queries: KeyQueries, key: RowKey, condition: str, limit: int) -> list[DueDeletion]:
        state = self.state
        if not (state.due and queries.has_ends(state.due)):
            state.due = ()
            return []

        count = limit + 1
        while True:
            left = queries.find_left_keys(state.due, condition, count)
            deletions, unfinished = _confirm_deletions(queries, key, left, state.due)
            if deletions or left.num_rows < count:
                break
            count *= 8  # All of these keys have other rows.

        self.has_more = left.num_rows == count or len(deletions) > limit
        if not self.has_more:
            # These times are read once more, since a deletion may get no answer and a selected row may go unsent.
            state.due = find_row_region(unfinished, "row_time_us", None)
        return deletions[:limit]


def build_deletion(group: Mapping[str, Any]) -> DueDeletion:
    """Convert a row of `KeyQueries.find_deletions()`."""
    fields = {"device": group["row_device"] or "", **msgspec.json.decode(group["row_fields"] or "{}")}
    return DueDeletion(Deletion(group["id"], group["row_key"], fields), group["records"])


def _confirm_deletions(
    queries: KeyQueries, key: RowKey, left: pa.Table, region: Region
) -> tuple[list[DueDeletion], pa.Table]:
    """Return the deletions of the `left` keys that no other row has, and the part of `left` without a live record."""
    keys = left["row_key"].to_pylist()
    if not keys:
        return [], left

    # A key from before an edit may lack the time although the present one has it.
    has_columns = any(text.startswith("{") for text in keys)
    groups = queries.find_deletions(EVERYTHING if has_columns else region, keys).to_pylist()
    selected: set[str] = set()
    if groups and key.columns:
        rows = queries.read_key_columns(region if key.has_time else EVERYTHING, key.columns)
        selected = set(key.encode(rows).to_pylist())

    deletions = [build_deletion(group) for group in groups if group["row_key"] not in selected]
    unfinished = {group["row_key"] for group in groups}
    return deletions, left.filter(pa.array([text in unfinished for text in keys]))


def _subtract(region: Region, other: Region) -> Region:
    starts = [BEFORE_ALL, *(span.end for span in other)]
    ends = [*(span.start for span in other), AFTER_ALL]
    gaps = (Span(start, end) for start, end in zip(starts, ends, strict=True) if start < end)
    return tuple(part for gap in gaps for part in clip_region(region, gap.start, gap.end))


def _describe_hold(result: ResultExport, count: int) -> str:
    command = f"edgewater alarms resend {shlex.quote(result.receiver)}"
    return (
        f"{result.table} was found empty, so {count_of(count, 'deletion')} for [to.{result.receiver}] wait; send them "
        f"with `{command}`, or let the receiver keep its rows with `{command} --discard`"
    )

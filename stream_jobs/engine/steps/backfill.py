"""Count how far a step is in a backfill, which is any backlog that takes it more than a few seconds.

The counts are stored with the progress of each slot, so they survive a restart and add up over the processes of a job.
They include the key with the most unread rows, because parts follow the order of time, so its burst delays all keys.

Limits: rows that arrive during a backfill are added to its total at the next count, after _RECOUNT_INTERVAL_S or more.
"""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import pyarrow as pa
from msgspec.structs import replace

from edgewater.errors import quote_value
from edgewater.system.clock import Clock
from lake.derived.horizons import find_lost_horizon, read_retentions
from lake.snapshots.progress import SLOTS, Backfill, KeyBacklog, Progress
from lake.transaction_log.regions import EVERYTHING, clip_region

from .backlog import read_step_progress
from .feeding import find_unread_region
from .history import History
from .key_indexes import KeyQueue
from .row_labels import KEY, TIME
from .step_input import StepInput

_FIRST_COUNT_AFTER_S = 2.0
_RECOUNT_INTERVAL_S = 30.0
_COUNTING_SHARE = 0.02


class _UnreadRows(NamedTuple):
    by_slot: Counter[int]
    by_key: Counter[str]
    """Has only the rows of the periods in which a key has the most of its slot, so it stays small with many keys."""


class _LargestKey(NamedTuple):
    label: str
    slot: int
    other_rows: int
    """The other unread rows of its slot at the last count."""


class BackfillCounter:
    """The counts of the slots in `stored`. `by_slot` has those that are to be stored next."""

    def __init__(self, clock: Clock, stored: Mapping[int, Progress]) -> None:
        self.by_slot = {slot: progress.backfill for slot, progress in stored.items() if progress.backfill}
        self._clock = clock
        self._slots = frozenset(stored)
        self._restart()

    def _restart(self) -> None:
        self._started_s = self._clock.monotonic_s()
        self._count_at_s = self._started_s + (0 if self.by_slot else _FIRST_COUNT_AFTER_S)
        self._fed_rows = 0
        self._done: Counter[int] = Counter()
        self._left: Counter[int] | None = None
        self._largest: _LargestKey | None = None

    def update(
        self, source: StepInput, fed_rows: Counter[int], histories: Mapping[str, History], pending: KeyQueue
    ) -> None:
        """Account for a pass that has processed `fed_rows` by slot, and after which `pending` have unread rows."""
        if not pending:
            self._finish(source)
            return

        self._fed_rows += fed_rows.total()
        self._done += fed_rows
        if self._left is not None:
            self._left -= fed_rows
        if self._clock.monotonic_s() >= self._count_at_s:
            self._count(source, {key: histories[key] for key in pending})
        if self._left is None:
            return  # The backlog has not lasted long enough to be counted.

        row_s = (self._clock.monotonic_s() - self._started_s) / max(1, self._fed_rows)
        left_s = round(row_s * self._left.total())
        self.by_slot = {
            slot: Backfill(self._done[slot], total, left_s) for slot, total in (self._done + self._left).items()
        }

        # Counting each key's rows would slow down every pass, so the rows of its slot are taken to be its own.
        largest = self._largest
        if largest is not None and (rows := self._left[largest.slot] - largest.other_rows) > 0:
            self.by_slot[largest.slot] = replace(self.by_slot[largest.slot], largest=KeyBacklog(largest.label, rows))

    def _count(self, source: StepInput, pending: Mapping[str, History]) -> None:
        started_s = self._clock.monotonic_s()
        left, by_key = _count_unread_rows(source, pending)
        if self._left is None:
            # The rows since the last checkpoint are read again after a restart, so only the stored total still holds.
            for slot, stored in self.by_slot.items():
                self._done[slot] = max(self._done[slot], stored.total - left[slot])
        self._left = left

        self._largest = None
        if by_key:
            key, rows = by_key.most_common(1)[0]
            slot = pending[key].slot
            self._largest = _LargestKey(_label_key(source.step.key, key), slot, left[slot] - rows)

        now_s = self._clock.monotonic_s()
        self._count_at_s = now_s + max(_RECOUNT_INTERVAL_S, (now_s - started_s) / _COUNTING_SHARE)

    def _finish(self, source: StepInput) -> None:
        """Drop the counts, unless they are still part of the total of a backfill that goes on in other slots."""
        if self.by_slot and self._is_running_elsewhere(source):
            self.by_slot = {slot: Backfill(counts.total, counts.total) for slot, counts in self.by_slot.items()}
        else:
            self.by_slot = {}
        self._restart()

    def _is_running_elsewhere(self, source: StepInput) -> bool:
        for slot in {*range(SLOTS)} - self._slots:
            progress = source.snapshot.progress.read_progress(source.step.id, slot) or Progress()
            if progress.backfill and progress.backfill.done < progress.backfill.total:
                return True
        return False


def count_rerun_rows(source: StepInput) -> int:
    """Return the number of input rows whose results retention has not frozen."""
    if source.plan.missing or source.plan.full_refresh_reason:
        return 0
    retentions = read_retentions(source.snapshot.progress, source.plan.tables)
    horizon = max(read_step_progress(source).horizon, find_lost_horizon(source.plan, retentions))

    total = 0
    for rows in map(source.select, source.split(clip_region(EVERYTHING, horizon))):
        total += source.query(f"SELECT count(*) FROM ({rows})")[0][0].as_py()  # noqa: S608 - names are quoted
    return total


def _label_key(columns: Sequence[str], key: str) -> str:
    return ", ".join(
        f"{column} = {quote_value(value)}" for column, value in zip(columns, json.loads(key), strict=False)
    )


def _count_unread_rows(source: StepInput, keys: Mapping[str, History]) -> _UnreadRows:
    starts = {key: history.resume for key, history in keys.items() if history.resume is not None}
    bounds = pa.table({"key": [*starts], "start": [*starts.values()], "slot": [keys[key].slot for key in starts]})

    counts = _UnreadRows(Counter(), Counter())
    for rows in map(source.select, source.split(find_unread_region(source, keys, starts))):
        by_key = f"""SELECT starts.slot, starts.key, count(*) AS unread FROM ({rows}) input
            JOIN "edgewater starts" starts
            ON input."{KEY}" = starts.key AND input."{TIME}" >= starts.start GROUP BY 1, 2"""  # noqa: S608
        sql = f"""SELECT slot, sum(unread)::BIGINT AS total, arg_max(key, unread) AS key, max(unread) AS key_rows
            FROM ({by_key}) GROUP BY 1"""  # noqa: S608
        for row in source.query(sql, starts=bounds).to_pylist():
            counts.by_slot[row["slot"]] += row["total"]
            counts.by_key[row["key"]] += row["key_rows"]
    return counts

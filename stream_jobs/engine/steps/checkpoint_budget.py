"""Decide when a stateful step stores the checkpoints of its changed keys."""

from edgewater.limits import KIB, MIB
from edgewater.system.clock import Clock
from lake.snapshots.progress import SLOTS
from stream_jobs.jobs.state_store import StateEntries

CHECKPOINT_INTERVAL_S = 300.0
CHECKPOINT_BYTES_PER_DAY = 256_000_000
_BURST_BYTES = MIB
_COMMIT_BYTES = 12 * KIB
"""About what a checkpoint costs besides its entries: a Parquet file, a Delta commit and the progress of all slots."""
_UNSAVED_BYTES_MAX = 64 * MIB
_UNSAVED_ROWS_MAX = 200_000
"""This many rows get a checkpoint outside the budget. That bounds the replay after a crash, and the work of a stop."""


class CheckpointBudget:
    """The share of a step's daily bytes for `slot_count` slots.

    Attributes:
        unsaved_rows: How many rows have been fed since the last checkpoint.
        unsaved_bytes: The size of the states of a step with a codec that are encoded, but not stored.
    """

    def __init__(self, clock: Clock, slot_count: int, *, has_codec: bool) -> None:
        self.unsaved_rows = 0
        self.unsaved_bytes = 0
        self._clock = clock
        self._slot_count = slot_count
        self._has_codec = has_codec
        self._saved_s = self._credited_s = clock.monotonic_s()
        self._credit_bytes = float(_BURST_BYTES)

    def is_due(self, *, has_progress: bool, has_results: bool, is_backfill: bool) -> bool:
        now_s = self._clock.monotonic_s()
        earned = (now_s - self._credited_s) * CHECKPOINT_BYTES_PER_DAY / 86_400 * self._slot_count / SLOTS
        self._credit_bytes = min(self._credit_bytes + earned, _BURST_BYTES)
        self._credited_s = now_s

        if not has_progress:
            return False
        if self._has_many_unsaved_rows or self.unsaved_bytes > _UNSAVED_BYTES_MAX:
            return True

        is_wanted = (has_results and not self._has_codec) or now_s >= self._saved_s + CHECKPOINT_INTERVAL_S
        return (is_wanted or is_backfill) and self._credit_bytes > 0

    def charge(self, entries: StateEntries) -> None:
        """Note that a checkpoint with these entries has been committed."""
        if not self._has_many_unsaved_rows:
            self._credit_bytes -= _COMMIT_BYTES + sum(map(len, entries)) + sum(map(len, entries.values()))
        self.unsaved_rows = self.unsaved_bytes = 0
        self._saved_s = self._clock.monotonic_s()

    @property
    def _has_many_unsaved_rows(self) -> bool:
        """A state with a codec can have megabytes, so only the budget decides when that is stored."""
        return self.unsaved_rows >= _UNSAVED_ROWS_MAX and not self._has_codec

"""Decide when the alarm service commits, and store its rows and its state in one transaction.

A restore leaves a mark in the lake, by which the service recognizes the state of a backup.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Protocol

import msgspec
import pyarrow as pa

from edgewater.system.clock import Clock
from edgewater_server.alarms.exports.destination_export import ROWS_MAX
from edgewater_server.alarms.thresholds.position_removal import plan_position_removal
from lake.commits import Commits
from lake.snapshots.progress import ProgressStore
from lake.stores.object_store_url import is_url
from lake.tables.own_tables import RESTORED_POSITION
from lake.tables.schema import ALARMS_JOB
from stream_jobs.jobs.state_store import StateEntries, StateStore

from .tracking.table import get_change_time

_EXPORT_SAVE_INTERVAL_S = 60.0
_REFUSAL_SAVE_INTERVAL_S = 5.0
"""The status reports a refused row only once it is stored, because `alarms resend` cannot find it before."""
_ROUTINE_SAVE_INTERVAL_S = 600.0
"""Threshold state can be rebuilt from the readings after a crash, so it is rarely worth a commit of its own."""
_BILLED_SAVE_INTERVAL_S = 3600.0
"""The same for an object store, where requests are billed."""


class StatefulPart(Protocol):
    """A part of the service whose state is stored with the alarms."""

    @property
    def is_changed(self) -> bool:
        """Whether there is state that must be stored now."""

    def take_changes(self) -> dict[str, StateEntries]:
        """Return the state to store, by step name."""


class SavedState:
    """The alarm service's state in `lake`. `first_run_at` is when alarms were first evaluated there.

    `follows_crash` is true from `load()` until the first commit if the service before this one did not stop in order.
    A backup of a running service does not count as a crash.
    """

    def __init__(self, lake: Commits, clock: Clock, now: datetime) -> None:
        self.store = StateStore(lake, ALARMS_JOB)
        self.first_run_at = now
        self.follows_crash = False
        self.is_stopping = False
        self._lake = lake
        self._restore_mark = 0
        self._has_committed = False
        self._clock = clock
        self._routine_s = _BILLED_SAVE_INTERVAL_S if is_url(lake.location) else _ROUTINE_SAVE_INTERVAL_S
        self._changed_at = now
        self._saved_at_s = 0.0
        self._committed_transaction: int | None = None

    def load(self) -> Mapping[tuple[str, str], StateEntries]:
        """Return the stored entries of all parts."""
        stored = self.store.load()
        if first_run_at := stored["process", "began"].get("began"):
            self.first_run_at = msgspec.msgpack.decode(first_run_at)
        if changed_at := stored["process", "changed"].get("changed"):
            self._changed_at = max(self._changed_at, msgspec.msgpack.decode(changed_at))

        self._restore_mark = read_restore_mark(self._lake)
        was_running = stored["process", "running"].get("running") == msgspec.msgpack.encode(self._restore_mark)
        self.follows_crash = was_running and not self._has_committed
        return stored

    @property
    def needs_fencing(self) -> bool:
        """Whether the state is from another writer's transaction. Committing it again fences that writer."""
        return self._committed_transaction != self.store.transaction

    def advance_change_time(self, now: datetime) -> datetime:
        """Return the time that orders the partial rows of messages and calls. It does not go back with the clock."""
        self._changed_at = get_change_time(self._changed_at, now)
        return self._changed_at

    def is_save_due(self, parts: Sequence[StatefulPart], delivered_rows: int, *, has_refusals: bool) -> bool:
        """Return True if a commit is needed even without new events. `delivered_rows` are exported, but unrecorded."""
        if any(part.is_changed for part in parts) or delivered_rows >= ROWS_MAX:
            return True

        unsaved_s = self._clock.monotonic_s() - self._saved_at_s
        if has_refusals:
            return unsaved_s > _REFUSAL_SAVE_INTERVAL_S
        return unsaved_s > (_EXPORT_SAVE_INTERVAL_S if delivered_rows else self._routine_s)

    def commit(
        self,
        appends: dict[str, pa.Table],
        state: dict[str, StateEntries],
        kept_positions: Mapping[str, list[str]] | None,
    ) -> None:
        """Store rows by table and state by step. With `kept_positions`, delete those of the other sessions."""
        encode = msgspec.msgpack.encode
        process = {"began": encode(self.first_run_at), "changed": encode(self._changed_at)}
        process["running"] = encode(None if self.is_stopping else self._restore_mark)
        removal = partial(plan_position_removal, kept_positions) if kept_positions else None

        self._committed_transaction = None  # If this commit fails, no pass succeeds before one has committed.
        self.store.commit(appends, state | {"process": process}, removal)
        self._saved_at_s = self._clock.monotonic_s()
        self._has_committed = True
        self.follows_crash = False
        self._committed_transaction = self.store.transaction


def mark_restored(lake: Commits) -> None:
    """Record that the lake is a restored copy, whose requests and people's values are out of date."""
    lake.write({}, [ProgressStore(lake.storage, lake.list_positions()).update_state(*RESTORED_POSITION, b"")])


def read_restore_mark(lake: Commits) -> int:
    """Return a number that grows with each restore of the lake, or 0. The service stores the one that it has seen."""
    position = lake.list_positions().get(RESTORED_POSITION)
    return 0 if position is None else position.transaction

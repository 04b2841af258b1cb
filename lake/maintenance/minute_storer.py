"""Replace an automatic view of `readings_1m` (see `tables/minute_view.py`) by the table, once that is needed.

It is needed if retention keeps minutes longer than readings, or if readings are dense (see `reading_density.py`). The
leader begins the rebuild, and finishes it even if another process leads by then (see `rebuild_claim.py`).

Guarantees: the switch is one transaction. Until it is published, readings stay as long as their minutes should (see
`MaintenanceContext.read_ages()`). After `kill -9`, the next leader begins again.

Limits: a step aggregates one group of files. Only the last one is not throttled, because it must overtake the writers.
After a failure, or while the disk lacks room, the next attempt waits for a time that doubles up to `_PAUSE_S_MAX`.
"""

import shutil
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from edgewater.errors import EdgewaterError, FencedError
from edgewater.limits import MIB
from edgewater.protocol.streams import MINUTES, READINGS
from edgewater.status.notices import Notice
from edgewater.system.backoff import Backoff
from edgewater.text.units import format_size
from lake.compaction.retention_policy import minutes_outlive_readings
from lake.maintenance.file_replacement import MaintenanceContext
from lake.maintenance.reading_density import DensityWatch
from lake.maintenance.rebuild_claim import CLAIM_POSITION, RebuildClaim, read_claim
from lake.stores.storage import to_retry_error
from lake.tables.minute_view import is_automatic_view

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.user_transactions.minute_rebuild import MinuteRebuild

_FIRST_PAUSE_S = 60.0
_PAUSE_S_MAX = 3600.0
_RENEWAL_INTERVAL_S = 60.0
_SPARE_BYTES_MAX = 1024 * MIB
"""A rebuild leaves as much room as it takes, up to this, for the log, new rows and merges."""


class MinuteStorer:
    """Decides on the switch, and does it in steps. It is not thread-safe.

    Attributes:
        notices: Why the minutes are not stored, although they are needed.
    """

    def __init__(self, context: MaintenanceContext, lake: Commits) -> None:
        self.notices: list[Notice] = []
        self._context = context
        self._lake = lake
        self._density = DensityWatch(context, lake)
        self._rebuild: MinuteRebuild | None = None
        self._claimed_staging: str | None = None
        self._renewal_due_s = 0.0
        self._due_s = float("-inf")
        self._pauses = Backoff(_FIRST_PAUSE_S, _PAUSE_S_MAX)

    @property
    def is_rebuilding(self) -> bool:
        return self._rebuild is not None

    def step(self, rest: Callable[[], None]) -> str | None:
        """Store some minutes if they are needed, and describe that. Raise RejectError or RetryError on failure."""
        context = self._context
        is_automatic = context.coordinator.poll_state(lambda log_state: is_automatic_view(log_state.chains))
        if not (is_automatic and context.policy.stores_minutes and context.policy.has_valid_ages()):
            self._cancel()
            self.notices = []
            return None
        if context.clock.monotonic_s() < self._due_s:
            return None
        if not (self.is_rebuilding or self._is_needed()):
            self.notices = []
            return None

        try:
            return self._work(rest)
        except FencedError:
            self._cancel()
            return None  # Another process has taken over.
        except EdgewaterError as error:
            self._postpone(f"the last attempt failed: {error}", self._pauses.next_s())
            raise
        except BaseException:
            self._cancel()
            raise

    def _is_needed(self) -> bool:
        return self._context.report.elected and (self._holds_up_retention() or self._density.measure().is_dense)

    def _holds_up_retention(self) -> bool:
        return minutes_outlive_readings(self._context.policy.retention_s)

    def _work(self, rest: Callable[[], None]) -> str | None:
        if not self.is_rebuilding and not self._may_begin():
            return None
        if shortage := self._describe_shortage():
            # Only a rebuild that has begun is costly to repeat.
            self._postpone(shortage, self._pauses.next_s() if self.is_rebuilding else _FIRST_PAUSE_S)
            return None

        from lake.user_transactions.minute_switch import MinuteSwitch  # It loads DuckDB.

        switch = MinuteSwitch(self._lake)
        if self._rebuild is None:
            snapshot = self._lake.snapshot(held=False, merged=False)
            if not (snapshot.minutes_are_view and is_automatic_view(snapshot.positions)):
                return None
            self._rebuild = switch.begin_rebuild(snapshot)
            self._renewal_due_s = float("-inf")
        rebuild = self._rebuild
        self.notices = []

        def renew_and_rest() -> None:
            self._renew_claim(rebuild.decision.staging)
            rest()

        self._renew_claim(rebuild.decision.staging)
        if rebuild.advance(renew_and_rest):
            return f"{MINUTES}: computed the minutes of {rebuild.rows_done:,} readings; more follow"

        self._rebuild = None  # From here on, only the outcome of the commit decides on its files.
        number = switch.finish_rebuild(rebuild)
        cause = "retention keeps them longer than readings" if self._holds_up_retention() else "readings are dense"
        return f"{MINUTES}: the minutes are stored from now on, because {cause}, transaction {number}"

    def _may_begin(self) -> bool:
        """Return True if this process leads, and no other is rebuilding. The files of a dead one become orphans."""
        coordinator = self._context.coordinator
        claim = coordinator.poll_state(lambda log_state: read_claim(log_state.chains))
        if claim is not None and self._is_taken(claim):
            self.notices = []
            return False
        if not coordinator.try_acquire_lease():
            return False

        if claim is not None:
            coordinator.give_up(claim.staging)
        return True

    def _is_taken(self, claim: RebuildClaim) -> bool:
        return claim.staging != self._claimed_staging and claim.holds(self._context.clock.time_us())

    def _renew_claim(self, staging: str) -> None:
        """Write the claim if that is due. Raise FencedError if another process has it."""
        clock = self._context.clock
        if clock.monotonic_s() < self._renewal_due_s:
            return

        store = self._context.read_progress()  # This comes first, so that a claim made after it rejects the update.
        claim = self._context.coordinator.read_state(lambda log_state: read_claim(log_state.chains))
        if claim is not None and self._is_taken(claim):
            raise FencedError(f"another process is storing {MINUTES}")

        self._claimed_staging = staging
        state = msgspec.json.encode(RebuildClaim.create(staging, clock.time_us()))
        self._lake.write({}, [store.update_state(*CLAIM_POSITION, state)])
        self._renewal_due_s = clock.monotonic_s() + _RENEWAL_INTERVAL_S

    def _describe_shortage(self) -> str | None:
        """Say how much room the rest of the rebuild lacks, or return None if it fits. An object store has room."""
        storage = self._context.storage
        if storage.options() is not None:
            return None

        rows_done = 0 if self._rebuild is None else self._rebuild.rows_done
        rows = self._lake.snapshot(held=False, merged=False).rows(READINGS) - rows_done
        table_bytes = self._density.measure().estimate_bytes(rows)
        needed_bytes = table_bytes + min(table_bytes, _SPARE_BYTES_MAX)
        try:
            free_bytes = shutil.disk_usage(storage.location("")).free
        except OSError as error:
            raise to_retry_error(error, "measuring the lake's free space") from error

        if free_bytes >= needed_bytes:
            return None
        return f"that needs {format_size(needed_bytes)} on the lake's disk, which has {format_size(free_bytes)} free"

    def _postpone(self, cause: str, pause_s: float) -> None:
        self._due_s = self._context.clock.monotonic_s() + pause_s
        if self._holds_up_retention():
            text = (
                f"readings are kept beyond their retention until their minutes are stored in {MINUTES}, but {cause}; "
                f"if this lasts, make room, or give {READINGS} and {MINUTES} the same age in `retention`"
            )
            self.notices = [Notice(level="warning", kind="retention", name=MINUTES, text=text)]
        else:
            text = f"readings are dense, so storing their minutes in {MINUTES} would speed up queries, but {cause}"
            self.notices = [Notice(level="note", kind="disk", name=MINUTES, text=text)]
        self._cancel()

    def _cancel(self) -> None:
        rebuild, self._rebuild = self._rebuild, None
        if rebuild is not None:
            rebuild.discard()

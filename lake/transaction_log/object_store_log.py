"""The transaction log in an object store, read with as few requests as possible.

Guarantees: `refresh()` and the steps that make an append safe are those of `TransactionLog`. `poll()` returns a state
that `refresh()` has returned before, so its caller is in the position of a process that was paused after reading.

Limits: the state from `poll()` lacks at most the last minute of other machines' records (`stores/polling.py`).
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, cast

from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from lake.stores import paths
from lake.stores.polling import INTERVAL_MIN_S, PollSchedule
from lake.stores.storage import Storage
from lake.transaction_log.log import TransactionLog
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import Lease, RecordBody

if TYPE_CHECKING:
    from lake.stores.object_store import ObjectStorage

_RECENT_S = 5.0


def open_transaction_log(
    storage: Storage, parameters: LakeParameters, clock: Clock, writer: str, *, polls: bool
) -> TransactionLog:
    """Return the kind of log that suits `storage`. Without `polls`, and in a directory, `poll()` is `refresh()`."""
    if storage.options() is None:
        return TransactionLog(storage, parameters, clock, writer)
    return _ObjectStoreLog(cast("ObjectStorage", storage), parameters, clock, writer, polls=polls)


class _ObjectStoreLog(TransactionLog):
    def __init__(
        self, storage: ObjectStorage, parameters: LakeParameters, clock: Clock, writer: str, *, polls: bool
    ) -> None:
        super().__init__(storage, parameters, clock, writer)
        self._object_storage = storage
        self._polls = polls
        self._schedule = PollSchedule(storage.location(paths.TRANSACTIONS), clock)
        self._is_verified = False
        """False during a refresh, and so after a failed one, whose records may not be part of the log."""
        self._has_unannounced_records = False

    def refresh(self) -> LogState:
        published = self.state.published_through
        is_expected = self._schedule.is_signalled() or not self._is_verified
        self._is_verified = False
        with self._schedule.check():
            super().refresh()
        self._is_verified = True

        if self.state.published_through != published and not is_expected:
            self._schedule.speed_up()
        return self.state

    def poll(self) -> LogState:
        schedule = self._schedule
        if not self._polls or not self._is_verified or schedule.is_signalled():
            return self.refresh()

        # A pending commit is about to be published, and somebody may be waiting for that.
        is_hurried = bool(self.state.pending)
        is_due = schedule.is_older_than(INTERVAL_MIN_S) if is_hurried else schedule.is_poll_due()
        if not is_due:
            return self.state

        with schedule.check():
            if self._has_later_records():
                return self.refresh()
        if not is_hurried:
            schedule.slow_down()
        return self.state

    def set_urgent(self, is_urgent: bool) -> None:
        self._schedule.is_urgent = is_urgent

    def _has_later_records(self) -> bool:
        # A GET of the next record would not do: it is also missing once it has been cleaned. The last record never is.
        number = self.state.number
        names = self._object_storage.list_after(paths.TRANSACTIONS, paths.transaction_path(number))
        return max(paths.parse_record_numbers(names), default=0) > number

    def confirm(self) -> None:
        if self._polls:
            self.refresh()

    def is_recent(self) -> bool:
        return self._is_verified and not (self._schedule.is_older_than(_RECENT_S) or self._schedule.is_signalled())

    def add(self, body: Callable[[LogState], RecordBody | None], point: str) -> tuple[int, str | None] | None:
        def note_kind(log_state: LogState) -> RecordBody | None:
            record_body = body(log_state)
            if record_body is not None and not isinstance(record_body, Lease):
                self._has_unannounced_records = True
            return record_body

        try:
            with self._schedule.check():
                return super().add(note_kind, point)
        except BaseException:
            self._is_verified = False  # Our record may be in the log.
            raise

    def announce(self) -> None:
        if self._has_unannounced_records:
            self._has_unannounced_records = False
            self._schedule.signal()

    def _delete_records(self, record_paths: list[str]) -> None:
        # The order does not matter: readers and writers recognize the cleaned range by the checkpoints alone.
        if record_paths:
            crash_point("lake.clean.before_unlink")
            self._object_storage.delete_many(record_paths)

    def _checkpoints(self) -> tuple[int, int]:
        cleaned, highest = super()._checkpoints()
        self._checkpoint = max(self._checkpoint, highest)
        return cleaned, highest

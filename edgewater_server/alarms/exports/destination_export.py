"""Scan the table of an export for one destination, queue its rows and deletions, and record the answers.

Limits: ROWS_MAX rows are queued for each address, or about BYTES_MAX of a table with arrays or bytes. After a scan that
has found all new rows, it pauses nine times as long, but at most a minute. A scan of appended rows costs only as much
as those rows, so it neither waits for a pause nor causes one.
"""

import logging
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import EdgewaterError, RejectError
from edgewater.protocol.time_units import datetime_to_us
from edgewater.settings.secret_references import resolve_secret
from edgewater.system.clock import Clock
from edgewater.system.pacing import compute_period_s
from edgewater_server.alarms.definition.config_types import FIELD, Receiver, ResultExport
from edgewater_server.alarms.delivery.outbox import NotificationOutbox
from edgewater_server.alarms.receivers.destinations import Destination
from edgewater_server.alarms.receivers.kept_connection import KeptConnection
from edgewater_server.alarms.receivers.notification import SENT, Notification
from edgewater_server.alarms.receivers.row_batch import RowBatch, build_message, takes_batches
from lake.names.references import is_missing_name_error
from lake.output.output_formats import list_json_columns
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.row_limits import limit_rows_by_bytes

from .backlog import Backlog
from .changes import Changes, ChangeScanner
from .left_rows import DeletionState, DueDeletion
from .recent_rate import RecentRateMeter
from .refusals import REFUSED_DELETION
from .row_queries import build_export_query
from .sent_records import DEVICE_COLUMN, ID_COLUMN, KEY_COLUMN, RECORDED_COLUMNS, TIME_COLUMN, Mark, SentRecords
from .unsent_rows import Checkpoint

_log = logging.getLogger("edgewater.alarms")

ROWS_MAX = 20_000
BYTES_MAX = 32_000_000
_RECOUNT_S = 10.0
"""While rows are queued for this long, the backlog is counted without a scan."""


class Turns:
    """Lets one export of a table at a time queue rows for a destination, because several may select the same row."""

    def __init__(self) -> None:
        self._lines = defaultdict[tuple[str, Destination], list[object]](list)

    def ask(self, table: str, destination: Destination, export: object) -> bool:
        """Put the export in line, and return True if it is the first."""
        line = self._lines[table, destination]
        if export not in line:
            line.append(export)
        return line[0] is export

    def leave(self, table: str, destination: Destination, export: object) -> None:
        """Remove the export from the line, if it is there."""
        line = self._lines[table, destination]
        if export in line:
            line.remove(export)


class DestinationExport:
    """Exports one table to one destination, and adds the outcomes to `records`."""

    def __init__(
        self,
        result: ResultExport,
        destination: Destination,
        records: SentRecords,
        turns: Turns,
        clock: Clock,
        unsent_from_s: float,
        checkpoint: Checkpoint | None,
        deletion_state: DeletionState,
    ) -> None:
        self._clock = clock
        self._result = result
        self._destination = destination
        self._records = records
        self.scanner = ChangeScanner(result, destination, records, checkpoint, deletion_state)
        self.unsent = self.scanner.unsent
        self._scanned_version: object = None
        self._turns = turns
        self.connection = KeptConnection()
        self._rate_meter = RecentRateMeter(result)
        self._queued = pa.table({})
        """The RECORDED_COLUMNS of the last scan's rows."""
        self._deletions: list[DueDeletion] = []
        self._waiting_deletions: dict[int, None] = {}
        """The positions of the deletions without an outcome, in order."""
        self._batch: Notification | None = None
        self.waiting_rows = 0
        """How many rows and deletions of the last scan have no outcome yet."""
        self.backlog = Backlog()
        self._counted_version: object = None
        self._recount_s = 0.0
        self._due_s = 0.0
        self._queued_from_s = unsent_from_s
        self.unread_from_s = unsent_from_s
        """The rows before this time are sent or queued, so that retention may delete them."""
        self.destination_count = 1
        self.problem = ""

    @property
    def unsent_from_s(self) -> float:
        return self._queued_from_s if self.waiting_rows else self.unread_from_s

    @property
    def is_sending(self) -> bool:
        """Whether the next scan waits for the answers to the last one."""
        return bool(self.waiting_rows) or self._batch is not None

    def enqueue_rows(self, snapshot: InternalSnapshot, messages: NotificationOutbox, now: datetime) -> None:
        if self._batch is not None and self._batch.id not in messages.waiting[self._destination]:
            messages.add(self._batch)  # The last attempt has made way for alarms.

        if self.unsent.has_deleted_outcomes(snapshot):
            self._scanned_version = None

        started_s = self._clock.monotonic_s()
        table = self._result.table
        state = self.scanner.get_version(snapshot)
        if state == self._scanned_version and not self.problem:
            self.unread_from_s = now.timestamp()
        if self.is_sending:
            self._recount(snapshot, state)
            return
        if state == self._scanned_version or self._is_paused(snapshot):
            self._leave_line()
            return
        if not self._turns.ask(table, self._destination, self):
            return

        try:
            limit = limit_rows_by_bytes(snapshot, table, ROWS_MAX, BYTES_MAX)
            addresses = (messages.book[key] for key in messages.book.list_current(self._result.receiver))
            changes = self.scanner.scan(snapshot, _list_placeholders(addresses), limit, datetime_to_us(now))
        except RejectError as error:
            is_warning = is_missing_name_error(snapshot, build_export_query(self._result), error)
            reason = str(error).partition("\n")[0]  # The other lines show our query, which the user has not written.
            self.problem = "" if is_warning else f"results of {table} for [to.{self._result.receiver}]: {reason}"
            changes = Changes()
        else:
            self.problem = ""
            self._note_count(self.unsent.backlog + len(changes.deletions), state, started_s)
        is_complete = changes.is_complete
        if not self.problem:
            self._advance_times(changes.rows, is_complete, now.timestamp())
        self._scanned_version = self.scanner.get_version(snapshot) if is_complete else None
        if is_complete and (self.problem or self.unsent.appended is None):
            self._due_s = started_s + compute_period_s(self._clock.monotonic_s() - started_s)
        self._queue(changes, messages, now)
        if not self.waiting_rows:
            self._leave_line()

    def has_unscanned_changes(self, snapshot: InternalSnapshot) -> bool:
        """Return True if there may be new rows, and no pause holds back their scan."""
        return self.scanner.get_version(snapshot) != self._scanned_version and not self._is_paused(snapshot)

    def _is_paused(self, snapshot: InternalSnapshot) -> bool:
        return self._clock.monotonic_s() < self._due_s and not self.unsent.has_only_appends(snapshot)

    def find_waiting_deletion(self) -> str:
        """Return the key of the first deletion without an outcome, or ""."""
        return next((self._deletions[position].message.key for position in self._waiting_deletions), "")

    def update_rate(self, snapshot: InternalSnapshot, messages: NotificationOutbox, now: datetime) -> None:
        if self._batch is not None and self._batch.rows is not None:
            receiver = messages.book[self._destination]
            self._batch.rows.recent_rate = self._rate_meter.measure(snapshot, receiver, datetime_to_us(now))

    def _recount(self, snapshot: InternalSnapshot, version: object) -> None:
        """Count the rows that have arrived while a slow or failing destination keeps the next scan waiting."""
        started_s = self._clock.monotonic_s()
        if started_s < self._recount_s or version == self._counted_version:
            return
        try:
            rows = self.unsent.count(snapshot) + len(self._waiting_deletions)
        except RejectError:
            rows = self.backlog.rows  # The next scan reports the error.
        self._note_count(rows, version, started_s)

    def _note_count(self, rows: int, version: object, started_s: float) -> None:
        self.backlog.note_count(rows, started_s)
        self._counted_version = version
        self._recount_s = started_s + max(_RECOUNT_S, compute_period_s(self._clock.monotonic_s() - started_s))

    def _leave_line(self) -> None:
        self._turns.leave(self._result.table, self._destination, self)

    def _queue(self, changes: Changes, messages: NotificationOutbox, now: datetime) -> None:
        table = self._result.table
        rows = changes.rows
        self._deletions = changes.deletions
        self._waiting_deletions = dict.fromkeys(range(len(changes.deletions)))
        self.waiting_rows = len(changes.deletions) + rows.num_rows + sum(map(len, changes.refusals.values()))
        # Such a row is recorded without its key, because the receiver has another row under it.
        for answer, refused in changes.refusals.items():
            self._record_answer(refused.select([ID_COLUMN, TIME_COLUMN, DEVICE_COLUMN]), answer)
        if not self.waiting_rows:
            return

        if not rows.num_rows:
            rows = pa.table({name: pa.array([], pa.string()) for name in RECORDED_COLUMNS})
        self._queued = rows.select(list(RECORDED_COLUMNS))
        values = rows.drop_columns(list(RECORDED_COLUMNS))
        if not takes_batches(messages.book[self._destination]):
            self._queue_single(values, messages, now)
            return

        batch = RowBatch(
            table,
            rows[ID_COLUMN],
            values,
            self.connection,
            is_last=changes.is_complete,
            keys=rows[KEY_COLUMN],
            is_key_written=bool(self._result.key),
            deletions=[deletion.message for deletion in changes.deletions],
        )
        self._batch = Notification(
            f"rows of {table}", self._destination, now, {}, through=self._end_attempt, rows=batch
        )
        messages.add(self._batch)

    def _queue_single(self, values: pa.Table, messages: NotificationOutbox, now: datetime) -> None:
        """Queue a message for each deletion and each row."""

        def add(position: int, row_id: str, key: str, fields: dict[str, str], row: dict[str, Any] | None) -> None:
            document = build_message(row_id, self._result.table, key, row)
            message = Notification(
                row_id,
                self._destination,
                now,
                fields,
                document,
                partial(self._record_outcome, position),
                row_key=key,
                is_key_written=bool(self._result.key),
                is_deletion=row is None,
            )
            messages.add(message)

        for position, (deletion, _) in enumerate(self._deletions):
            add(position, deletion.id, deletion.key, dict(deletion.fields), None)

        names = values.column_names
        columns = self._queued[ID_COLUMN].to_pylist(), self._queued[KEY_COLUMN].to_pylist(), *list_json_columns(values)
        for position, (row_id, key, *cells) in enumerate(zip(*columns, strict=True), len(self._deletions)):
            row = dict(zip(names, cells, strict=True))
            fields = {"device": "", **{name: "" if value is None else str(value) for name, value in row.items()}}
            add(position, row_id, key, fields, row)

    def collect_answers(self) -> None:
        batch = None if self._batch is None else self._batch.rows
        while batch is not None and batch.answers:
            self._record_positions(*batch.answers.popleft())

    def _record_positions(self, positions: list[int], answer: str) -> None:
        """Record one answer for some deletions and rows of the last scan."""
        first_row = len(self._deletions)
        deletions = []
        for position in positions:
            if position < first_row:
                del self._waiting_deletions[position]
                deletions.append(self._deletions[position])

        if deletions:
            # Only one record of a deletion has its answer, so that a refusal counts once.
            others = _tabulate_records(record for deletion in deletions for record in deletion.records[1:])
            table = self._result.table
            self._records.add_outcomes(table, self._destination, self.destination_count, others, Mark.COVERED.value)
            self.unsent.expect_outcomes(others.num_rows + len(deletions))
            outcome = answer if answer == SENT.answer else f"{REFUSED_DELETION}{answer}"
            self._record_answer(_tabulate_records(deletion.records[0] for deletion in deletions), outcome)
        if numbers := [position - first_row for position in positions if position >= first_row]:
            self._record_answer(self._queued.take(pa.array(numbers, pa.int64())), answer)

    def _advance_times(self, rows: pa.Table, is_complete: bool, now_s: float) -> None:
        """Note how far a scan has read. The `rows` of a table are its oldest unsent ones; a view's have no order."""
        self._queued_from_s = self.unread_from_s
        if self.unsent.order_column in rows.column_names:
            times = pc.min_max(rows[self.unsent.order_column].cast(pa.timestamp("us", "UTC")).cast(pa.int64())).as_py()
            if times["min"] is not None:
                self._queued_from_s = min(times["min"] / 1e6, now_s)
                self.unread_from_s = min(times["max"] / 1e6, now_s)
        if is_complete:
            self.unread_from_s = now_s

    def _record_outcome(self, position: int, _message: Notification, answer: str) -> None:
        self._record_positions([position], answer)
        if not self.waiting_rows:
            self._leave_line()

    def _end_attempt(self, _message: Notification, _answer: str) -> None:
        self.collect_answers()
        if not self.waiting_rows:
            self._batch = None
            self._leave_line()

    def _record_answer(self, rows: pa.Table, answer: str) -> None:
        table = self._result.table
        if answer != SENT.answer:
            for row_id in rows[ID_COLUMN].to_pylist():
                _log.warning("row %s of %s: [to.%s]: %s: %s", row_id, table, *self._destination, answer)
        self._records.add_outcomes(table, self._destination, self.destination_count, rows, answer)

        self.backlog.note_outcomes(rows.num_rows)
        self.waiting_rows -= rows.num_rows
        if not self.waiting_rows:
            self.unsent.finish()


def _tabulate_records(records: Iterable[dict[str, str | int]]) -> pa.Table:
    table = pa.Table.from_pylist(list(records), pa.schema([("id", pa.string()), ("row_time_us", pa.int64())]))
    return table.rename_columns([ID_COLUMN, TIME_COLUMN])


def _list_placeholders(receivers: Iterable[Receiver]) -> set[str]:
    """Return the fields that the addresses of a receiver refer to."""
    names = set()
    for receiver in receivers:
        for place in receiver.places:
            with suppress(EdgewaterError):  # The attempt to send reports a missing secret.
                names.update(FIELD.findall(resolve_secret(place, receiver.folder)))
    return names

"""Send each row of a table to a receiver (`[[results]]`). The table serves as its own outbox.

A row's id is a hash of its content, and the table `edgewater_sent` lists each finished id with its outcome. So it does
not matter whether maintenance has moved a row, or how long the service was stopped. A row that changes is sent again.
Each address of a receiver makes its own progress. A new address does not get the rows that all earlier ones have had.

Guarantees: a row is retried until the receiver accepts it, rejects its content or is removed from the settings. It may
arrive more than once. If retention deletes it first, the status says so (see `expiry_watch.py`).

Limits: ROWS_MAX rows are queued for each address, or about BYTES_MAX of a table with arrays or bytes. After a scan for
new rows it pauses nine times as long, but at most a minute.
"""

from __future__ import annotations

import io
import json
import logging
from datetime import datetime
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from edgewater.system.clock import Clock
from edgewater.system.pacing import compute_period_s
from edgewater_server.alarms.definition.config_types import ResultExport
from edgewater_server.alarms.delivery.destinations import Destination
from edgewater_server.alarms.delivery.notification import SENT, Notification
from edgewater_server.alarms.delivery.outbox import NotificationOutbox
from lake.internal_snapshot import InternalSnapshot
from lake.names.references import is_missing_name_error
from lake.output.output_formats import write_json
from lake.query.engine import run_query
from lake.query.row_limits import limit_rows_by_bytes
from lake.tables.aggregate import is_mergeable
from lake.tables.sql_quoting import quote_identifier, quote_literal
from stream_jobs.jobs.state_store import StateEntries

from .expiry_watch import ExpiryWatch

__all__ = ["ROWS_MAX", "SENT_ROWS", "SENT_SCHEMA", "ResultExporter", "build_export_query"]

_log = logging.getLogger("edgewater.alarms")

SENT_ROWS = "edgewater_sent"
SENT_SCHEMA = pa.schema(
    [*((name, pa.string()) for name in ("id", "receiver", "answer", "destination")), ("destinations", pa.int64())]
)
"""The last two columns are set if the receiver has several addresses: which one answered, and how many there were."""
ROWS_MAX = 20_000
BYTES_MAX = 32_000_000


def build_export_query(result: ResultExport) -> str:
    """Return a query for all rows that `result` sends."""
    # The line break ends a comment that the user's condition may have.
    return f"FROM {quote_identifier(result.table)} WHERE ({result.where}\n)"


class ResultExporter:
    """Exports one table to one receiver. The caller must store the `delivered` rows, then clear that list.

    With them it stores the state of `expiry`, which it passes as `stored` after a restart.
    """

    def __init__(self, result: ResultExport, clock: Clock, stored: StateEntries | None = None) -> None:
        self._clock = clock
        self._result = result
        self._exports: dict[Destination, _DestinationExport] = {}
        self.delivered: list[dict[str, Any]] = []
        """The outcomes, including rejections, that are not yet stored in the table SENT_ROWS."""
        self.problem = ""
        self.expiry = ExpiryWatch(result, stored or {})

    def enqueue_rows(self, snapshot: InternalSnapshot, messages: NotificationOutbox, now: datetime) -> None:
        """Queue the next unsent rows for each destination that has none waiting."""
        destinations = messages.book.list_current(self._result.receiver)
        unsent_from_s = self.expiry.unsent_from_s
        self._exports = {
            key: self._exports.get(key)
            or _DestinationExport(self._result, key, self.delivered, self._clock, unsent_from_s)
            for key in destinations
        }
        unread_from_s = min((export.unread_from_s for export in self._exports.values()), default=unsent_from_s)
        self.expiry.check(snapshot, unread_from_s, now.timestamp())

        for export in self._exports.values():
            export.destination_count = len(destinations)
            export.enqueue_rows(snapshot, messages, now)
        self.problem = max((export.problem for export in self._exports.values()), default="")
        self.expiry.unsent_from_s = min(
            (export.unsent_from_s for export in self._exports.values()), default=unsent_from_s
        )


class _DestinationExport:
    """Exports one table to one destination, and appends the outcomes to `delivered`."""

    def __init__(
        self,
        result: ResultExport,
        destination: Destination,
        delivered: list[dict[str, Any]],
        clock: Clock,
        unsent_from_s: float,
    ) -> None:
        self._clock = clock
        self._result = result
        self._destination = destination
        self._delivered = delivered
        self._scanned_files: set[str] = set()
        self._scanned_version: object = None
        self._time_column: str | None = None
        self._waiting = 0
        self._due_s = 0.0
        self._queued_from_s = unsent_from_s
        self.unread_from_s = unsent_from_s
        """The rows before this time are sent or queued, so that retention may delete them."""
        self.destination_count = 1
        self.problem = ""

    @property
    def unsent_from_s(self) -> float:
        return self._queued_from_s if self._waiting else self.unread_from_s

    def enqueue_rows(self, snapshot: InternalSnapshot, messages: NotificationOutbox, now: datetime) -> None:
        started_s = self._clock.monotonic_s()
        table = self._result.table
        state = snapshot.versions.get(snapshot.get_source(table), snapshot.transaction), snapshot.uncommitted_file_names
        if state == self._scanned_version and not self.problem:
            self.unread_from_s = now.timestamp()
        if self._waiting or started_s < self._due_s or state == self._scanned_version:
            return

        try:
            rows, is_complete = self._query_unsent(snapshot)
        except RejectError as error:
            is_warning = is_missing_name_error(snapshot, build_export_query(self._result), error)
            self.problem = "" if is_warning else f"results of {table}: {error}"
            rows = pa.table({})
            is_complete = True
        else:
            self.problem = ""
        if not self.problem:
            self._advance_times(rows, is_complete, now.timestamp())
        self._scanned_version = state if is_complete else None
        self._due_s = started_s + compute_period_s(self._clock.monotonic_s() - started_s)

        delivered_ids = {
            record["id"] for record in self._delivered if record["destination"] in (None, self._destination.label)
        }
        rows_by_id = {row.pop("edgewater_id"): row for row in _to_json_values(rows)}
        for row_id, row in rows_by_id.items():
            if row_id not in delivered_ids and row_id not in messages.waiting[self._destination]:
                fields = {"device": "", **{key: "" if value is None else str(value) for key, value in row.items()}}
                document = {"id": row_id, "table": table, "row": row}
                messages.add(Notification(row_id, self._destination, now, fields, document, self._record_outcome))
                self._waiting += 1

    def _advance_times(self, rows: pa.Table, is_complete: bool, now_s: float) -> None:
        """Note how far a scan has read. The `rows` of a table are its oldest unsent ones; a view's have no order."""
        self._queued_from_s = self.unread_from_s
        if self._time_column in rows.column_names:
            times = pc.min_max(rows[self._time_column].cast(pa.timestamp("us", "UTC")).cast(pa.int64())).as_py()
            if times["min"] is not None:
                self._queued_from_s = min(times["min"] / 1e6, now_s)
                self.unread_from_s = min(times["max"] / 1e6, now_s)
        if is_complete:
            self.unread_from_s = now_s

    def _query_unsent(self, snapshot: InternalSnapshot) -> tuple[pa.Table, bool]:
        """Return the oldest unsent rows, and whether they are all of the unsent rows."""
        table = self._result.table
        limit = limit_rows_by_bytes(snapshot, table, ROWS_MAX, BYTES_MAX) + len(self._delivered)
        columns = snapshot.columns(table) if table in snapshot.tables else ()
        time_columns = sorted(
            (column.name for column in columns if column.type == "timestamp"), key=lambda name: name != "ts"
        )
        self._time_column = time_columns[0] if time_columns else None

        # Nulls are left out of the hash, so that adding a column does not change the ids of existing rows.
        sql = f"""FROM (SELECT *, md5({quote_literal(table)} || json_merge_patch('{{}}', to_json(edgewater_row))) AS edgewater_id
            FROM {quote_identifier(table)} edgewater_row WHERE ({self._result.where}\n)) r"""  # noqa: S608, E501 - trusted
        sent = [SENT_ROWS] if SENT_ROWS in snapshot.tables else []
        if sent:
            sql += f" ANTI JOIN ({self._build_finished_query(snapshot)}) s ON s.id = r.edgewater_id"
        sql += f" ORDER BY {quote_identifier(self._time_column) if self._time_column else 'ALL'} LIMIT {limit}"

        if columns and not is_mergeable(columns):
            # The rows of such a table do not depend on other files, so only the files that are new need a scan.
            files = snapshot.files(table)
            new = snapshot.relation_with_files(table, [file for file in files if file not in self._scanned_files])
            sent_relations = [snapshot.relation_with_files(name, snapshot.files(name)) for name in sent]
            rows = run_query([new, *sent_relations], sql).arrow()
            if rows.num_rows < limit:
                self._scanned_files = {*files}
        else:
            rows = snapshot.query(sql).arrow()
        return rows, rows.num_rows < limit

    def _build_finished_query(self, snapshot: InternalSnapshot) -> str:
        """Return a query for the ids of the rows that this destination has had, or that all of their time have had."""
        sent = f"SELECT id FROM {SENT_ROWS} WHERE receiver = {quote_literal(self._result.receiver)}"  # noqa: S608
        if "destination" not in {column.name for column in snapshot.columns(SENT_ROWS)}:
            return sent
        return f"""{sent} AND (destination IS NULL OR destination = {quote_literal(self._destination.label)})
            UNION ALL {sent} AND destination IS NOT NULL
            GROUP BY id HAVING count(DISTINCT destination) >= min(destinations)"""

    def _record_outcome(self, message: Notification, answer: str) -> None:
        receiver, label = self._destination
        if answer != SENT.answer:
            _log.warning("row %s of %s: [to.%s]: %s: %s", message.id, self._result.table, receiver, label, answer)
        self._waiting -= 1

        record: dict[str, Any] = {"id": message.id, "receiver": receiver, "answer": answer, "destination": None}
        if self.destination_count > 1:
            record.update(destination=label, destinations=self.destination_count)
        self._delivered.append(record)


def _to_json_values(rows: pa.Table) -> list[dict[str, Any]]:
    text = io.StringIO()
    write_json(rows.schema, rows.to_batches(), text)
    return [json.loads(line) for line in text.getvalue().splitlines()]

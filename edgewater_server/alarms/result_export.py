"""`[[results]]`: each row of a table goes to a receiver. The table is its own outbox.

A row is known by a digest of what it holds, which is its id; `edgewater_sent` has those that are through. So it does
not matter where maintenance has moved a row, or for how long nothing ran; a row that changes is sent again.

**Delivery**: at least once, never dropped. **Bounds**: ROWS_MAX rows wait; a look takes a tenth of the time at most.
"""

from __future__ import annotations

import io
import json
import logging
import time
from datetime import datetime
from typing import Any

import pyarrow as pa

from edgewater.errors import RejectError
from lake.names.references import is_missing_name_error
from lake.query.engine import run
from lake.query.output_formats import write_json
from lake.snapshot import Snapshot
from lake.tables.aggregate import is_mergeable
from lake.tables.sql_quoting import identifier, literal

from .config_types import Result
from .outbox import Message, Messages
from .receivers import SENT

__all__ = ["ROWS_MAX", "SENT_ROWS", "Results", "select_result"]

_log = logging.getLogger("edgewater.alarms")

SENT_ROWS = "edgewater_sent"
ROWS_MAX = 20_000


def select_result(result: Result) -> str:
    """Return a query for all rows that `result` sends."""
    return f"FROM {identifier(result.table)} WHERE ({result.where}\n)"


class Results:
    """Of one table for one receiver. `through` are rows for SENT_ROWS, which the caller takes and stores."""

    def __init__(self, result: Result) -> None:
        self._result = result
        self._read: set[str] = set()
        self._seen: object = None
        self._waiting = 0
        self._due_s = 0.0
        self.through: list[dict[str, str]] = []
        self.problem = ""

    def look(self, snapshot: Snapshot, messages: Messages, now: datetime) -> None:
        """Let the next rows wait, when those before are through."""
        began_s, table = time.monotonic(), self._result.table
        state = snapshot.versions.get(table, snapshot.transaction), snapshot.held_names
        if self._waiting or began_s < self._due_s or state == self._seen:
            return
        try:
            rows, is_all = self._unsent(snapshot)
        except RejectError as error:
            is_warning = is_missing_name_error(snapshot, select_result(self._result), error)
            self.problem, rows, is_all = "" if is_warning else f"results of {table}: {error}", [], True
        else:
            self.problem = ""
        self._seen = state if is_all else None
        self._due_s = began_s + 10 * (time.monotonic() - began_s)
        through = {one["id"] for one in self.through}
        for name, row in {row.pop("edgewater_id"): row for row in rows}.items():
            if name not in through and name not in messages.waiting[self._result.receiver]:
                fields = {"device": "", **{key: "" if value is None else str(value) for key, value in row.items()}}
                document = {"id": name, "table": table, "row": row}
                messages.add(Message(name, self._result.receiver, now, fields, document, self._through))
                self._waiting += 1

    def _unsent(self, snapshot: Snapshot) -> tuple[list[dict[str, Any]], bool]:
        """The oldest of them, and whether these are all."""
        table, most = self._result.table, ROWS_MAX + len(self.through)
        columns = snapshot.columns(table) if table in snapshot.tables else ()
        times = sorted((one.name for one in columns if one.type == "timestamp"), key=lambda name: name != "ts")
        # Without its nulls, so that a new column makes no row another.
        sql = f"""FROM (SELECT *, md5({literal(table)} || json_merge_patch('{{}}', to_json(edgewater_row))) AS edgewater_id
            FROM {identifier(table)} edgewater_row WHERE ({self._result.where}\n)) r"""  # noqa: S608, E501 - the owner's
        sent = [SENT_ROWS] if SENT_ROWS in snapshot.tables else []
        if sent:
            sql += f" ANTI JOIN (FROM {SENT_ROWS} WHERE receiver = {literal(self._result.receiver)}) s"
            sql += " ON s.id = r.edgewater_id"
        sql += f" ORDER BY {identifier(times[0]) if times else 'ALL'} LIMIT {most}"
        if columns and not is_mergeable(columns):
            files = snapshot.files(table)
            new = snapshot.with_files(table, [file for file in files if file not in self._read])
            rows = run([new, *(snapshot.with_files(name, snapshot.files(name)) for name in sent)], sql).arrow()
            if rows.num_rows < most:
                self._read = {*files}
        else:
            rows = snapshot.query(sql).arrow()
        return _as_json(rows), rows.num_rows < most

    def _through(self, message: Message, answer: str) -> None:
        if answer != SENT:
            _log.warning("row %s of %s: [to.%s]: %s", message.id, self._result.table, message.receiver, answer)
        self._waiting -= 1
        self.through.append({"id": message.id, "receiver": message.receiver, "answer": answer})


def _as_json(rows: pa.Table) -> list[dict[str, Any]]:
    text = io.StringIO()
    write_json(rows.schema, rows.to_batches(), text)
    return [json.loads(line) for line in text.getvalue().splitlines()]

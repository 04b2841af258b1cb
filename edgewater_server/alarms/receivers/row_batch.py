"""Exported rows that share one message, because an object and a round trip for each would cost far more than the row.

Guarantees: a row is pending until it has an answer. If it has failed, the later rows of its topic or partition stay
pending too, even if they have arrived, so the last row that a reader gets is the newest.

Limits: an attempt starts to send no further rows after ATTEMPT_S, because alarms for the same address wait for it.
"""

import json
import time
from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from datetime import datetime
from itertools import repeat
from typing import Any

import msgspec
import pyarrow as pa

from edgewater_server.alarms.definition.config_types import FIELD, Receiver
from edgewater_server.alarms.definition.message_fields import fill_json_template
from lake.output.output_formats import list_json_columns

from .kept_connection import KeptConnection

ATTEMPT_S = 2.0
_CHUNK_ROWS_MAX = 5000
_CHUNK_BYTES_MAX = 1_000_000
"""A chunk must reach Kafka within one timeout, also on a slow link."""


def takes_batches(receiver: Receiver) -> bool:
    """Return True if the receiver gets its rows as a RowBatch. `per_hour` counts attempts, so their size stays."""
    return receiver.kind in ("kafka", "mqtt") and not (receiver.per_hour or receiver.text or receiver.over)


class RowBatch:
    """The `rows` of `table` for one destination, in the order of sending.

    One attempt at a time sends them, while another thread may take `answers`. `is_last` is false if the table has
    more rows to send.
    """

    def __init__(
        self, table: str, ids: pa.ChunkedArray, rows: pa.Table, connection: KeptConnection, *, is_last: bool
    ) -> None:
        self.table = table
        self.connection = connection
        self.is_last = is_last
        self._ids = ids
        self._rows = rows
        self.pending = list(range(rows.num_rows))
        """The positions of the rows without an answer."""
        self.answers: deque[tuple[list[int], str]] = deque()
        """The positions of finished rows, with their answer."""
        self.is_late: Callable[[], bool] = lambda: False
        """Tells whether the running attempt has used up its time."""

    def iter_chunks(self, made_at: datetime) -> Iterator[Chunk]:
        """Yield the first pending rows, until none is left or the attempt has used up its time."""
        until_s = time.monotonic() + ATTEMPT_S
        self.is_late = lambda: time.monotonic() >= until_s
        row_bytes = self._rows.nbytes // self._rows.num_rows + 1
        count = max(1, min(_CHUNK_ROWS_MAX, _CHUNK_BYTES_MAX // row_bytes))

        while self.pending:
            positions = pa.array(self.pending[:count], pa.int64())
            yield Chunk(self.table, self._ids.take(positions).to_pylist(), self._rows.take(positions), made_at)
            if self.is_late():
                return

    def record_answers(self, answers: Sequence[str | None], lanes: Sequence[Hashable]) -> None:
        """Record the answers for the first pending rows, with None for a failure. A lane's rows must stay in order."""
        failed_lanes = set()
        unfinished = []
        finished = defaultdict[str, list[int]](list)
        for position, answer, lane in zip(self.pending, answers, lanes, strict=False):
            if answer is None or lane in failed_lanes:
                failed_lanes.add(lane)
                unfinished.append(position)
            else:
                finished[answer].append(position)

        self.answers.extend((positions, answer) for answer, positions in finished.items())
        self.pending = unfinished + self.pending[len(answers) :]


class Chunk:
    """Some rows of a batch, with their JSON values. It encodes them as `payloads.py` does for a single message."""

    def __init__(self, table: str, ids: list[str], rows: pa.Table, made_at: datetime) -> None:
        self.ids = ids
        self._table = table
        self._made_at = made_at
        self._columns = dict(zip(rows.column_names, list_json_columns(rows), strict=True))

    def format_column(self, name: str) -> list[str]:
        """Return the text of a column in each row. It is empty for NULL, and if there is no such column."""
        if name not in self._columns:
            return [""] * len(self.ids)
        return ["" if value is None else str(value) for value in self._columns[name]]

    def format_topics(self, pattern: str, fill: Callable[[str, dict[str, str]], str]) -> list[str]:
        """Return each row's topic. `fill` takes the pattern and the fields, and is called once for each topic."""
        fields = self._format_fields(pattern)
        if not fields:
            return [pattern] * len(self.ids)

        rows = list(zip(*fields.values(), strict=True))
        topics = {row: fill(pattern, dict(zip(fields, row, strict=True))) for row in set(rows)}
        return [topics[row] for row in rows]

    def encode_payloads(self, receiver: Receiver) -> list[bytes]:
        """Return each row as JSON, in the receiver's own form if it has one."""
        encode = msgspec.json.Encoder().encode
        if receiver.json is None:
            rows = _build_dicts(self._columns)
            table = self._table
            return [
                encode({"id": row_id, "table": table, "row": row}) for row_id, row in zip(self.ids, rows, strict=True)
            ]

        # A TOML date in the template becomes text, as it does in a single message.
        text = json.dumps(fill_json_template(receiver.json, {}), default=str, ensure_ascii=False)
        template = json.loads(text)
        fields = {"id": self.ids, "time": [self._made_at.isoformat()] * len(self.ids)} | self._format_fields(text)
        return [encode(fill_json_template(template, row)) for row in _build_dicts(fields)]

    def _format_fields(self, template: str) -> dict[str, list[str]]:
        """Return the texts of the columns that `template` refers to."""
        names = set(FIELD.findall(template)) & {"device", *self._columns}
        return {name: self.format_column(name) for name in names}


def _build_dicts(columns: Mapping[str, Sequence[Any]]) -> Iterator[dict[str, Any]]:
    """Yield a dict for each row. No Python code runs for a row."""
    rows = zip(*columns.values(), strict=True)
    return map(dict, map(zip, repeat(list(columns)), rows))

"""Exported rows that share one message, because an object and a round trip for each would cost far more than the row.

A batch begins with its deletions, which are answered like rows. A key is a text: a JSON object of the key's columns, or
else the bare id of the row. Equal keys have equal texts.

Guarantees: a row is pending until it has an answer. If it has failed, the later rows of its topic or partition stay
pending too, even if they have arrived, so the last row that a reader gets is the newest.

Limits: an attempt starts to send no further rows after ATTEMPT_S, because alarms for the same address wait for it.
"""

import json
import time
from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import cached_property
from itertools import repeat
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from edgewater_server.alarms.definition.config_types import FIELD, Receiver
from edgewater_server.alarms.definition.message_fields import fill_json_template
from lake.output.arrow_values import make_integers
from lake.output.output_formats import list_json_columns

from .kept_connection import KeptConnection
from .mqtt_throttle import RecentRate

ATTEMPT_S = 2.0
_CHUNK_ROWS_MAX = 5000
_CHUNK_BYTES_MAX = 1_000_000
"""A chunk must reach Kafka within one timeout, also on a slow link."""


def takes_batches(receiver: Receiver) -> bool:
    """Return True if the receiver gets its rows as a RowBatch. `per_hour` counts attempts, so their size stays."""
    return receiver.kind in ("kafka", "mqtt", "postgres") and not (receiver.per_hour or receiver.text or receiver.over)


class Deletion(NamedTuple):
    """Says that the row with `key` has left the table. `fields` has its device and the placeholders of its address."""

    id: str
    key: str
    fields: Mapping[str, str]


def build_message(message_id: str, table: str, key: str, row: dict[str, Any] | None) -> dict[str, Any]:
    """Return the standard message for a row, or for a deletion if `row` is None."""
    return {"id": message_id, "table": table, "key": json.loads(key) if key.startswith("{") else key, "row": row}


class _Message(msgspec.Struct, gc=False):
    """Encodes like the result of `build_message()`."""

    id: str
    table: str
    key: str | msgspec.Raw
    row: dict[str, Any] | None


class RowBatch:
    """The `deletions` and then the `rows` of `table` for one destination, in the order of sending.

    One attempt at a time sends them, while another thread may take `answers`. Positions count the deletions first.

    Attributes:
        is_last: False if the table has more rows to send.
        is_key_written: Whether the export has the setting `key`.
        schema: The names and types of the rows' columns. It may be empty if there are only deletions.
    """

    def __init__(
        self,
        table: str,
        ids: pa.ChunkedArray,
        rows: pa.Table,
        connection: KeptConnection,
        *,
        is_last: bool,
        keys: pa.ChunkedArray | None = None,
        is_key_written: bool = False,
        deletions: Sequence[Deletion] = (),
    ) -> None:
        self.table = table
        self.connection = connection
        self.is_last = is_last
        self.is_key_written = is_key_written
        self.schema = rows.schema
        self._ids = ids
        self._keys = ids if keys is None else keys
        self._rows = rows
        self._deletions = deletions
        self.pending = list(range(len(deletions) + rows.num_rows))
        """The positions of the deletions and rows without an answer."""
        self.answers: deque[tuple[list[int], str]] = deque()
        """The positions of finished rows, with their answer."""
        self.is_late: Callable[[], bool] = lambda: False
        """Tells whether the running attempt has used up its time."""
        self.must_make_way = False
        """Set by another thread to end the running attempt early."""
        self.recent_rate: RecentRate | None = None

    @property
    def is_at_deletion(self) -> bool:
        """Whether a deletion is the next to be sent."""
        pending = self.pending
        return bool(pending) and pending[0] < len(self._deletions)

    def iter_chunks(self, made_at: datetime) -> Iterator[Chunk]:
        """Yield the first pending deletions or rows, until none is left or the attempt has used up its time."""
        until_s = time.monotonic() + ATTEMPT_S
        self.is_late = lambda: self.must_make_way or time.monotonic() >= until_s
        while self.pending:
            yield self._take_deletions(made_at) if self.is_at_deletion else self._take_rows(made_at)
            if self.is_late():
                return

    def _take_deletions(self, made_at: datetime) -> Chunk:
        positions = self.pending[:_CHUNK_ROWS_MAX]
        deletions = [self._deletions[position] for position in positions if position < len(self._deletions)]
        names = {"device"}.union(*(deletion.fields for deletion in deletions))
        fields = pa.table({name: [deletion.fields.get(name, "") for deletion in deletions] for name in sorted(names)})
        ids, keys = [deletion.id for deletion in deletions], [deletion.key for deletion in deletions]
        return Chunk(self.table, ids, keys, fields, made_at, is_deletion=True)

    def _take_rows(self, made_at: datetime) -> Chunk:
        row_bytes = self._rows.nbytes // self._rows.num_rows + 1
        count = max(1, min(_CHUNK_ROWS_MAX, _CHUNK_BYTES_MAX // row_bytes))
        numbers = pc.subtract(make_integers(self.pending[:count]), make_integers([len(self._deletions)])[0])
        ids, keys = self._ids.take(numbers).to_pylist(), self._keys.take(numbers).to_pylist()
        return Chunk(self.table, ids, keys, self._rows.take(numbers), made_at, is_deletion=False)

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
    """Some rows of a batch, or some of its deletions. It encodes them as `payloads.py` does for a single message.

    Attributes:
        rows: The rows with their Arrow types. For deletions, it has the texts of `Deletion.fields`.
    """

    def __init__(
        self, table: str, ids: list[str], keys: list[str], rows: pa.Table, made_at: datetime, *, is_deletion: bool
    ) -> None:
        self.ids = ids
        self.keys = keys
        self.rows = rows
        self.is_deletion = is_deletion
        self._table = table
        self._made_at = made_at

    @cached_property
    def _columns(self) -> dict[str, list[Any]]:
        return dict(zip(self.rows.column_names, list_json_columns(self.rows), strict=True))

    def iter_json_rows(self) -> Iterator[dict[str, Any] | None]:
        """Yield what the standard messages have as `row`."""
        return repeat(None, len(self.ids)) if self.is_deletion else _build_dicts(self._columns)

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
        """Return each row as JSON, in the receiver's own form if it has one. A deletion has only the standard form."""
        encode = msgspec.json.Encoder().encode
        if receiver.json is None or self.is_deletion:
            keys = [msgspec.Raw(key) if key.startswith("{") else key for key in self.keys]
            return list(map(encode, map(_Message, self.ids, repeat(self._table), keys, self.iter_json_rows())))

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

"""Buffer the typed rows of one stream in batches, and start a new batch when the type of a column changes.

Integers and floats share a column of floats if every integer stays exact.

Guarantees: every value is encoded unchanged. Rows keep their order through the first ORDERED_BATCHES_MAX batches after
a flush. From then on a row joins the newest batch that has its types, so a value that alternates between types does not
cost a batch for each row.

Limits: all batches are closed together, at `batch_rows` rows, BATCH_BYTES or OPEN_BATCHES_MAX batches.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from edge_agent.functions.ipc_messages import FunctionBatch
from edgewater import limits
from edgewater.protocol import columns, wire
from edgewater.protocol.reading_values import exact_float

BATCH_BYTES = 256 * limits.KIB
COLUMNS_MAX = limits.BATCH_COLUMNS_MAX - 1
"""One column is reserved, because the agent may add a flag for an unset clock."""
VALUE_BYTES = 9
ORDERED_BATCHES_MAX = 4
OPEN_BATCHES_MAX = 16

TypedRow = tuple[int, dict[str, Any], dict[str, str], int]
"""A row's timestamp, its values and their wire types by column, and its size in bytes."""


def _widen_integers(values: list[int | None]) -> list[float | None] | None:
    """Return `values` as floats, or None if that would change one."""
    floats = [None if value is None else exact_float(value) for value in values]
    return floats if floats.count(None) == values.count(None) else None


class _OpenBatch:
    def __init__(self) -> None:
        self.ts: list[int] = []
        self.values: dict[str, list[Any]] = {}
        self.types: dict[str, str] = {}

    def make_room(self, types: dict[str, str]) -> bool:
        """Add and widen columns for a row of these types. If that is impossible, change nothing and return False."""
        new_names = []
        widened = {}
        for name, row_type in types.items():
            batch_type = self.types.get(name)
            if batch_type is None:
                new_names.append(name)
            elif (batch_type, row_type) == ("int64", "float64") and (floats := _widen_integers(self.values[name])):
                widened[name] = floats
            elif batch_type != row_type:
                return False

        names = [*self.types, *new_names]
        if len(names) >= COLUMNS_MAX or len({name.lower() for name in names}) < len(names):
            return False

        self.values.update(widened)
        self.values.update({name: [None] * len(self.ts) for name in new_names})
        self.types.update(types)
        return True

    def encode(self, stream: str) -> FunctionBatch:
        batch_columns = [columns.timestamp_column("ts", self.ts)]
        batch_columns += [columns.build_column(name, self.types[name], values) for name, values in self.values.items()]
        if "device" in self.values:
            batch_columns.insert(0, batch_columns.pop(1))  # By its place, the spool knows a batch of children's rows.
        return FunctionBatch(stream, len(self.ts), wire.encode_columns(batch_columns))


class OpenBatches:
    """The batches of one stream that are not full yet. `rows` is the number of their rows."""

    def __init__(self, stream: str, batch_rows: int) -> None:
        self.rows = 0
        self._stream = stream
        self._batch_rows = batch_rows
        self._batches: list[_OpenBatch] = []
        self._bytes = 0

    def add(self, rows: Iterable[TypedRow]) -> Iterator[FunctionBatch]:
        """Add rows, and yield the batches that are closed."""
        batches = self._batches
        for ts_us, values, types, size in rows:
            if self._bytes + size > limits.ROW_BYTES_MAX:
                yield from self.flush()

            if batches and types.items() <= batches[-1].types.items():
                batch = batches[-1]
            elif (earlier := self._find_batch(types)) is not None:
                batch = earlier
            else:
                if len(batches) == OPEN_BATCHES_MAX:
                    yield from self.flush()
                batch = self._start_batch(types)

            batch.ts.append(ts_us)
            for name, column in batch.values.items():
                column.append(values.get(name))

            self.rows += 1
            self._bytes += size + VALUE_BYTES * (len(batch.values) - len(values))
            if self.rows >= self._batch_rows or self._bytes >= BATCH_BYTES:
                yield from self.flush()

    def _find_batch(self, types: dict[str, str]) -> _OpenBatch | None:
        candidates = self._batches[-1:] if len(self._batches) < ORDERED_BATCHES_MAX else reversed(self._batches)
        for batch in candidates:
            if types.items() <= batch.types.items() or batch.make_room(types):
                return batch
        return None

    def _start_batch(self, types: dict[str, str]) -> _OpenBatch:
        batch = _OpenBatch()
        batch.types = dict(types)
        batch.values = {name: [] for name in types}
        self._batches.append(batch)
        return batch

    def flush(self) -> Iterator[FunctionBatch]:
        """Close and yield all batches."""
        closed = [batch.encode(self._stream) for batch in self._batches]
        self._batches.clear()
        self.rows = self._bytes = 0
        yield from closed

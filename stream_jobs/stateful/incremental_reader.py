"""The rows that a stream's table has got since it was read.

They are told by the last seq of each (device, epoch), which only grows: what maintenance writes to other files is not
new. Rows that wait for their transaction (`lake.uncommitted_rows`) count. **Bounds**: a number for each
(device, epoch).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pyarrow as pa

from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from lake.query.engine import Relation, answering
from lake.snapshot import Snapshot
from lake.tables.sql_quoting import identifier
from lake.transaction_log.records import Column

from .state_store import Entries

__all__ = ["IN_ORDER", "NewRows", "as_time", "batches", "dicts_of"]

IN_ORDER = 'ORDER BY r.ts, r.device, r.epoch, r.seq, r."row"'
_BATCH_ROWS = 20_000
_MARKS = (Column("device", "string"), Column("epoch", "long"), Column("seq", "long"))
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

_Mark = tuple[str | None, int]


class NewRows:
    """Of one reader of `table`, who has stored `entries` before."""

    def __init__(self, table: str, entries: Entries) -> None:
        self.table = table
        self._marks: dict[_Mark, int] = {
            msgspec.json.decode(name.removeprefix("seq "), type=_Mark): msgspec.msgpack.decode(value)
            for name, value in entries.items()
        }
        self._moved: set[_Mark] = set()
        self._read: set[str] = set()
        self._held: tuple[str, ...] = ()

    def select(self, snapshot: Snapshot, columns: str, rest: str) -> Iterator[pa.RecordBatch]:
        """SELECT `columns` of the new rows `r`; `rest` goes on behind a WHERE. The caller tells `passed` what came."""
        if self.table not in snapshot.tables:
            return
        files = snapshot.files(self.table)
        new = [file for file in files if file not in self._read]
        if new or snapshot.held_names != self._held:
            yield from self._select(snapshot, new, columns, f"(m.seq IS NULL OR r.seq > m.seq) {rest}")
        self._read, self._held = {*files}, snapshot.held_names

    def select_passed(self, snapshot: Snapshot, rest: str) -> Iterator[pa.RecordBatch]:
        """As `select`, all columns of the rows that are not new."""
        if self.table in snapshot.tables:
            yield from self._select(snapshot, snapshot.files(self.table), "r.*", f"r.seq <= m.seq {rest}")

    def _select(self, snapshot: Snapshot, files: list[str], columns: str, where: str) -> Iterator[pa.RecordBatch]:
        marks = pa.table(
            {
                "device": pa.array([device for device, _ in self._marks], pa.string()),
                "epoch": pa.array([epoch for _, epoch in self._marks], pa.int64()),
                "seq": pa.array([*self._marks.values()], pa.int64()),
            }
        )
        sql = f"""SELECT {columns} FROM {identifier(self.table)} r LEFT JOIN edgewater_marks m
            ON m.device IS NOT DISTINCT FROM r.device AND m.epoch = r.epoch
            WHERE r.epoch IS NOT NULL AND {where}"""  # noqa: S608 - the name is quoted, the rest is the caller's
        relations = [snapshot.with_files(self.table, files), Relation("edgewater_marks", _MARKS, None, rows=marks)]
        return batches(relations, sql)

    def passed(self, batch: pa.RecordBatch) -> None:
        """Rows up to these `device`, `epoch` and `seq` are not new any more."""
        last = pa.Table.from_batches([batch]).group_by(["device", "epoch"]).aggregate([("seq", "max")])
        marks = [*zip(last["device"].to_pylist(), last["epoch"].to_pylist(), strict=True)]
        for mark, seq in zip(marks, last["seq_max"].to_pylist(), strict=True):
            if seq > self._marks.get(mark, -1):
                self._marks[mark] = seq
        self._moved.update(marks)

    def changes(self) -> Entries:
        """What is to be stored since this was asked."""
        moved, self._moved = self._moved, set()
        return {f"seq {msgspec.json.encode(one).decode()}": msgspec.msgpack.encode(self._marks[one]) for one in moved}


def batches(relations: list[Relation], sql: str, parameters: Sequence[object] = ()) -> Iterator[pa.RecordBatch]:
    """The answer to a query, in pieces that Python can hold as rows."""
    with answering(relations, sql, parameters, batch_rows=_BATCH_ROWS, keep=True) as answer:
        yield from answer


def as_time(time_us: int) -> datetime:
    """Of microseconds since 1970."""
    return _EPOCH + timedelta(0, 0, time_us)


def dicts_of(batch: pa.RecordBatch) -> Iterable[dict[str, Any]]:
    """As `to_pylist`, which takes five times as long for times. One that no calendar has is None."""
    columns, names = [], batch.schema.names
    for column in batch.columns:
        if pa.types.is_timestamp(column.type):
            numbers = column.cast(pa.int64()).to_pylist()
            times = {us: as_time(us) for us in {*numbers} if us is not None and TIME_US_MIN <= us <= TIME_US_MAX}
            columns.append([*map(times.get, numbers)])
        else:
            columns.append(column.to_pylist())
    return (dict(zip(names, values, strict=True)) for values in zip(*columns, strict=True))

"""A lake and its reference, changed together."""

from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Self

import pyarrow as pa

import lake
from lake.tables.aggregate import partials_from
from lake.tables.staging import PositionUpdate
from tests.support.faults.lake_keeper import ClockAhead

from .reference import Reference
from .rows import Batch

_JOB = "oracle"
Encode = Callable[[pa.Table], pa.Table]


class MirroredLake:
    """Writes to the lake at `location` as a worker does, and makes the same changes in `reference`."""

    def __init__(self, location: str) -> None:
        self.location = location
        self.clock = ClockAhead(0)
        self.lake = lake.open(location, create=True, clock=self.clock)
        self.reference = Reference()
        self._held: list[Batch] = []
        self._offset = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.lake.close()
        self.reference.close()

    def reopen(self) -> None:
        """Continue with a new handle, as after a restart."""
        self.lake.close()
        self.lake = lake.open(self.location, clock=self.clock)

    def commit(self, *batches: Batch, encode: Encode = lambda rows: rows) -> None:
        """Write one file to each table. `encode` may change how Arrow holds a batch's rows, but not their values."""
        assert not self._held, "commit the held rows first"
        self.lake.commit(_to_appends(batches, encode))
        self._mirror(batches)

    def hold(self, *batches: Batch, encode: Encode = lambda rows: rows) -> None:
        """Add rows that readers see although they are in no Parquet file yet."""
        self._held += batches
        self._offset += 1
        commits = self.lake._commits
        link = PositionUpdate(
            job=_JOB,
            partition=0,
            origin_transaction=commits.read_position(_JOB, 0).transaction,
            offset=self._offset,
            topic_id="topic",
            last_record_crc=None,
            state=b"",
        )
        assert commits.expose_uncommitted(_to_appends(self._held, encode), [link])
        self._mirror(batches)

    def commit_held(self) -> None:
        assert self.lake._commits.flush_uncommitted()
        self.lake._commits.publish()
        self._held = []

    def delete(self, *conditions: tuple[str, str]) -> None:
        """Delete rows by (table, condition) in one transaction, which commits the held rows first."""
        with self.lake.transaction() as transaction:
            for table, where in conditions:
                transaction.delete(table, where)
                self.reference.delete(table, where)
        self._held = []

    def _mirror(self, batches: Sequence[Batch]) -> None:
        for table in ("readings", "readings_text", "plant"):
            rows = pa.concat_tables(getattr(batch, table) for batch in batches)
            self.reference.append(table, rows)
            if table == "readings":
                self.reference.append("aggregated", rows)


def _to_appends(batches: Sequence[Batch], encode: Encode) -> dict[str, pa.Table]:
    appends = {
        table: pa.concat_tables(encode(getattr(batch, table)) for batch in batches)
        for table in ("readings", "readings_text", "plant")
    }
    return appends | {"readings_1m": pa.concat_tables(partials_from(encode(batch.readings)) for batch in batches)}

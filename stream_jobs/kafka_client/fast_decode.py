"""Fetched records taken apart by aiokafka's reader, which is compiled: kafka-python's own takes ten times as long.

kafka-python still checks each batch and leaves out those of aborted transactions, and reads what is compressed.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

__all__ = ["unpack_quickly"]


class _FirstRecord:
    """A batch that shows its first record only."""

    def __init__(self, batch: Any) -> None:
        self._batch = batch

    def __getattr__(self, name: str) -> Any:
        return getattr(self._batch, name)

    def __iter__(self) -> Iterator[Any]:
        return itertools.islice(self._batch, 1)


class _Batches:
    """Those of a fetch. `whole` has the bytes of the last one, where its first record stands for it."""

    def __init__(self, fetched: Any) -> None:
        self._fetched = fetched
        self.whole = b""

    def next_batch(self) -> Any:
        batch = self._fetched.next_batch()
        if batch is None or batch.magic != 2 or batch.is_control_batch or batch.compression_type:
            self.whole = b""
            return batch
        self.whole = bytes(batch._buffer)  # noqa: SLF001 - there is no public way
        return _FirstRecord(batch)


def unpack_quickly(consumer: Any) -> None:
    """From now on the consumer's records have offset, timestamp, key and value, and maybe nothing else."""
    # Not at the top: bridges have no use for it.
    from aiokafka.record.default_records import DefaultRecordBatch  # type: ignore[import-untyped,unused-ignore]

    fetcher = consumer._fetcher  # noqa: SLF001 - as above

    class Records(fetcher.PartitionRecords):  # type: ignore[misc,name-defined]
        """Those of one partition in a fetch."""

        def _unpack_records(self, partition: Any, fetched: Any, *deserializers: Any) -> Iterator[Any]:
            batches = _Batches(fetched)
            for first in super()._unpack_records(partition, batches, *deserializers):
                for record in DefaultRecordBatch(batches.whole) if batches.whole else (first,):
                    self.next_fetch_offset = record.offset + 1
                    yield record

    fetcher.PartitionRecords = Records

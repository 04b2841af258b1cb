"""Decode fetched records with aiokafka's compiled reader, which is ten times as fast as kafka-python's.

kafka-python still validates each batch, skips those of aborted transactions, and decodes compressed batches.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

__all__ = ["install_fast_decoder"]


class _FirstRecordOnly:
    """Wraps a record batch so that iterating over it yields only the first record."""

    def __init__(self, batch: Any) -> None:
        self._batch = batch

    def __getattr__(self, name: str) -> Any:
        return getattr(self._batch, name)

    def __iter__(self) -> Iterator[Any]:
        return itertools.islice(self._batch, 1)


class _FetchedBatches:
    """The record batches of one fetch.

    `whole` has the bytes of the last batch returned if that was reduced to its first record, and is otherwise empty.
    """

    def __init__(self, fetched: Any) -> None:
        self._fetched = fetched
        self.whole = b""

    def next_batch(self) -> Any:
        batch = self._fetched.next_batch()
        if batch is None or batch.magic != 2 or batch.is_control_batch or batch.compression_type:
            self.whole = b""
            return batch
        self.whole = bytes(batch._buffer)  # noqa: SLF001 - there is no public way
        return _FirstRecordOnly(batch)


def install_fast_decoder(consumer: Any) -> None:
    """Patch the consumer to use the fast reader. Its records may then have only offset, timestamp, key and value."""
    # Imported here because bridges do not need it.
    from aiokafka.record.default_records import DefaultRecordBatch  # type: ignore[import-untyped,unused-ignore]

    fetcher = consumer._fetcher  # noqa: SLF001 - as above

    class Records(fetcher.PartitionRecords):  # type: ignore[misc,name-defined]
        """The records of one partition in a fetch."""

        def _unpack_records(self, partition: Any, fetched: Any, *deserializers: Any) -> Iterator[Any]:
            batches = _FetchedBatches(fetched)
            for first in super()._unpack_records(partition, batches, *deserializers):
                for record in DefaultRecordBatch(batches.whole) if batches.whole else (first,):
                    self.next_fetch_offset = record.offset + 1
                    yield record

    fetcher.PartitionRecords = Records

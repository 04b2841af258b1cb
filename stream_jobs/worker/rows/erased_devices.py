"""Drop the log records that devices sent before they were erased (see `lake.devices.tombstones`).

Records are dropped after deduplication, which therefore sees no gap and accepts the device's later batches. A batch
of children is erased row by row and never by its header, because its rows are not the gateway's.

Limits: a record is compared with a tombstone by the log's append time, so the clocks of the message log and of the
machine that erased the device must agree.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.protocol.child_batches import is_child_batch
from lake.devices.tombstones import Tombstones
from stream_jobs.jobs.arrow_columns import DecodedBatch

from .decoding import AcceptedRecord, DeduplicationResult, RejectedRecord


def is_erased(tombstones: Tombstones, device: str, received_at_us: int) -> bool:
    return device in tombstones and received_at_us <= tombstones[device]


def drop_erased_records(deduplicated: DeduplicationResult, tombstones: Tombstones) -> DeduplicationResult:
    """Return `deduplicated` without the batches, gap records and dead letters of erased devices."""
    if not tombstones:
        return deduplicated

    def stays(item: AcceptedRecord | RejectedRecord) -> bool:
        if item.header is None or is_child_batch(item.header):
            return True
        return not is_erased(tombstones, item.header.device, item.record.append_time_ms * 1000)

    return replace(
        deduplicated,
        accepted=[*filter(stays, deduplicated.accepted)],
        dead_letters=[*filter(stays, deduplicated.dead_letters)],
    )


def drop_erased_rows(rows: Any, batches: Sequence[DecodedBatch], tombstones: Tombstones) -> tuple[Any, list[int]]:
    """Drop erased devices' rows from batches of several devices. `rows` has the rows of `batches`, in order.

    Return the remaining rows, and how many of them belong to each batch.
    """
    counts = [batch.header.rows for batch in batches]
    if not tombstones:
        return rows, counts

    # `drop_erased_records()` has dealt with the batches of one device.
    arrivals_us = [batch.received_at_us for batch in batches if batch.devices is not None]
    if not arrivals_us or min(arrivals_us) > max(tombstones.values()):
        return rows, counts

    # A device without a tombstone gets a null here, and its rows stay.
    positions = pc.index_in(rows["device"].cast(pa.string()), pa.array(tombstones.keys(), pa.string()))
    erased_at_us = pa.array(tombstones.values(), pa.int64()).take(positions)
    stays = pc.fill_null(pc.greater(rows["received_at"].cast(pa.int64()), erased_at_us), True)

    remaining = []
    start = 0
    for count in counts:
        remaining.append(pc.sum(stays.slice(start, count), min_count=0).as_py())
        start += count
    return rows.filter(stays), remaining

"""Accept the consumer's records into the buffer, and continue after offsets that the log does not have.

During a micro-batch, records are accepted until the buffer is full. Then `offer` blocks, Faust's queue fills and
fetching stops. Heartbeats continue, so backpressure does not cost the worker its group membership.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from edgewater.errors import FencedError, RetryError
from stream_jobs.service_alerts import DataLoss
from stream_jobs.worker.assignment import Assignment
from stream_jobs.worker.consuming.read_positions import ReadPositions
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord, OfferResult, RecordBuffer
from stream_jobs.worker.writing.lake_writer import LakeWriter
from stream_jobs.worker.writing.micro_batch_schedule import MicroBatchSchedule
from stream_jobs.worker.writing.micro_batch_thread import MicroBatchThread

__all__ = ["RecordIntake"]


class RecordIntake:
    """Fills the buffer, and tells the schedule. Whoever frees space in the buffer must set `has_capacity`."""

    def __init__(
        self,
        assignment: Assignment,
        writer: LakeWriter,
        thread: MicroBatchThread,
        buffer: RecordBuffer,
        positions: ReadPositions,
        schedule: MicroBatchSchedule,
        *,
        transaction_bytes_max: int,
        has_capacity: asyncio.Event,
        is_stopping: Callable[[], bool],
        raise_alert: Callable[[str], None],
    ) -> None:
        self._assignment = assignment
        self._writer = writer
        self._thread = thread
        self._buffer = buffer
        self._positions = positions
        self._schedule = schedule
        self._transaction_bytes_max = transaction_bytes_max
        self._has_capacity = has_capacity
        self._is_stopping = is_stopping
        self._raise_alert = raise_alert

    async def offer(self, *records: ConsumedRecord) -> None:
        """Buffer the records. After each, wait until the buffer has capacity for another."""
        # The loop runs for every record, so it uses locals and calls the schedule only when something changes.
        buffer = self._buffer
        arrived = self._schedule.arrived
        pending_seeks = self._positions.pending_seeks
        taken = OfferResult.TAKEN

        for record in records:
            verdict = buffer.offer(record)
            if verdict is taken:
                if not arrived.is_set():
                    self._schedule.on_first_record()
                if buffer.pending_bytes >= self._transaction_bytes_max:
                    self._schedule.make_due()
                if pending_seeks:
                    pending_seeks.pop(record.partition, None)
            elif verdict is OfferResult.AHEAD:
                first_missing = await self._positions.seek_back(record, self._are_offsets_missing)
                if first_missing is not None:
                    await self._skip_missing_offsets(record, first_missing)

            # Waiting here stops Faust from fetching more.
            while buffer.full and not self._is_stopping():
                self._has_capacity.clear()
                await self._has_capacity.wait()

    async def _skip_missing_offsets(self, record: ConsumedRecord, expected: int) -> None:
        """Continue after offsets that the log does not have.

        If they were deleted from the start of the log, restore the partitions, which determines where each producer
        session continues. Otherwise raise an alert and skip them.
        """
        async with self._assignment.lock:
            try:
                log_start = await self._thread.run(lambda: self._writer.fetch_start_offset(record.partition))
            except (RetryError, FencedError):
                return
            if self._buffer.get_expected_offset(record.partition) != expected:
                return
            if log_start > expected:
                await self._assignment.reload(
                    f"the log has deleted {expected} to {record.offset - 1} of {record.partition}"
                )
                return

        text = (
            f"the log has no records {expected} to {record.offset - 1} of partition {record.partition}; "
            f"continuing at {record.offset}"
        )
        self._raise_alert(DataLoss(text))
        self._buffer.skip_to(record.partition, record.offset)
        await self.offer(record)

    async def _are_offsets_missing(self, record: ConsumedRecord, expected: int) -> bool:
        """Return True if the log has nothing between `expected` and `record`, and `expected` is still current."""
        async with self._assignment.lock:
            try:
                first = await self._thread.run(
                    lambda: self._writer.find_first_offset(record.partition, expected, record.offset + 1)
                )
            except (RetryError, FencedError):
                return False
        return first == record.offset and self._buffer.get_expected_offset(record.partition) == expected

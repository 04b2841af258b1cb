"""Accept the consumer's records into the buffer, and continue after offsets that the log does not have.

During a micro-batch, records are accepted until the buffer is full. Then `offer` blocks, Faust's queue fills and
fetching stops. Heartbeats continue, so backpressure does not cost the worker its group membership.
"""

from collections.abc import Awaitable, Callable

from stream_jobs.service_alerts import DataLoss
from stream_jobs.worker.consuming.read_positions import ReadPositions
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord, OfferResult, RecordBuffer
from stream_jobs.worker.writing.micro_batch_schedule import MicroBatchSchedule


class RecordIntake:
    """Fills the buffer, and notifies the schedule."""

    def __init__(
        self,
        buffer: RecordBuffer,
        positions: ReadPositions,
        schedule: MicroBatchSchedule,
        *,
        transaction_bytes_max: int,
        are_offsets_missing: Callable[[ConsumedRecord, int], Awaitable[bool]],
        raise_alert: Callable[[str], None],
    ) -> None:
        """`are_offsets_missing` asks the log whether it has nothing between an expected offset and a later record."""
        self._buffer = buffer
        self._positions = positions
        self._schedule = schedule
        self._transaction_bytes_max = transaction_bytes_max
        self._are_offsets_missing = are_offsets_missing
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
                if self._schedule.hurried_mappings:
                    self._schedule.on_record(record.value)
                if record.held_s:
                    self._schedule.on_held_record(record.held_s)
                if buffer.pending_bytes >= self._transaction_bytes_max:
                    self._schedule.make_due()
                if pending_seeks:
                    pending_seeks.pop(record.partition, None)
            elif verdict is OfferResult.AHEAD:
                first_missing = await self._positions.seek_back(record, self._are_offsets_missing)
                if first_missing is not None:
                    await self._skip_missing_offsets(record, first_missing)

            if buffer.full:
                await buffer.wait_for_capacity()  # Waiting here stops Faust from fetching more.

    async def _skip_missing_offsets(self, record: ConsumedRecord, expected: int) -> None:
        """Report the offsets that the log does not have as lost, and continue with `record`."""
        text = (
            f"the log has no records {expected} to {record.offset - 1} of partition {record.partition}; "
            f"continuing at {record.offset}"
        )
        self._raise_alert(DataLoss(text))
        self._buffer.skip_to(record.partition, record.offset)
        await self.offer(record)

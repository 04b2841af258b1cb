"""Notice that the log was rewound or lacks records, or that another worker has written the partitions."""

import logging

from edgewater.errors import FencedError, RetryError
from edgewater.system.clock import Clock
from stream_jobs.worker.assignment import Assignment
from stream_jobs.worker.consuming.read_positions import ReadPositions
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord, RecordBuffer
from stream_jobs.worker.writing.lake_writer import LakeWriter
from stream_jobs.worker.writing.micro_batch_thread import MicroBatchThread

_log = logging.getLogger("edgewater.worker")

_IDLE_CHECK_INTERVAL_S = 5.0
"""How often an idle worker checks whether the log has restarted or another worker has written its partitions."""


class AssignmentCheck:
    """Restores the partitions if their state in memory is outdated. Call `poll()` on every tick."""

    def __init__(
        self,
        assignment: Assignment,
        writer: LakeWriter,
        thread: MicroBatchThread,
        buffer: RecordBuffer,
        positions: ReadPositions,
        clock: Clock,
    ) -> None:
        self._assignment = assignment
        self._writer = writer
        self._thread = thread
        self._buffer = buffer
        self._positions = positions
        self._clock = clock

        self._next_idle_check_s = 0.0
        self.problem = ""
        """Why the log or the lake could not be reached while no records arrived."""

    async def poll(self) -> None:
        if self._assignment.lock.locked():
            return

        if rewind := self._positions.describe_rewind(self._assignment.partitions):
            async with self._assignment.lock:
                await self._assignment.reload(rewind)
            return

        if not self._buffer.pending_bytes and self._clock.monotonic_s() >= self._next_idle_check_s:
            self._next_idle_check_s = self._clock.monotonic_s() + _IDLE_CHECK_INTERVAL_S
            await self._check_idle()

    async def _check_idle(self) -> None:
        async with self._assignment.lock:
            generation = self._assignment.generation
            partitions = dict(self._assignment.partitions)
            if not partitions:
                self.problem = ""
                return

            try:
                await self._thread.run(lambda: self._writer.check_idle(partitions))
            except RetryError as error:
                _log.info("cannot check the log and the lake for changes: %s", error)
                self.problem = f"cannot reach the log or the lake: {error}"
            except FencedError as error:
                self.problem = ""  # Both have answered.
                if generation == self._assignment.generation:
                    await self._assignment.reload(str(error))
            else:
                self.problem = ""
                unpaused = [number for number in partitions if number not in self._assignment.pending_handovers]
                await self._positions.seek_unread(unpaused)

    async def are_offsets_missing(self, record: ConsumedRecord, expected: int) -> bool:
        """Return True if the log has nothing between `expected` and `record`, and `expected` is still current.

        If the offsets were deleted from the start of the log, or the log was rewound, restore the partitions instead.
        That reports the loss, and determines where each producer session continues.
        """

        def is_still_expected() -> bool:
            return self._buffer.get_expected_offset(record.partition) == expected

        async with self._assignment.lock:
            try:
                first = await self._thread.run(
                    lambda: self._writer.find_first_offset(record.partition, expected, record.offset + 1)
                )
            except RetryError:
                return False  # The next record that is ahead asks again.
            except FencedError as error:
                if is_still_expected():
                    await self._assignment.reload(str(error))
                return False
        return first == record.offset and is_still_expected()

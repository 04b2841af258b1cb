"""Track the partitions that a worker owns, through rebalances, fencing and shard handovers.

On an assignment, the partitions are restored from the lake and checked against the log.

Guarantees: a new assignment discards all in-memory state, so nothing depends on how the rebalance went.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence

from edgewater.errors import RetryError, StopError
from edgewater.system.clock import Clock
from stream_jobs.worker.consuming.read_positions import ReadPositions
from stream_jobs.worker.positions.resume_position import AssignedPartition
from stream_jobs.worker.positions.shard_handover import PendingHandover
from stream_jobs.worker.writing.lake_writer import LakeWriter
from stream_jobs.worker.writing.micro_batch_commit import AbandonedError
from stream_jobs.worker.writing.micro_batch_thread import MicroBatchThread

_log = logging.getLogger("edgewater.worker")

_POLL_S = 0.5
_MICRO_BATCH_WAIT_S = 5.0
"""How long an assignment waits for a running micro-batch before it is finished in the background."""
_RESTORE_GRACE_S = 10.0
"""The same for a restore that is blocked beyond `lake_timeout_s`. Faust would cancel it 30 s after that timeout."""


class Assignment:
    """The partitions of one worker, for use in the event loop's thread.

    To work on them, hold `lock` and note `generation`. Apply the result only if the generation is still the same.
    """

    def __init__(
        self,
        writer: LakeWriter,
        thread: MicroBatchThread,
        positions: ReadPositions,
        clock: Clock,
        *,
        lake_timeout_s: float,
        describe_outage: Callable[[], str],
        is_stopping: Callable[[], bool],
        on_restored: Callable[[], None],
    ) -> None:
        self._writer = writer
        self._thread = thread
        self._positions = positions
        self._clock = clock
        self._lake_timeout_s = lake_timeout_s
        self._describe_outage = describe_outage
        self._is_stopping = is_stopping
        self._on_restored = on_restored

        self.partitions: dict[int, AssignedPartition] = {}
        self.generation = 0
        """Grows whenever the partitions are given up or restored. Work that began before that must not be applied."""
        self.lock = asyncio.Lock()
        """Held while the micro-batch thread works on the partitions, so that a restore never overlaps a micro-batch."""
        self.written_offsets: dict[int, int] = {}
        self.pending_handovers: dict[int, PendingHandover] = {}
        self.is_abandoned = False
        """Whether a micro-batch has advanced the partitions without being written. Only a restore undoes that."""
        self._late_restore: tuple[int, asyncio.Task[dict[int, int]]] | None = None
        """The restore that waits for the end of an outage or of a micro-batch, with its generation."""
        self.revoked_s: float | None = None
        """When the partitions were given up, until the next assignment has been restored."""
        self.assigned_once = False

    def revoke(self) -> None:
        """Drop buffered records and abort pending lake operations, since other workers may now own the partitions."""
        if self.revoked_s is None:
            self.revoked_s = self._clock.monotonic_s()
        self.generation += 1
        self._positions.reset({})
        self.pending_handovers.clear()
        self._writer.wake()

    def abort_work(self) -> None:
        """Abort a write that is still retrying."""
        self.generation += 1
        self._writer.wake()

    async def assign(self, numbers: Sequence[int]) -> dict[int, int]:
        """Restore the assigned partitions, and return the offsets to read from.

        Raise StopError if the lake or the log does not respond within `lake_timeout_s`. While the lake is known to be
        unreachable, or a slow step is running, return no offsets and restore later, so that the worker stays in its
        group.
        """
        self.revoke()
        generation = self.generation
        assigned_s = self._clock.monotonic_s()
        started = asyncio.Event()
        restore = asyncio.create_task(self._restore_assignment(numbers, generation, started))

        def is_late() -> bool:
            limit_s = self._lake_timeout_s + _RESTORE_GRACE_S if started.is_set() else _MICRO_BATCH_WAIT_S
            return self._clock.monotonic_s() > assigned_s + limit_s

        try:
            while not (self._describe_outage() or is_late()):
                done, _ = await asyncio.wait([restore], timeout=_POLL_S)
                if done:
                    positions = restore.result()
                    return positions if generation == self.generation else {}
        except asyncio.CancelledError:
            restore.cancel()
            raise

        if generation == self.generation:
            self._late_restore = generation, restore
            self.written_offsets = self.get_consumed_offsets(numbers)
        return {}

    async def finish_late_restore(self) -> None:
        """Start reading if a restore that `assign()` did not wait for has finished."""
        if self._late_restore is None:
            return
        generation, restore = self._late_restore
        if restore.done():
            self._late_restore = None
            positions = restore.result()
            if generation == self.generation:
                await self._positions.seek(positions)

    async def _restore_assignment(
        self, numbers: Sequence[int], generation: int, started: asyncio.Event
    ) -> dict[int, int]:
        async with self.lock:
            if generation != self.generation:
                return {}
            started.set()
            deadline_s = self._clock.monotonic_s() + self._lake_timeout_s

            def should_abort() -> bool:
                is_overdue = self._late_restore is None and self._clock.monotonic_s() > deadline_s
                return generation != self.generation or is_overdue

            try:
                partitions = await self._thread.run(lambda: self._writer.restore_partitions(numbers, should_abort))
            except AbandonedError as error:
                if generation != self.generation:
                    return {}
                raise StopError(
                    f"partitions {sorted(numbers)} could not be restored within {self._lake_timeout_s:g} s "
                    f"({error}); check that the lake and the log are available, then restart the worker"
                ) from None

            if generation != self.generation:
                return {}
            positions = self._set_partitions(partitions)
            self.revoked_s = None

        _log.info("partitions %s", ", ".join(f"{number} from {offset}" for number, offset in sorted(positions.items())))
        self.assigned_once = True
        self._on_restored()
        return positions

    def _set_partitions(self, partitions: dict[int, AssignedPartition]) -> dict[int, int]:
        self.partitions = partitions
        self.is_abandoned = False
        positions = {number: partition.offset for number, partition in partitions.items()}
        self._positions.reset(positions)
        self.pending_handovers.clear()
        self.written_offsets = dict(positions)
        return positions

    def get_consumed_offsets(self, numbers: Sequence[int]) -> dict[int, int]:
        """Return the lake's offsets for those of the partitions that this worker owns. They are used to display lag."""
        return {number: self.written_offsets[number] for number in numbers if number in self.written_offsets}

    async def reload(self, reason: str) -> None:
        """Discard the in-memory state and restore the same partitions again. The caller must hold the lock."""
        if self.revoked_s is not None:
            # The next assignment restores its own partitions, and a new generation would discard it.
            self.is_abandoned = True
            return

        self.generation += 1
        generation = self.generation
        numbers = list(self.partitions)
        self._positions.drop_records()
        _log.warning("restoring partitions %s again: %s", sorted(numbers), reason)

        def should_abort() -> bool:
            return self._is_stopping() or generation != self.generation

        try:
            partitions = await self._thread.run(lambda: self._writer.restore_partitions(numbers, should_abort))
        except AbandonedError as error:
            _log.info("restore aborted: %s", error)  # If a rebalance interrupted this, it restores the new assignment.
            return
        if generation == self.generation:
            await self._positions.seek(self._set_partitions(partitions))

    def pause_for_handovers(self, handovers: Sequence[PendingHandover]) -> None:
        for handover in handovers:
            _log.info("%s", handover)
            self.pending_handovers[handover.partition] = handover
            self._positions.pause(handover.partition, handover.offset)

    async def resume_after_handovers(self) -> None:
        """Resume the partitions whose shard handover is complete."""
        if not self.pending_handovers or self.lock.locked():
            return

        async with self.lock:
            generation = self.generation
            handovers = list(self.pending_handovers.values())

            def find_completed() -> list[int]:
                return [
                    handover.partition
                    for handover in handovers
                    if self._writer.is_handover_complete(self.partitions[handover.partition], handover)
                ]

            try:
                numbers = await self._thread.run(find_completed)
            except RetryError as error:
                _log.info("cannot check whether a shard handover is complete: %s", error)
                return
            if numbers and generation == self.generation:
                for number in numbers:
                    del self.pending_handovers[number]
                await self._positions.resume(numbers)

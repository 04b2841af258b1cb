"""Keep the consumer reading at the offsets that the worker's buffer expects.

Limits: a seek that has no effect is repeated once a second. After SEEKS_MAX attempts, the offsets may be missing from
the log, which the caller checks with a separate client.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Protocol

from edgewater.system.clock import Clock

from .record_buffer import ConsumedRecord, RecordBuffer

SEEKS_MAX = 3
_SEEK_INTERVAL_S = 1.0


class RecordSource(Protocol):
    """The consumer that delivers records: Faust, or a fake in tests."""

    async def seek(self, positions: Mapping[int, int]) -> None:
        """Continue reading at these offsets."""
        ...

    def end_offset(self, partition: int) -> int | None:
        """Return the partition's last known end offset, or None if it is unknown."""
        ...


class ReadPositions:
    """Compares what the source delivers with what the buffer expects, and seeks where they differ."""

    def __init__(self, source: RecordSource, buffer: RecordBuffer, clock: Clock) -> None:
        self._source = source
        self._buffer = buffer
        self._clock = clock
        self.pending_seeks: dict[int, tuple[float, int]] = {}
        """The time of the last seek and the number of attempts, for each partition where none has had an effect."""

    def reset(self, positions: Mapping[int, int]) -> None:
        """Drop the buffered records, and expect these offsets next."""
        self._buffer.reset(positions)
        self.pending_seeks.clear()

    def drop_records(self) -> None:
        """Drop the buffered records, and accept none until the next `reset()`."""
        self._buffer.reset({})

    def pause(self, partition: int, offset: int) -> None:
        """Accept no records of the partition until `resume()` continues it at `offset`."""
        self._buffer.pause(partition, offset)

    async def resume(self, partitions: Iterable[int]) -> None:
        await self.seek({number: self._buffer.resume(number) for number in partitions})

    async def seek(self, positions: Mapping[int, int]) -> None:
        await self._source.seek(positions)

    async def seek_back(
        self, record: ConsumedRecord, are_missing: Callable[[ConsumedRecord, int], Awaitable[bool]]
    ) -> int | None:
        """Seek to the expected offset, since `record` lies beyond it.

        If seeking has not helped and `are_missing` confirms that the log lacks that offset, return the offset instead.
        """
        now_s = self._clock.monotonic_s()
        expected = self._buffer.get_expected_offset(record.partition)
        assert expected is not None
        sought_s, attempts = self.pending_seeks.get(record.partition, (-_SEEK_INTERVAL_S, 0))
        if now_s < sought_s + _SEEK_INTERVAL_S:
            return None  # The record was fetched before the seek took effect.
        if attempts >= SEEKS_MAX and await are_missing(record, expected):
            self.pending_seeks.pop(record.partition, None)
            return expected
        if self._buffer.get_expected_offset(record.partition) != expected:
            return None  # The partition was restored or revoked during the check.

        self.pending_seeks[record.partition] = (now_s, attempts + 1)
        await self._source.seek({record.partition: expected})
        return None

    def describe_rewind(self, partitions: Iterable[int]) -> str:
        """Describe the first partition that ends before its expected offset, or return "" if there is none."""
        for number in partitions:
            expected = self._buffer.get_expected_offset(number)
            end = self._source.end_offset(number)
            if expected is not None and end is not None and end < expected:
                return f"partition {number} ends at {end}, expected was {expected}"
        return ""

    async def seek_unread(self, partitions: Iterable[int]) -> None:
        """Seek to the expected offset of each partition that has unread records.

        Faust drops fetched records when it pauses its flow, and no later record may arrive to reveal the gap.
        """
        unread = {}
        for number in partitions:
            expected = self._buffer.get_expected_offset(number)
            end = self._source.end_offset(number)
            if expected is not None and end is not None and end > expected:
                unread[number] = expected
        if unread and not self._buffer.pending_bytes:
            await self._source.seek(unread)

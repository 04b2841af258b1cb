"""Deletes records of the log that everybody has consumed and that are older than `log_kept_s`.

Of each partition of `edgewater.batches` the log keeps what is above the lowest of

    the offset of each job of this lake            none yet for a partition: everything stays
    the offset that any consumer group committed   jobs that write to other lakes, other programs
    the offset of the bridges' oldest checkpoint   none: everything stays
    the first record younger than `log_kept_s`

and one record more, by whose checksum the lake knows the log again.

**Delivery**: only what is committed in the lake counts as consumed. A job of another lake whose group the log has
forgotten (seven days without members) has no say any more. **Bounds**: one look in `INTERVAL_S`, a few requests
a partition.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from stream_jobs.checkpoints.restore import read_checkpoints
from stream_jobs.checkpoints.truncation_check import RecordReader, fits

__all__ = ["INTERVAL_S", "Consumed", "Held", "Trimming", "lowest"]

INTERVAL_S = 60.0


class TrimmedLog(RecordReader, Protocol):
    """What trimming needs of `kafka_client.LogClient`."""

    def topic_id(self, topic: str) -> str: ...

    def partition_count(self, topic: str) -> int: ...

    def offset_at(self, topic: str, partition: int, time_ms: int) -> int: ...

    def committed_offsets(self, topic: str) -> dict[str, dict[int, int]]: ...

    def delete_records(self, topic: str, partition: int, before: int) -> None: ...

    def close(self) -> None: ...


class Consumed(Protocol):
    """Where somebody stands in a partition: the next offset, the topic's id, the checksum of the record before."""

    @property
    def offset(self) -> int: ...

    @property
    def topic_id(self) -> str: ...

    @property
    def last_record_crc(self) -> int | None: ...


@dataclass(frozen=True, slots=True, order=True)
class Held:
    """The log is kept from `offset` on for `by`."""

    offset: int
    by: str


def lowest(
    partition: int,
    written: Mapping[tuple[str, int], int],
    committed: Mapping[str, Mapping[int, int]],
    checkpoint: int | None,
    young: int,
) -> Held:
    """From where on the partition is kept, and for whom; pure.

    `written`: (job, partition) -> offset of this lake, 0 where it is of another history of the log. `committed`: group
    -> partition -> offset, of groups that have committed any. `checkpoint`: the bridges' oldest that is of the log as
    it is. `young`: the first offset that is to be kept for its age."""
    held = [Held(young, "its age"), Held(checkpoint or 0, "the bridges' oldest checkpoint")]
    held += [Held(written.get((job, partition), 0), f"job {job}") for job in sorted({job for job, _ in written})]
    held += [Held(offsets.get(partition, 0), f"group {group}") for group, offsets in sorted(committed.items())]
    return min(held)


class Trimming:
    """For one thread."""

    def __init__(
        self,
        open_log: Callable[[], TrimmedLog],
        positions: Callable[[], Mapping[tuple[str, int], Consumed]],
        kept_s: float,
        clock: Clock,
    ) -> None:
        """`positions` are those of the lake by (job, partition), decided ones."""
        self._open_log = open_log
        self._positions = positions
        self._kept_ms = round(kept_s * 1000)
        self._clock = clock
        self._interval_s = min(INTERVAL_S, max(1.0, kept_s))
        self._due_s = 0.0
        self._held: dict[int, Held] = {}
        self.records = 0

    def fields(self) -> dict[str, Any]:
        """For the status: records deleted, and per partition from where on and for whom it is kept."""
        return {
            "log_records_deleted": self.records,
            "log_kept_from": {str(number): [held.offset, held.by] for number, held in sorted(self._held.items())},
        }

    def step(self) -> str | None:
        """When it is time, delete what may go; what was done. RetryError, StopError: as the log's."""
        now_s = self._clock.monotonic_s()
        if now_s < self._due_s:
            return None
        self._due_s = now_s + self._interval_s
        # A chain without a topic is that of steps with a memory, which read the lake.
        positions = {key: position for key, position in self._positions().items() if position.topic_id}
        if not positions:
            return None
        log = self._open_log()
        try:
            deleted = self._trimmed(log, positions)
        finally:
            log.close()
        self.records += deleted
        return f"deleted {deleted} records of the log that everybody has consumed" if deleted else None

    def _trimmed(self, log: TrimmedLog, positions: Mapping[tuple[str, int], Consumed]) -> int:
        topic_id = log.topic_id(LOG_BATCHES)
        committed = log.committed_offsets(LOG_BATCHES)
        before_ms = self._clock.time_us() // 1000 - self._kept_ms
        deleted = 0
        for partition in range(log.partition_count(LOG_BATCHES)):
            start, _ = log.offsets(LOG_BATCHES, partition)
            young = log.offset_at(LOG_BATCHES, partition, before_ms)
            if young - 1 <= start:
                self._held[partition] = Held(young, "its age")
                continue
            # A log that was truncated has records that nobody has had, at offsets that everybody is beyond.
            written = {
                key: position.offset if key[1] == partition and _fits(log, partition, topic_id, position) else 0
                for key, position in positions.items()
            }
            checkpoints = [kept.checkpoint for kept in read_checkpoints(log, partition)[0]]
            oldest = min((each.offset for each in checkpoints if _fits(log, partition, topic_id, each)), default=None)
            held = self._held[partition] = lowest(partition, written, committed, oldest, young)
            if held.offset - 1 > start:
                crash_point("worker.trim.before")
                log.delete_records(LOG_BATCHES, partition, held.offset - 1)
                crash_point("worker.trim.after")
                deleted += held.offset - 1 - start
        return deleted


def _fits(log: TrimmedLog, partition: int, topic_id: str, consumed: Consumed) -> bool:
    """Whether what somebody has consumed is of the log as it is now."""
    return consumed.topic_id == topic_id and fits(log, partition, consumed.offset, consumed.last_record_crc)

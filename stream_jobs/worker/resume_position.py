"""Where a worker goes on reading a partition, and with which dedup state.

The position in the lake decides, never the group's. It is kept with the topic's id and the checksum of the last record
consumed. Where those do not match, the log was truncated or made anew: everything in it is read again, and
deduplication removes what was written before. Where the log begins beyond the position, records were deleted before
they were written; the bridges' checkpoint then says where each epoch goes on.

A log that was truncated under a running worker may have grown beyond the position again. So a worker asks all this
whenever the log was started again (`LakeWriter`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import Table
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Header
from stream_jobs.checkpoints.restore import counting_checkpoint, header_of, read_checkpoints

__all__ = ["Head", "Later", "LogFacts", "LogView", "Partition", "read_facts", "read_later", "restore", "resume_at"]


class Later(NamedTuple):
    """The bridges' dedup state at their checkpoint, the headers of the records from the log's start up to there, and
    when the first of these was appended (None: there is none)."""

    dedup: PartitionDedup
    headers: Sequence[Header]
    start_ms: int | None


class _Consumed(Protocol):
    @property
    def offset(self) -> int: ...

    @property
    def append_time_ms(self) -> int: ...

    @property
    def value(self) -> bytes: ...

    @property
    def crc32(self) -> int: ...


class LogView(Protocol):
    """What recovery asks the log; see `kafka_client.LogClient`."""

    @property
    def connections(self) -> int: ...

    def topic_id(self, topic: str) -> str: ...

    def offsets(self, topic: str, partition: int) -> tuple[int, int]: ...

    def end(self, topic: str, partition: int) -> int: ...

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterable[_Consumed]: ...

    def tables(self) -> tuple[Table, Table] | None: ...

    def partition_count(self, topic: str) -> int: ...

    def close(self) -> None: ...


class Head(Protocol):
    """The lake's last transaction of a (job, partition); `state` is empty and `transaction` 0 before the first."""

    @property
    def transaction(self) -> int: ...

    @property
    def offset(self) -> int: ...

    @property
    def topic_id(self) -> str: ...

    @property
    def last_record_crc(self) -> int: ...

    @property
    def state(self) -> bytes: ...


@dataclass(frozen=True, slots=True)
class LogFacts:
    """Of one partition: the topic's id, its first offset, the offset after its last record, and the checksum of the
    record before the lake's offset (None: the log does not have it)."""

    topic_id: str
    start: int
    end: int
    last_crc: int | None


@dataclass(slots=True)
class Partition:
    """A partition this worker has: the dedup state, and what the next transaction must name."""

    number: int
    dedup: PartitionDedup
    transaction: int
    topic_id: str
    last_crc: int
    whole_bytes: int = 0
    """Of the whole state that the lake has from here, 0: none."""
    changes_bytes: tuple[int, ...] = ()
    """Of each change since that has its own file there."""

    @property
    def offset(self) -> int:
        """The offset to read next."""
        return self.dedup.next_offset


def read_facts(log: LogView, partition: int, head: Head | None) -> LogFacts:
    """Ask the log. Raises what the log client raises (RetryError)."""
    topic_id = log.topic_id(LOG_BATCHES)
    start, end = log.offsets(LOG_BATCHES, partition)
    last_crc = None
    if head is not None and start < head.offset <= end:
        for record in log.read(LOG_BATCHES, partition, head.offset - 1, head.offset):
            last_crc = record.crc32
    return LogFacts(topic_id, start, end, last_crc)


def read_later(log: Any, partition: int, start: int) -> Later | None:
    """What the bridges know of a partition behind records that are deleted up to `start`; None: nothing."""
    kept, _ = read_checkpoints(log, partition)
    found, _ = counting_checkpoint(log, partition, kept, log.topic_id(LOG_BATCHES))
    if found is None or found.checkpoint.offset < start:
        return None
    headers, start_ms = [], None
    for record in log.read(LOG_BATCHES, partition, start, found.checkpoint.offset):
        start_ms = record.append_time_ms if start_ms is None else start_ms
        if (header := header_of(record.value)[0]) is not None:
            headers.append(header)
    return Later(PartitionDedup.from_bytes(found.checkpoint.state), headers, start_ms)


def resume_at(partition: int, head: Head | None, facts: LogFacts) -> tuple[int, str]:
    """(offset to read from, what is wrong or empty)."""
    name = f"log {LOG_BATCHES}/{partition}"
    if head is None:
        if facts.start:
            return facts.start, f"{name} begins at {facts.start}: what was before is deleted and was never written here"
        return 0, ""
    if facts.topic_id != head.topic_id:
        return facts.start, (
            f"{name} was made anew (topic {facts.topic_id}, the lake knows {head.topic_id}): read again from "
            f"{facts.start}"
        )
    if head.offset > facts.end:
        return facts.start, (
            f"{name} ends at {facts.end}, the lake is at {head.offset}: the log was rewound and may have lost "
            f"records; read again from {facts.start}"
        )
    if head.offset < facts.start:
        return facts.start, (
            f"{name} begins at {facts.start}, the lake is at {head.offset}: {facts.start - head.offset} records were "
            "deleted before they were written"
        )
    if facts.last_crc is not None and facts.last_crc != head.last_record_crc:
        return facts.start, (
            f"{name} has another record at {head.offset - 1} than the lake consumed there: the log was rewound; read "
            f"again from {facts.start}"
        )
    return head.offset, ""


def restore(
    partition: int,
    head: Head | None,
    facts: LogFacts,
    first_table: Sequence[int],
    others: Callable[[], Iterable[Head | None]] = tuple,
    later: Callable[[int], Later | None] = lambda _: None,
) -> tuple[Partition, str]:
    """The partition at the offset to read from, and what is wrong with the log (or empty).

    `others` gives the heads of the job's other partitions, asked for only when the log is read again: shards may have
    been there. Raises DecodeError for a damaged state: a person has to act, nothing may be guessed here.
    """
    known = head if head is not None and head.state else None
    dedup = PartitionDedup(partition, first_table) if known is None else PartitionDedup.from_bytes(known.state)
    offset, problem = resume_at(partition, known, facts)
    same_log = known is None or known.topic_id == facts.topic_id
    if same_log and facts.start > (known.offset if known else 0):
        if (found := later(facts.start)) is not None:
            gone = dedup.pass_hole(found.dedup, offset, found.headers, found.start_ms)
            problem += f"; at most {gone} batches are lost, the rest of their epochs goes on"
    elif problem:
        # Read again. Where the log's beginning is deleted, the bridges know where shards were then; what the lake knows
        # of that may come from markers that the log has lost.
        found = later(facts.start) if facts.start else None
        if found is not None or not facts.start:
            states = [other.state for other in others() if other is not None and other.state]
            dedup.read_again(first_table, [PartitionDedup.from_bytes(state) for state in states])
        if found is not None:
            dedup.pass_hole(found.dedup, offset, found.headers, found.start_ms)
    dedup.next_offset = offset
    transaction = 0 if head is None else head.transaction
    return Partition(partition, dedup, transaction, facts.topic_id, facts.last_crc or 0), problem

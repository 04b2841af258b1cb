"""One partition: appends, reads, and tracking which offsets are synced to disk.

A partition is used only from the event loop; the syncs themselves run in `group_commit.py`. An append goes to the page
cache immediately and reaches the disk in the next sync round. `begin_sync` lists the files for that round.
`finish_sync` advances `synced_offset` and notifies the waiters. Consumers see only offsets below `synced_offset`, so
they never act on a record that a power loss could remove.

Guarantees: an append whose waiter was called with NONE survives a crash of the process or the machine. After a failed
sync, the page cache may differ from the disk, so the partition accepts and acknowledges nothing until a restart.
Records that were synced earlier are still served. Damage fails only the reads of the damaged offsets.

Limits: the connections' in-flight limits bound the number of waiters. The indexes of MAX_CACHED_INDEXES closed segments
stay in memory.
"""

import contextlib
import os
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

from edgewater.errors import DecodeError
from edgewater.limits import DISK_RECOVERY_MB
from edgewater.system.crash_points import crash_point

from .batches import BatchHeader, Buffer, stamp_header
from .damage import describe_damage
from .error_codes import ErrorCode, ProtocolError
from .producers import AppendedBatch
from .recovery import recover_partition
from .segment import LogSegment, list_damaged_offsets
from .segment_summary import SegmentSummary, store_summary
from .synced_offset import store_synced_offset

MAX_CACHED_INDEXES = 4
SUMMARY_INTERVAL_BYTES = 4 * 1024 * 1024
"""A summary is written after this many bytes, which is roughly the most that recovery scans after kill -9."""
_MAX_READ_HINTS = 16

Waiter = Callable[[ErrorCode], None]


@dataclass
class SegmentUsage:
    """The total size of the segments of all partitions that share this object."""

    bytes: int = 0


@dataclass(frozen=True)
class SyncJob:
    """One partition's work in a sync round: sync `directory` if it is set, then `files` in order."""

    partition: LogPartition
    next_offset: int
    files: tuple[int, ...]
    directory: Path | None
    sizes: tuple[tuple[LogSegment, int], ...]


class LogPartition:
    """Partition `number` of `topic`. The constructor runs crash recovery on `directory`."""

    def __init__(
        self,
        directory: Path,
        topic: str,
        number: int,
        *,
        log_start_offset: int,
        segment_bytes: int,
        usage: SegmentUsage,
        on_scanned: Callable[[], None] = lambda: None,
    ) -> None:
        recovered = recover_partition(directory, log_start_offset, on_scanned)
        self.directory = directory
        self.topic = topic
        self.number = number
        self.segments = recovered.segments
        self.producers = recovered.producers
        self.bytes_cut = recovered.bytes_cut
        self.set_aside = recovered.set_aside
        self.bytes_scanned = recovered.bytes_scanned
        self.log_start_offset = max(log_start_offset, self.segments[0].base_offset)
        self.synced_offset = self.next_offset

        self.failure = ""
        """The reason why appends are rejected until a restart, or "" if the partition is healthy."""
        self.write_error = ""
        """The error message of the last append that the disk rejected. A successful append clears it."""
        self.mark_dirty: Callable[[LogPartition], None] = lambda _: None
        """Called after each append that has to be synced."""
        self.watchers: set[Callable[[], None]] = set()
        """Callbacks that are called once when `synced_offset` advances or the partition fails or is closed."""

        self.segment_bytes = segment_bytes
        self.segment_ms = 0
        """The timestamp span after which the active segment is rolled, or 0 for no limit."""
        self.clean_offset = 0
        """Compaction has processed everything below this offset."""
        self.horizon_ms = 0
        """The time from which the next tombstones may be removed (ms since the epoch), or 0 if there are none."""

        self._usage = usage
        self._usage.bytes += self.bytes_stored
        self._base_offsets = [segment.base_offset for segment in self.segments]
        self._waiters: deque[tuple[int, Waiter]] = deque()
        self._unsynced: list[LogSegment] = []
        self._directory_dirty = False
        self._directory_never_synced = True
        """True until the first sync round, because the previous process may have died before syncing the directory."""
        self._pending_summaries: list[SegmentSummary] = []
        self._syncing = False
        self._closed = False
        self._pinned: frozenset[LogSegment] = frozenset()
        self._summarized_size = recovered.sealed_size
        self._read_hints: dict[int, tuple[LogSegment, int]] = {}
        self._indexed: deque[LogSegment] = deque()

    @property
    def next_offset(self) -> int:
        """The offset that the next record gets."""
        return self.segments[-1].next_offset

    @property
    def bytes_stored(self) -> int:
        return sum(segment.size for segment in self.segments)

    @property
    def damaged_offsets(self) -> list[range]:
        """The offsets that were found to be damaged or missing, apart from deleted ones."""
        return list_damaged_offsets(self.segments, self.log_start_offset)

    def is_closed(self) -> bool:
        return self._closed

    @property
    def closed_segments(self) -> list[LogSegment]:
        """The leading segments that are complete and synced."""
        return list(takewhile(lambda segment: segment.descriptor < 0, self.segments[:-1]))

    def append(self, header: BatchHeader, batch: Buffer, append_time_ms: int | None) -> AppendedBatch:
        """Append a validated batch. If an idempotent producer repeats a batch, return the original's position.

        Pass `append_time_ms` for topics with LogAppendTime. Raise ProtocolError with the error code for the producer.
        """
        if self.failure:
            raise ProtocolError(ErrorCode.KAFKA_STORAGE_ERROR, self.failure)
        duplicate = self.producers.check(header)
        if duplicate is not None:
            return duplicate

        try:
            if self._needs_roll(header, append_time_ms):
                self._roll()
            active = self.segments[-1]
            stamped, packed = stamp_header(header, batch, active.next_offset, append_time_ms)
            active.append(packed, stamped, memoryview(batch))
        except OSError as error:
            raise ProtocolError(ErrorCode.KAFKA_STORAGE_ERROR, self._handle_append_error(error)) from None

        self.write_error = ""
        self._usage.bytes += stamped.size
        self.producers.record(stamped)
        if self.unsummarized_bytes >= SUMMARY_INTERVAL_BYTES:
            self._queue_summary()
        if not self._unsynced or self._unsynced[-1] is not active:
            self._unsynced.append(active)
        self.mark_dirty(self)

        time_ms = stamped.max_timestamp if append_time_ms is not None else -1
        return AppendedBatch(
            stamped.base_sequence, stamped.last_sequence, stamped.base_offset, stamped.next_offset, time_ms
        )

    @property
    def unsummarized_bytes(self) -> int:
        """The bytes of the active segment that recovery would have to scan after kill -9."""
        return self.segments[-1].size - self._summarized_size

    def _queue_summary(self) -> None:
        active = self.segments[-1]
        self._summarized_size = active.size
        self._pending_summaries.append(active.build_summary(self.producers.to_bytes()))

    def _needs_roll(self, header: BatchHeader, append_time_ms: int | None) -> bool:
        """Return True if this batch would take the active segment past its size limit or its time span."""
        active = self.segments[-1]
        if not active.size:
            return False
        if active.size + header.size > self.segment_bytes:
            return True
        first_ms = active.first_timestamp() if self.segment_ms else -1
        time_ms = header.max_timestamp if append_time_ms is None else append_time_ms
        return first_ms >= 0 and time_ms - first_ms > self.segment_ms

    def _handle_append_error(self, error: OSError) -> str:
        """Record a failed append, and return the error message.

        The producer may retry, for example after a full disk. If the file's length is now uncertain, the partition
        fails instead.
        """
        active = self.segments[-1]
        advice = f"free some space (at least {DISK_RECOVERY_MB} MB) or check the disk"
        message = f"append to {self.topic}-{self.number} failed: {error.strerror}; {advice}"
        try:
            active.trim_preallocation()
            size_intact = os.fstat(active.descriptor).st_size == active.size
        except OSError:
            size_intact = False
        if not size_intact:
            self.fail(message)
        self.write_error = message
        return message

    def roll(self) -> None:
        """Start a new segment, so that the active one can be compacted or deleted.

        Do nothing if the active segment is empty or the partition has failed. Raise OSError if the file cannot be
        created.
        """
        if self.segments[-1].size and not self.failure:
            self._roll()
            self.mark_dirty(self)

    def _roll(self) -> None:
        """Start a new segment. Both segments get their summaries after the sync round that covers them."""
        active = self.segments[-1]
        new_segment = LogSegment(self.directory, active.next_offset)
        new_segment.open(create=True)
        crash_point("log.roll.created")
        active.trim_preallocation()
        producers = self.producers.to_bytes()
        self._pending_summaries += [active.build_summary(producers), new_segment.build_summary(producers)]
        self.segments.append(new_segment)
        self._base_offsets.append(new_segment.base_offset)
        self._unsynced.append(new_segment)
        self._directory_dirty = True
        self._summarized_size = 0

    def when_synced(self, next_offset: int, waiter: Waiter) -> None:
        """Call `waiter` with NONE once everything below `next_offset` is synced, or with an error code on failure."""
        if self.failure and next_offset > self.synced_offset:
            waiter(ErrorCode.KAFKA_STORAGE_ERROR)
        elif next_offset <= self.synced_offset:
            waiter(ErrorCode.NONE)
        else:
            self._waiters.append((next_offset, waiter))

    def begin_sync(self) -> SyncJob | None:
        """Return the next sync job, or None if there is nothing to sync or a job is already running."""
        if self._syncing or self._closed or self.failure or not self._unsynced:
            return None
        self._syncing = True
        sizes = tuple((segment, segment.size) for segment in self._unsynced)
        directory = self.directory if self._directory_dirty or self._directory_never_synced else None
        self._unsynced = []
        self._directory_dirty = False
        self._directory_never_synced = False
        return SyncJob(self, self.next_offset, tuple(segment.descriptor for segment, _ in sizes), directory, sizes)

    def finish_sync(self, job: SyncJob, error: OSError | None) -> None:
        """Advance the synced offset and notify the waiters, or fail the partition if the sync failed."""
        self._syncing = False
        if self._closed:
            self._close_files()
            return
        if error is not None:
            where = f"{self.topic}-{self.number}"
            self.fail(f"fdatasync of {where} failed: {error.strerror}; check the disk, then restart the log")
            return

        for segment, size in job.sizes:
            segment.synced_size = size
        self.synced_offset = job.next_offset
        last_segment, _ = job.sizes[-1]
        self._add_read_hint(last_segment)
        store_synced_offset(self.directory, self.synced_offset)
        self._finish_segments()
        self._delete_segments()

        crash_point("log.acknowledge.before")
        while self._waiters and self._waiters[0][0] <= self.synced_offset:
            _, waiter = self._waiters.popleft()
            waiter(ErrorCode.NONE)
        crash_point("log.acknowledge.after")
        self._notify_watchers()

    def _finish_segments(self) -> None:
        """Write the summaries whose data is now synced, and close the segments that are complete."""
        if not self._pending_summaries:
            return

        ready = [summary for summary in self._pending_summaries if summary.next_offset <= self.synced_offset]
        self._pending_summaries = self._pending_summaries[len(ready) :]
        by_base = {segment.base_offset: segment for segment in self.segments}
        for summary in ready:
            segment = by_base.get(summary.base_offset)
            if segment is None:
                continue
            self._write_summary(segment, summary)
            if segment is not self.segments[-1] and segment.descriptor >= 0 and segment.synced_size == segment.size:
                segment.close()
                self._cache_index(segment)

    @staticmethod
    def _write_summary(segment: LogSegment, summary: SegmentSummary) -> None:
        """Write a summary, ignoring disk errors, because a summary only makes startup faster."""
        if segment.damage:
            return  # The next start must scan the segment, and so find the damage again.
        with contextlib.suppress(OSError):
            store_summary(segment.summary_path, summary)

    def _cache_index(self, segment: LogSegment) -> None:
        if segment.descriptor >= 0 or segment in self._indexed:
            return
        self._indexed.append(segment)
        if len(self._indexed) > MAX_CACHED_INDEXES:
            self._indexed.popleft().drop_index()

    def fail(self, reason: str) -> None:
        """Reject all further appends, and notify the waiters of the error."""
        self.failure = reason
        waiters, self._waiters = self._waiters, deque()
        for _, waiter in waiters:
            waiter(ErrorCode.KAFKA_STORAGE_ERROR)
        self._notify_watchers()

    def _notify_watchers(self) -> None:
        watchers, self.watchers = self.watchers, set()
        for watcher in watchers:
            watcher()

    def _find_segment(self, offset: int) -> LogSegment:
        return self.segments[max(0, bisect_right(self._base_offsets, offset) - 1)]

    def read(self, offset: int, bytes_max: int, *, whole_first: bool) -> bytes:
        """Return complete, synced batches, starting with the one that contains `offset`.

        Return b"" if there is none yet or none fits into `bytes_max`. Raise ProtocolError (OFFSET_OUT_OF_RANGE) if
        `offset` is below the log start offset or above `next_offset`, and KAFKA_STORAGE_ERROR if its batch is damaged.
        Raise OSError or DecodeError if the file cannot be read for another reason.
        """
        if not self.log_start_offset <= offset <= self.next_offset:
            span = f"{self.log_start_offset} to {self.next_offset}"
            raise ProtocolError(
                ErrorCode.OFFSET_OUT_OF_RANGE, f"offset {offset} is not in {span} of {self.topic}-{self.number}"
            )
        if offset >= self.synced_offset:
            return b""
        try:
            return self._read_intact(offset, bytes_max, whole_first=whole_first)
        except OSError, DecodeError:
            self._find_segment(offset).examine()
            return self._read_intact(offset, bytes_max, whole_first=whole_first)

    def _read_intact(self, offset: int, bytes_max: int, *, whole_first: bool) -> bytes:
        for damaged in self._find_segment(offset).damage:
            if offset in damaged.offsets:
                raise ProtocolError(ErrorCode.KAFKA_STORAGE_ERROR, describe_damage(self.directory, damaged.offsets))

        segment, position, base_offset = self._locate(offset)
        data = segment.read(base_offset, position, bytes_max, whole_first=whole_first)
        self._cache_index(segment)
        return data

    def _locate(self, offset: int) -> tuple[LogSegment, int, int]:
        hint = self._read_hints.get(offset)
        if hint is not None and hint[0].next_offset > offset:
            return *hint, offset
        segment = self._find_segment(offset)
        return segment, *segment.locate(offset)

    def _add_read_hint(self, segment: LogSegment) -> None:
        """Remember the position of the synced offset, at which every consumer that keeps up will read next."""
        self._read_hints[self.synced_offset] = (segment, segment.synced_size)
        if len(self._read_hints) > _MAX_READ_HINTS:
            del self._read_hints[next(iter(self._read_hints))]

    def find_offset_by_time(self, timestamp_ms: int) -> tuple[int, int] | None:
        """Return the offset and timestamp of the first synced record at or after `timestamp_ms`, or None.

        The offset is never below the log start offset.
        """
        for segment in self.segments:
            if segment.max_timestamp >= timestamp_ms and segment.next_offset > self.log_start_offset:
                try:
                    match = segment.find_record_by_time(timestamp_ms)
                except OSError, DecodeError:
                    segment.examine()
                    match = segment.find_record_by_time(timestamp_ms)
                if match is not None:
                    return max(match[0], self.log_start_offset), match[1]
        return None

    def delete_before(self, offset: int) -> None:
        """Delete the segments that lie entirely below `offset`. The catalog must already have it as the log start
        offset.

        Segments that a sync round is using are deleted after the round. If all records are deleted, an empty segment
        preserves the next offset.
        """
        self.log_start_offset = offset
        # Only a closed segment can be deleted, so close one that has deleted records.
        if offset > self.segments[-1].base_offset:
            # If there is no space for a new segment file, the records stay on disk for now, but clients cannot read
            # them.
            with contextlib.suppress(OSError):
                self.roll()
        self._delete_segments()

    def _delete_segments(self) -> None:
        """Delete the closed segments below the log start offset.

        A closed segment is complete and synced, and its successor's directory entry and summary have been written.
        """
        if self._directory_dirty or self._syncing:
            return
        while len(self.segments) > 1 and self.segments[1].base_offset <= self.log_start_offset:
            segment = self.segments[0]
            if segment.descriptor >= 0 or segment in self._pinned:
                break
            del self.segments[0], self._base_offsets[0]
            self._usage.bytes -= segment.size
            segment.path.unlink(missing_ok=True)
            crash_point("log.delete.unlinked")
            segment.summary_path.unlink(missing_ok=True)
            self._read_hints.clear()

    def pin_segments(self, segments: Sequence[LogSegment]) -> None:
        """Protect `segments` from deletion until `unpin_segments()`, while compaction reads them."""
        self._pinned = frozenset(segments)

    def unpin_segments(self) -> None:
        """Lift the protection, and carry out the deletions that it delayed."""
        self._pinned = frozenset()
        if not self._closed:
            self._delete_segments()

    def replace_segments(self, old: Sequence[LogSegment], new: LogSegment, temporary: Path) -> None:
        """Replace the pinned segments `old` with `new`, whose synced contents are in `temporary`.

        The rename is the commit point: recovery uses the old files before it and the new file after it. The caller
        deletes the old files once the rename is durable. Raise OSError if the rename fails.
        """
        first = self.segments.index(old[0])
        assert self.segments[first : first + len(old)] == list(old), "held segments are neither moved nor deleted"
        temporary.rename(new.path)
        self.segments[first : first + len(old)] = [new]
        self._base_offsets = [segment.base_offset for segment in self.segments]
        self._usage.bytes += new.size - sum(segment.size for segment in old)
        self._read_hints.clear()
        self._indexed = deque(segment for segment in self._indexed if segment not in old)

    def checkpoint(self) -> None:
        """Write the active segment's summary, now or after the next sync round, so that recovery need not scan it."""
        active = self.segments[-1]
        if self.failure or not self.unsummarized_bytes:
            return
        if active.synced_size == active.size and not self._unsynced and not self._syncing:
            self._write_summary(active, active.build_summary(self.producers.to_bytes()))
            self._summarized_size = active.size
        else:
            self._queue_summary()

    def close(self) -> None:
        """Fail all waiters, and close the files as soon as no sync round is using them."""
        self._closed = True
        self._usage.bytes -= self.bytes_stored
        self.fail(f"{self.topic}-{self.number} is closed")
        if not self._syncing:
            self._close_files()

    def _close_files(self) -> None:
        for segment in self.segments:
            segment.close()

"""Background maintenance of the log: retention, compaction, segment summaries, and deletions that a full disk delayed.

These steps run every maintenance_interval_ms:

    1. Topics with retention.ms or retention.bytes lose their oldest segments. The deletions are counted.
    2. The active segment of a compacted topic is rolled if max.compaction.lag.ms requires it.
    3. A partition gets a segment summary if it was idle since the last run or has SUMMARY_THRESHOLD_BYTES that no
       summary covers. This keeps the scan at startup short.
    4. Partitions for which `compaction.select_segments` finds work are compacted one after another, in a thread.
       A partition of the batches that is trimmed to its last record loses the rest of that segment in the same way.

Guarantees: a new log start offset is in the catalog before its files are deleted. Compaction syncs the new file,
renames it, syncs the rename, and only then deletes the old files. A failed pass loses nothing, raises a service alert,
and is retried in the next run.

Limits: one pass runs at a time, within compaction_keys_max and compaction_bytes_per_s. The event loop itself does one
rename per new file. A group of segments is rewritten only if the disk has space for a full copy of it.
"""

import asyncio
import logging
import shutil
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import DecodeError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point

from . import compaction
from .error_codes import ProtocolError
from .partition import LogPartition
from .retention_clock import RetentionClock
from .segment import LogSegment
from .settings import LogSettings
from .store import LogStore, LogTopic
from .topic_config import TopicConfig

_LOG = logging.getLogger(__name__)
SUMMARY_THRESHOLD_BYTES = 256 * 1024


@dataclass(kw_only=True)
class RetentionCounters:
    """The totals that retention has deleted since the server started. `records` counts offsets."""

    records: int = 0
    bytes: int = 0


def find_retention_cutoff(
    segments: Sequence[LogSegment], config: TopicConfig, *, synced_offset: int, now_ms: int
) -> int:
    """Return the offset below which whole segments are past the topic's retention, or 0 if none is.

    The active segment expires only by age, and only if it is fully synced. Reading a file's modification time may raise
    OSError.
    """
    cutoff = 0
    remaining_bytes = sum(segment.size for segment in segments)
    for number, segment in enumerate(segments):
        is_active = number + 1 == len(segments)
        too_old = 0 <= config.retention_ms < now_ms - _get_last_write_ms(segment)
        over_size = not is_active and 0 <= config.retention_bytes <= remaining_bytes - segment.size
        if not segment.size or not (too_old or over_size) or (is_active and segment.next_offset != synced_offset):
            break
        cutoff = segment.next_offset
        remaining_bytes -= segment.size
    return cutoff


def _get_last_write_ms(segment: LogSegment) -> int:
    """Return the segment's maximum timestamp, or the file's modification time if its records have no timestamps."""
    return segment.max_timestamp if segment.max_timestamp >= 0 else int(segment.path.stat().st_mtime * 1000)


class LogMaintenance:
    """Runs the maintenance steps periodically. Await `run()` until it is cancelled, then call `close()`."""

    def __init__(self, store: LogStore, settings: LogSettings, clock: Clock) -> None:
        self._store = store
        self._settings = settings
        self._clock = clock
        self._retention_clock = RetentionClock(Path(settings.dir), clock)
        self._thread = ThreadPoolExecutor(1, "log-upkeep")
        self._throttle = compaction.CompactionThrottle(settings.compaction_bytes_per_s)
        self._previous_end_offsets: dict[LogPartition, int] = {}
        self._failures: dict[str, str] = {}
        self.counts = compaction.CompactionCounters()
        self.expired = RetentionCounters()

    @property
    def alerts(self) -> list[str]:
        """The messages for the steps that failed in the last run."""
        return list(self._failures.values())

    async def run(self) -> None:
        """Run maintenance every maintenance_interval_ms until cancelled."""
        while True:
            await asyncio.sleep(self._settings.maintenance_interval_ms / 1000)
            await self.run_once()

    async def run_once(self) -> None:
        """Run all four steps once."""
        now_ms = self._clock.time_us() // 1000
        previous_failures, self._failures = self._failures, {}
        for topic, partition in self._iter_partitions():
            await asyncio.sleep(0)  # Let client requests run between partitions.
            task = f"maintenance of {partition.topic}-{partition.number}"
            try:
                self._maintain_partition(topic, partition, now_ms)
            except (OSError, sqlite3.Error) as error:
                self._record_failure(task, error)
            compaction_task = f"compaction of {partition.topic}-{partition.number}"
            if compaction_task in previous_failures:
                self._failures[compaction_task] = previous_failures[compaction_task]
        self._previous_end_offsets = {partition: partition.next_offset for _, partition in self._iter_partitions()}
        for topic, partition in self._iter_partitions():
            if partition.is_closed() or partition.failure:
                continue
            if topic.config.compact:
                await self._compact(topic, partition)
            elif topic.name == LOG_BATCHES:
                await self._purge_quiet_partition(partition)
        self._store.remove_doomed()

    def _iter_partitions(self) -> Iterator[tuple[LogTopic, LogPartition]]:
        for topic in list(self._store.topics.values()):
            for partition in list(topic.partitions):
                yield topic, partition

    def _record_failure(self, task: str, error: Exception) -> None:
        # SQLite's errors do not name the file.
        where = f"a database in {self._settings.dir}: " if isinstance(error, sqlite3.Error) else ""
        advice = (
            "" if isinstance(error, compaction.CompactionDiskSpaceError) else "check the disk and the space on it; "
        )
        message = f"{task} failed: {where}{error}; {advice}it will be retried"
        if task not in self._failures:
            _LOG.warning("%s", message)
        self._failures[task] = message

    # --- steps 1 to 3 ---------------------------------------------------------------------------------------------

    def _maintain_partition(self, topic: LogTopic, partition: LogPartition, now_ms: int) -> None:
        if partition.failure:
            return
        config = topic.config
        if config.delete:
            self._apply_retention(partition, config, now_ms)
        active = partition.segments[-1]
        if config.compact and 0 <= active.first_timestamp() < now_ms - config.max_compaction_lag_ms:
            partition.roll()
        if (
            self._previous_end_offsets.get(partition) == partition.next_offset
            or partition.unsummarized_bytes >= SUMMARY_THRESHOLD_BYTES
        ):
            partition.checkpoint()
        # Retry deletions that failed earlier because there was no space for a new segment file.
        partition.delete_before(partition.log_start_offset)

    def _apply_retention(self, partition: LogPartition, config: TopicConfig, now_ms: int) -> None:
        if config.retention_ms >= 0:
            now_ms = self._retention_clock.read_trusted_ms()
        cutoff = find_retention_cutoff(partition.segments, config, synced_offset=partition.synced_offset, now_ms=now_ms)
        start = partition.log_start_offset
        if cutoff <= start:
            return
        deleted_bytes = sum(segment.size for segment in partition.segments if segment.next_offset <= cutoff)
        self._store.delete_records(partition.topic, partition.number, cutoff)
        self.expired.records += cutoff - start
        self.expired.bytes += deleted_bytes
        _LOG.info("%s-%d: offsets %d to %d are past their retention", partition.topic, partition.number, start, cutoff)

    # --- step 4 ---------------------------------------------------------------------------------------------------

    async def _purge_quiet_partition(self, partition: LogPartition) -> None:
        """Remove the deleted batches before a partition's only record, which would keep erased data on the disk."""
        segment = partition.segments[0]
        start = partition.log_start_offset
        has_only_record = segment.base_offset < start and start + 1 == segment.next_offset == partition.next_offset
        if not has_only_record or segment.generation or segment.damage or segment not in partition.closed_segments:
            return

        partition.pin_segments([segment])
        try:
            batch = partition.read(start, segment.size, whole_first=True)
            if len(batch) < segment.size:
                purged = await self._run_in_thread(
                    lambda: compaction.rewrite_as_last_batch(segment, batch, self._throttle)
                )
                await self._swap_in(partition, purged)
        except compaction.CompactionStoppedError:
            return
        except (OSError, DecodeError, ProtocolError) as error:
            self._record_failure(f"maintenance of {partition.topic}-{partition.number}", error)
        finally:
            partition.unpin_segments()

    async def _compact(self, topic: LogTopic, partition: LogPartition) -> None:
        """Run compaction passes on one partition until none is due."""
        where = f"{partition.topic}-{partition.number}"
        try:
            while await self._run_compaction_pass(topic, partition):
                _LOG.debug("%s: compaction pass finished, up to offset %d", where, partition.clean_offset)
        except compaction.CompactionStoppedError:
            return
        except (OSError, sqlite3.Error, DecodeError, compaction.CompactionDiskSpaceError) as error:
            if not partition.is_closed():
                self._record_failure(f"compaction of {where}", error)
        else:
            self._failures.pop(f"compaction of {where}", None)

    async def _run_compaction_pass(self, topic: LogTopic, partition: LogPartition) -> bool:
        """Run one pass if it is due, and return True if it completed."""
        now_ms = self._clock.time_us() // 1000
        config = topic.config
        segments = compaction.select_segments(
            partition.closed_segments,
            config,
            clean_offset=partition.clean_offset,
            horizon_ms=partition.horizon_ms,
            now_ms=now_ms,
        )
        if not segments or partition.is_closed():
            return False

        current_pass = compaction.CompactionPass(
            segments=segments,
            clean_offset=partition.clean_offset,
            now_ms=now_ms,
            delete_retention_ms=config.delete_retention_ms,
            remembered=partition.producers.get_base_offsets(),
        )
        partition.pin_segments(segments)
        try:
            keys_max = self._settings.compaction_keys_max
            offset_map = await self._run_in_thread(
                lambda: compaction.build_offset_map(current_pass, keys_max, self._throttle)
            )
            for group in compaction.group_segments(segments, offset_map.end_offset, config.segment_bytes):
                if not await self._compact_group(current_pass, partition, group, offset_map):
                    return False
        finally:
            partition.unpin_segments()

        crash_point("log.compaction.settled")
        if partition.is_closed():
            return False
        # Progress is stored last, so that a crash before this point only repeats the pass.
        self._store.catalog.set_cleaned(
            partition.topic, partition.number, offset_map.end_offset, current_pass.horizon_ms
        )
        crash_point("log.compaction.noted")
        partition.clean_offset = offset_map.end_offset
        partition.horizon_ms = current_pass.horizon_ms

        self.counts.passes += 1
        self.counts.records_removed += current_pass.counts.records_removed
        self.counts.bytes_removed += current_pass.counts.bytes_removed
        self.counts.batches_undecodable += current_pass.counts.batches_undecodable
        return True

    async def _compact_group(
        self,
        current_pass: compaction.CompactionPass,
        partition: LogPartition,
        group: list[LogSegment],
        offset_map: compaction.OffsetMap,
    ) -> bool:
        """Rewrite one group of segments and swap it in. Return False if the partition was closed meanwhile."""
        # The old files stay until the new one is complete, and it may keep all their records.
        needed_bytes = sum(segment.size for segment in group)
        free_bytes = shutil.disk_usage(partition.directory).free
        if free_bytes < needed_bytes:
            raise compaction.CompactionDiskSpaceError(
                f"{needed_bytes} bytes of disk space are needed and {free_bytes} are free; free some space"
            )

        compacted = await self._run_in_thread(
            lambda: compaction.rewrite(current_pass, group, offset_map, self._throttle)
        )
        return await self._swap_in(partition, compacted)

    async def _swap_in(self, partition: LogPartition, compacted: compaction.CompactedSegment | None) -> bool:
        """Let a rewritten file replace its segments. Return False if the partition was closed meanwhile."""
        if partition.is_closed():
            if compacted is not None:
                compacted.discard()
            return False

        if compacted is not None:
            try:
                partition.replace_segments(compacted.old, compacted.segment, compacted.temporary)
            except OSError:
                compacted.discard()
                raise
            crash_point("log.compaction.renamed")
            await self._run_in_thread(compacted.finish_replacement)
        return not partition.is_closed()

    async def _run_in_thread[T](self, step: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, step)

    def close(self) -> None:
        """Stop the compaction thread. Call this after `run()` has ended."""
        self._throttle.stop()
        self._thread.shutdown(wait=True)

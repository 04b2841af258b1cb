"""What the log does by itself, beside its clients: expiry, compaction, seals, and what a full disk left undone.

Every upkeep_interval_ms, in this order:

    1. Topics with retention.ms or retention.bytes lose whole segments from the front; what goes is counted.
    2. Segments of compacted topics are finished when max.compaction.lag.ms asks for it.
    3. Partitions that took nothing since, or SEAL_BYTES and more, are sealed, so that a start has little to scan.
    4. Compacted topics get a pass each, where `compaction.choose` finds it worth it: one after the other, in a thread.

**Delivery**: a log start is in the catalog before its files go. Compaction replaces files by a rename once the new file
is synced, and removes the old ones once the rename is; a pass that fails leaves what was there, raises an alarm, and is
tried again with the next look. **Bounds**: one pass at a time; compaction_keys_max and compaction_bytes_per_s; the loop
itself does a rename for each new file. A group of segments is rewritten only when the disk has room for all of it.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import TypeVar

from edgewater.errors import DecodeError
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point

from . import compaction
from .partition import Partition
from .segment import Segment
from .settings import LogSettings
from .store import Store, Topic
from .topic_config import TopicConfig

__all__ = ["Upkeep", "expired_below"]

_LOG = logging.getLogger(__name__)
T = TypeVar("T")
SEAL_BYTES = 256 * 1024


@dataclass(kw_only=True)
class Expired:
    """What retention has deleted since the start; `records` counts offsets."""

    records: int = 0
    bytes: int = 0


def expired_below(segments: Sequence[Segment], config: TopicConfig, *, synced_offset: int, now_ms: int) -> int:
    """The offset below which whole segments are past the topic's retention; 0 when none is. OSError.

    The last segment goes too when all of it is synced and too old; it is never too much.
    """
    below, left = 0, sum(segment.size for segment in segments)
    for number, segment in enumerate(segments):
        last = number + 1 == len(segments)
        too_old = 0 <= config.retention_ms < now_ms - _written_ms(segment)
        too_much = not last and 0 <= config.retention_bytes <= left - segment.size
        if not segment.size or not (too_old or too_much) or (last and segment.next_offset != synced_offset):
            break
        below = segment.next_offset
        left -= segment.size
    return below


def _written_ms(segment: Segment) -> int:
    """The largest timestamp, or for records without any the time of the last write."""
    return segment.max_timestamp if segment.max_timestamp >= 0 else int(segment.path.stat().st_mtime * 1000)


class Upkeep:
    """See the module. `run` until cancelled, then `close`."""

    def __init__(self, store: Store, settings: LogSettings, clock: Clock) -> None:
        self._store, self._settings, self._clock = store, settings, clock
        self._thread = ThreadPoolExecutor(1, "log-upkeep")
        self._pace = compaction.Pace(settings.compaction_bytes_per_s)
        self._quiet: dict[Partition, int] = {}
        self._failed: dict[str, str] = {}
        self.counts = compaction.Counts()
        self.expired = Expired()

    @property
    def alarms(self) -> list[str]:
        """What could not be done at the last look, in words."""
        return list(self._failed.values())

    async def run(self) -> None:
        """Look now and then, until cancelled."""
        while True:
            await asyncio.sleep(self._settings.upkeep_interval_ms / 1000)
            await self.look()

    async def look(self) -> None:
        """All four steps once."""
        now_ms = self._clock.time_us() // 1000
        failed, self._failed = self._failed, {}
        for topic, partition in self._partitions():
            await asyncio.sleep(0)  # clients go on between two partitions
            what = f"upkeep of {partition.topic}-{partition.number}"
            try:
                self._tidy(topic, partition, now_ms)
            except (OSError, sqlite3.Error) as error:
                self._note_failure(what, error)
            compacting = f"compaction of {partition.topic}-{partition.number}"
            if compacting in failed:
                self._failed[compacting] = failed[compacting]
        self._quiet = {partition: partition.next_offset for _, partition in self._partitions()}
        for topic, partition in self._partitions():
            if topic.config.compact and not partition.is_closed() and not partition.failure:
                await self._compact(topic, partition)
        self._store.remove_doomed()

    def _partitions(self) -> Iterator[tuple[Topic, Partition]]:
        for topic in list(self._store.topics.values()):
            for partition in list(topic.partitions):
                yield topic, partition

    def _note_failure(self, what: str, error: Exception) -> None:
        # SQLite does not say of which file it speaks.
        where = f"a database in {self._settings.dir}: " if isinstance(error, sqlite3.Error) else ""
        step = "" if isinstance(error, compaction.NoRoomError) else "check the disk and the space on it; "
        text = f"{what} failed: {where}{error}; {step}it is tried again"
        if what not in self._failed:
            _LOG.warning("%s", text)
        self._failed[what] = text

    # --- steps 1 to 3 ---------------------------------------------------------------------------------------------

    def _tidy(self, topic: Topic, partition: Partition, now_ms: int) -> None:
        if partition.failure:
            return
        config = topic.config
        if config.delete:
            self._expire(partition, config, now_ms)
        active = partition.segments[-1]
        if config.compact and 0 <= active.first_timestamp() < now_ms - config.max_compaction_lag_ms:
            partition.roll()
        if self._quiet.get(partition) == partition.next_offset or partition.unsealed >= SEAL_BYTES:
            partition.checkpoint()
        # What could not be deleted before, for want of room for one more file.
        partition.delete_before(partition.log_start_offset)

    def _expire(self, partition: Partition, config: TopicConfig, now_ms: int) -> None:
        below = expired_below(partition.segments, config, synced_offset=partition.synced_offset, now_ms=now_ms)
        start = partition.log_start_offset
        if below <= start:
            return
        gone = sum(segment.size for segment in partition.segments if segment.next_offset <= below)
        self._store.delete_records(partition.topic, partition.number, below)
        self.expired.records += below - start
        self.expired.bytes += gone
        _LOG.info("%s-%d: offsets %d to %d are past their retention", partition.topic, partition.number, start, below)

    # --- step 4 ---------------------------------------------------------------------------------------------------

    async def _compact(self, topic: Topic, partition: Partition) -> None:
        """Passes over one partition until there is nothing worth one."""
        where = f"{partition.topic}-{partition.number}"
        try:
            while await self._pass(topic, partition):
                _LOG.debug("%s: a pass of compaction is through, below offset %d", where, partition.clean_offset)
        except compaction.StoppedError:
            return
        except (OSError, sqlite3.Error, DecodeError, compaction.NoRoomError) as error:
            if not partition.is_closed():
                self._note_failure(f"compaction of {where}", error)
        else:
            self._failed.pop(f"compaction of {where}", None)

    async def _pass(self, topic: Topic, partition: Partition) -> bool:
        """One pass; whether there was one."""
        now_ms = self._clock.time_us() // 1000
        config = topic.config
        segments = compaction.choose(
            partition.finished,
            config,
            clean_offset=partition.clean_offset,
            horizon_ms=partition.horizon_ms,
            now_ms=now_ms,
        )
        if not segments or partition.is_closed():
            return False
        work = compaction.Pass(
            segments=segments,
            clean_offset=partition.clean_offset,
            now_ms=now_ms,
            delete_retention_ms=config.delete_retention_ms,
            remembered=partition.producers.batches(),
        )
        partition.hold(segments)
        try:
            keys_max = self._settings.compaction_keys_max
            last = await self._in_thread(lambda: compaction.last_offsets(work, keys_max, self._pace))
            for group in compaction.groups(segments, last.end_offset, config.segment_bytes):
                if not await self._clean(work, partition, group, last):
                    return False
        finally:
            partition.release()
        crash_point("log.compaction.settled")
        if partition.is_closed():
            return False
        self._store.catalog.set_cleaned(partition.topic, partition.number, last.end_offset, work.horizon_ms)
        crash_point("log.compaction.noted")
        partition.clean_offset, partition.horizon_ms = last.end_offset, work.horizon_ms
        self.counts.passes += 1
        self.counts.records_removed += work.counts.records_removed
        self.counts.bytes_removed += work.counts.bytes_removed
        self.counts.batches_undecodable += work.counts.batches_undecodable
        return True

    async def _clean(
        self, work: compaction.Pass, partition: Partition, group: list[Segment], last: compaction.LastOffsets
    ) -> bool:
        """Rewrite one group and put it in place; False when the partition was closed meanwhile."""
        needed = sum(segment.size for segment in group)
        free = shutil.disk_usage(partition.directory).free
        if free < needed:
            raise compaction.NoRoomError(f"{needed} bytes of room are needed and {free} are free; free some space")
        cleaned = await self._in_thread(lambda: compaction.rewrite(work, group, last, self._pace))
        if partition.is_closed():
            if cleaned is not None:
                cleaned.discard()
            return False
        if cleaned is not None:
            try:
                partition.replace(cleaned.old, cleaned.segment, cleaned.temporary)
            except OSError:
                cleaned.discard()
                raise
            crash_point("log.compaction.renamed")
            await self._in_thread(cleaned.settle)
        return not partition.is_closed()

    async def _in_thread(self, step: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, step)

    def close(self) -> None:
        """End the thread; call it when `run` has ended."""
        self._pace.stop()
        self._thread.shutdown(wait=True)

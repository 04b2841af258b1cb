"""All topics and partitions of the log, stored in a directory that one process locks.

Guarantees: a topic exists once its catalog transaction is synced. Its directories are created afterwards, or at the
next start after a crash. Deleting a topic also updates the catalog first and the directories second.

Limits: there are at most partitions_max partitions. At bytes_max, appends other than the bridges' checkpoints are
rejected with a retriable error. Active segments use only a fraction of bytes_max, so that deletions free space.
"""

import contextlib
import fcntl
import logging
import os
import re
import shutil
import sqlite3
import uuid
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Self

from edgewater.errors import DecodeError, StopError
from edgewater.protocol.topics import LOG_CHECKPOINTS
from edgewater.system.crash_points import crash_point
from edgewater.system.files.durable_folders import make_folder, sync_folder
from edgewater.text.plurals import count_of

from .batch_records import count_missing_keys
from .batches import BatchHeader, Buffer, validate_batch
from .catalog import OffsetStore, TopicCatalog, TopicRow
from .damage import describe_damage, format_repair_advice
from .error_codes import ErrorCode, ProtocolError
from .group_commit import GroupCommitter
from .partition import LogPartition, SegmentUsage
from .producers import AppendedBatch
from .settings import LogSettings
from .topic_config import TopicConfig, check_configs

_LOG = logging.getLogger(__name__)
_ACTIVE_SEGMENTS_DIVISOR = 4
"""Active segments cannot be deleted, so together they are limited to bytes_max divided by this number."""
_SEGMENT_BYTES_MIN = 4096
_DAMAGE_SHOWN = 5
_TOPIC_NAME = re.compile(r"[a-zA-Z0-9._-]{1,249}")


@dataclass
class LogTopic:
    """An open topic. `configs` holds its own settings as strings, and `config` the effective, parsed values."""

    name: str
    id: uuid.UUID
    configs: dict[str, str]
    config: TopicConfig
    partitions: list[LogPartition] = field(default_factory=list)


class LogStore:
    """The log's persistent state. Use it only from the event loop; only the syncs run in another thread."""

    def __init__(
        self, settings: LogSettings, durability: GroupCommitter, on_scanned: Callable[[], None] = lambda: None
    ) -> None:
        self._on_scanned = on_scanned
        self._settings = settings
        self._committer = durability
        self._directory = settings.dir
        make_folder(self._directory)
        self._lock = lock_directory(self._directory)

        self.usage = SegmentUsage()
        self.topics: dict[str, LogTopic] = {}
        self.appends = 0
        self.bytes_cut = 0
        self.bytes_scanned = 0
        self.set_aside = 0

        try:
            self.catalog = TopicCatalog(self._directory)
            self.offsets = OffsetStore(self._directory)
            self.remove_doomed()
            rows = self.catalog.load_topics()
        except sqlite3.OperationalError as error:
            raise StopError(
                f"the databases in {self._directory} cannot be used: {error}; free some space or check the disk, then "
                "start"
            ) from None

        for row in rows:
            self._open_topic(row)
        self._update_segment_limits()
        sync_folder(self._directory)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    @property
    def partition_count(self) -> int:
        """The number of partitions of all topics."""
        return sum(len(topic.partitions) for topic in self.topics.values())

    @property
    def failures(self) -> list[str]:
        """The error messages of the partitions and databases that have failed or whose last write failed."""
        partition_errors = [
            partition.failure or partition.write_error
            for topic in self.topics.values()
            for partition in topic.partitions
            if partition.failure or partition.write_error
        ]
        return partition_errors + [
            database.write_error for database in (self.catalog, self.offsets) if database.write_error
        ]

    def describe_damage(self) -> list[str]:
        """Return a message with the way out for each of the first damaged ranges that recovery or reads have found."""
        problems = [
            describe_damage(partition.directory, offsets)
            for topic in self.topics.values()
            for partition in topic.partitions
            for offsets in partition.damaged_offsets
        ]
        return [f"{problem}; {format_repair_advice(self._directory)}" for problem in problems[:_DAMAGE_SHOWN]]

    @property
    def full(self) -> bool:
        """Whether `bytes_max` is reached."""
        return 0 < self._settings.bytes_max <= self.usage.bytes

    def remove_doomed(self) -> None:
        """Remove the directories of deleted topics. After an error, the next call tries again."""
        try:
            pending = self.catalog.list_pending_removals()
            for name in pending:
                crash_point("log.topic.remove.before")
                shutil.rmtree(self._directory / name, ignore_errors=True)
            removed = [name for name in pending if not (self._directory / name).exists()]
            if removed:
                crash_point("log.topic.remove.gone")
                # Sync first: a directory that reappeared after a power loss would no longer be listed for removal.
                sync_folder(self._directory)
                self.catalog.mark_removed(removed)
                crash_point("log.topic.remove.after")
        except (OSError, sqlite3.OperationalError) as error:
            _LOG.warning(
                "cannot remove deleted topics from %s: %s; check the disk; it will be retried",
                self._directory,
                error,
            )

    def _open_topic(self, row: TopicRow) -> LogTopic:
        config = TopicConfig.from_configs(row.configs, self._settings)
        topic = self.topics[row.name] = LogTopic(row.name, row.id, row.configs, config)
        for number in range(row.partitions):
            self._open_partition(topic, number, row.log_starts.get(number, 0))
            partition = topic.partitions[number]
            partition.clean_offset, partition.horizon_ms = row.cleaned.get(number, (0, 0))
        return topic

    def _open_partition(self, topic: LogTopic, number: int, log_start_offset: int) -> None:
        partition = LogPartition(
            self._directory / f"{topic.name}-{number}",
            topic.name,
            number,
            log_start_offset=log_start_offset,
            segment_bytes=topic.config.segment_bytes,
            usage=self.usage,
            on_scanned=self._on_scanned,
        )
        partition.mark_dirty = self._committer.mark_dirty
        topic.partitions.append(partition)
        partition.delete_before(partition.log_start_offset)

        self.bytes_cut += partition.bytes_cut
        self.bytes_scanned += partition.bytes_scanned
        self.set_aside += partition.set_aside
        if partition.bytes_cut:
            where = f"{topic.name}-{number}"
            _LOG.warning("%s: truncated %d bytes of incomplete or corrupt batches", where, partition.bytes_cut)
        if partition.set_aside:
            _LOG.error(
                "%s-%d: %s set aside as .cut after a damaged segment",
                topic.name,
                number,
                count_of(partition.set_aside, "file"),
            )

    def _update_segment_limits(self) -> None:
        """Set each partition's segment size and time span from its topic's settings and its share of bytes_max."""
        share_bytes = self._settings.bytes_max // (_ACTIVE_SEGMENTS_DIVISOR * max(1, self.partition_count))
        for topic in self.topics.values():
            size = topic.config.segment_bytes
            if self._settings.bytes_max:
                size = min(size, max(share_bytes, _SEGMENT_BYTES_MIN))
            for partition in topic.partitions:
                partition.segment_bytes = size
                partition.segment_ms = topic.config.segment_ms

    def topic(self, name: str) -> LogTopic:
        """Return the topic. Raise ProtocolError (UNKNOWN_TOPIC_OR_PARTITION) if it does not exist."""
        topic = self.topics.get(name)
        if topic is None:
            raise ProtocolError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name[:100]!r}")
        return topic

    def partition(self, name: str, number: int) -> LogPartition:
        """Return the partition. Raise ProtocolError (UNKNOWN_TOPIC_OR_PARTITION) if it does not exist."""
        topic = self.topic(name)
        if not 0 <= number < len(topic.partitions):
            raise ProtocolError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"topic {name} has no partition {number}")
        return topic.partitions[number]

    def append(self, name: str, number: int, batch: Buffer, now_ms: int) -> tuple[LogPartition, AppendedBatch]:
        """Validate and append one batch from a producer. Raise ProtocolError if it is rejected."""
        partition = self.partition(name, number)
        config = self.topics[name].config
        if len(batch) > config.message_bytes_max:
            message = f"batch of {len(batch)} bytes exceeds max.message.bytes of {config.message_bytes_max}; send less"
            raise ProtocolError(ErrorCode.MESSAGE_TOO_LARGE, message)
        header: BatchHeader = validate_batch(batch)
        if config.compact:
            _check_keys(name, header, batch)
        # Records are only deleted up to a checkpoint, so refusing one would keep the log full for ever.
        if self.full and name != LOG_CHECKPOINTS:
            message = (
                f"{self.usage.bytes} bytes reach bytes_max of {self._settings.bytes_max}; delete records or raise it"
            )
            raise ProtocolError(ErrorCode.KAFKA_STORAGE_ERROR, message)
        appended = partition.append(header, batch, now_ms if config.log_append_time else None)
        self.appends += 1
        return partition, appended

    def check_topic(self, name: str, partitions: int, configs: Mapping[str, str | None]) -> dict[str, str]:
        """Return the validated settings for a new topic. Raise ProtocolError if the topic cannot be created."""
        if not _TOPIC_NAME.fullmatch(name) or name in {".", ".."}:
            message = f"topic {name[:100]!r}: use 1 to 249 of the characters a-z A-Z 0-9 . _ -"
            raise ProtocolError(ErrorCode.INVALID_TOPIC_EXCEPTION, message)
        if name in self.topics:
            raise ProtocolError(ErrorCode.TOPIC_ALREADY_EXISTS, f"topic {name} exists already")
        self._check_partitions(partitions)
        checked = check_configs(configs)
        for number in range(partitions):
            if (self._directory / f"{name}-{number}").exists():
                message = f"directory {name}-{number} already exists; move it out of the log's directory"
                raise ProtocolError(ErrorCode.KAFKA_STORAGE_ERROR, message)
        return checked

    def _check_partitions(self, added: int) -> None:
        if added < 1:
            raise ProtocolError(ErrorCode.INVALID_PARTITIONS, f"invalid partition count {added}; use 1 or more")
        if self.partition_count + added > self._settings.partitions_max:
            limit = self._settings.partitions_max
            message = f"{count_of(self.partition_count, 'partition')} and {added} more exceed partitions_max of {limit}"
            raise ProtocolError(ErrorCode.POLICY_VIOLATION, message)

    def create_topic(self, name: str, partitions: int, configs: Mapping[str, str | None]) -> LogTopic:
        """Create a topic. It is durable when this returns."""
        checked = self.check_topic(name, partitions, configs)
        crash_point("log.topic.create.before")
        # A crash may have left committed offsets of an earlier topic with this name. Consumers would skip the new
        # topic's first records.
        self.offsets.delete_topic(name)
        row = self.catalog.create_topic(name, partitions, checked)
        crash_point("log.topic.create.noted")
        try:
            topic = self._open_topic(row)
            sync_folder(self._directory)
        except OSError:
            # Undo the partial creation. If the catalog cannot be written either, the next start completes the topic.
            self.delete_topic(name)
            raise
        self._update_segment_limits()
        crash_point("log.topic.create.after")
        return topic

    def check_more_partitions(self, name: str, count: int) -> None:
        """Raise ProtocolError unless the topic can grow to `count` partitions."""
        current = len(self.topic(name).partitions)
        if count <= current:
            message = (
                f"topic {name} already has {count_of(current, 'partition')}; use {current + 1} or more, not {count}"
            )
            raise ProtocolError(ErrorCode.INVALID_PARTITIONS, message)
        self._check_partitions(count - current)

    def create_partitions(self, name: str, count: int) -> None:
        """Increase the topic's partition count to `count`."""
        self.check_more_partitions(name, count)
        crash_point("log.topic.grow.before")
        self.catalog.set_partitions(name, count)
        crash_point("log.topic.grow.noted")
        topic = self.topics[name]
        for number in range(len(topic.partitions), count):
            self._open_partition(topic, number, 0)
        self._update_segment_limits()
        sync_folder(self._directory)
        crash_point("log.topic.grow.after")

    def set_configs(self, name: str, configs: Mapping[str, str]) -> None:
        """Replace the topic's own settings. They apply from the next append."""
        topic = self.topic(name)
        checked = check_configs(configs)
        self.catalog.set_configs(name, checked)
        topic.config = TopicConfig.from_configs(checked, self._settings)
        topic.configs = checked
        self._update_segment_limits()

    def delete_topic(self, name: str) -> None:
        """Delete the topic, its records and its committed offsets."""
        topic = self.topic(name)
        crash_point("log.topic.delete.before")
        self.catalog.delete_topic(name, [partition.directory.name for partition in topic.partitions])
        crash_point("log.topic.delete.noted")
        # Stop appends now, even if a later step fails. The next maintenance run then removes the directories.
        del self.topics[name]
        for partition in topic.partitions:
            partition.close()
        self.offsets.delete_topic(name)
        crash_point("log.topic.delete.after")
        self.remove_doomed()

    def delete_records(self, name: str, number: int, offset: int) -> int:
        """Durably delete the records below `offset` (-1: all synced records), and return the new log start offset."""
        partition = self.partition(name, number)
        if not self.topics[name].config.delete:
            message = f"cleanup.policy of topic {name} lacks delete, so its records cannot be deleted by offset"
            raise ProtocolError(ErrorCode.POLICY_VIOLATION, message)
        new_start = partition.synced_offset if offset == -1 else offset
        if not 0 <= new_start <= partition.synced_offset:
            message = f"offset {new_start} is beyond the synced end {partition.synced_offset} of {name}-{number}"
            raise ProtocolError(ErrorCode.OFFSET_OUT_OF_RANGE, message)
        if new_start > partition.log_start_offset:
            crash_point("log.delete.before")
            self.catalog.set_log_start(name, number, new_start)
            crash_point("log.delete.noted")
            partition.delete_before(new_start)
        return partition.log_start_offset

    def close(self) -> None:
        """Write the segment summaries and close all files. Call this after `GroupCommitter.drain()`."""
        for topic in self.topics.values():
            for partition in topic.partitions:
                partition.checkpoint()
                partition.close()
        self.catalog.close()
        self.offsets.close()
        os.close(self._lock)


def _check_keys(topic: str, header: BatchHeader, batch: Buffer) -> None:
    """Raise ProtocolError (INVALID_RECORD) unless every record has a key, which a compacted topic requires."""
    try:
        missing = count_missing_keys(header, bytes(batch))
    except DecodeError as error:
        raise ProtocolError(ErrorCode.INVALID_RECORD, f"topic {topic} is compacted, and {error}") from None
    if missing:
        message = f"topic {topic} is compacted and {missing} of {header.records} records have no key; give each a key"
        raise ProtocolError(ErrorCode.INVALID_RECORD, message)


def lock_directory(directory: Path) -> int:
    """Lock the directory and return the lock's descriptor. The lock is released however the process exits."""
    descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o640)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        holder = os.pread(descriptor, 20, 0).decode("ascii", "replace").strip()
        os.close(descriptor)
        message = f"log directory {directory} is in use by process {holder}; stop that process, or use another --dir"
        raise StopError(message) from None
    # The pid is only for other processes' error messages, so a full disk must not prevent startup.
    with contextlib.suppress(OSError):
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
    return descriptor

"""Decide when a bridge writes a checkpoint of a partition, and delete the older checkpoints.

Guarantees: a checkpoint contains only the deduplication state. It is written after verifying that the message log still
has the last record of that state.

A bridge receives no messages while it queries the log. It therefore remembers the positions of its checkpoints instead
of reading them back.
"""

import logging
from collections import deque
from collections.abc import Callable

from edgewater.errors import LimitError, RetryError
from edgewater.limits import CHECKPOINT_BYTES_MAX
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.system.crash_points import crash_point
from stream_jobs.checkpoints.parts import split_checkpoint
from stream_jobs.checkpoints.records import CHECKPOINTS_KEPT, encode_checkpoint
from stream_jobs.checkpoints.restore import RestoredPartition
from stream_jobs.kafka.client import LogChangedError, Producer
from stream_jobs.kafka.log_clients import ServiceLogClient

from .counters import BridgeCounters
from .in_flight import AppendResult
from .partition_reader import PartitionReader
from .settings import BridgeSettings

_log = logging.getLogger(__name__)

STEP_BYTES = 100_000
"""For each this many bytes of the last checkpoint, the next one waits for a further `checkpoint_records` records.

A checkpoint has every device. At a fixed number of records, its cost would grow with the square of the fleet's size.
"""
FOLLOW_RECORDS_MAX = 10_000
FOLLOWED_INTERVALS = 10
"""A few records of other writers wait this many intervals for their checkpoint, which spares a small site's flash."""


class CheckpointScheduler:
    """Writes the checkpoints of one partition. `offset` is the offset that the latest checkpoint covers."""

    def __init__(self, reader: PartitionReader, settings: BridgeSettings, counters: BridgeCounters) -> None:
        self._reader = reader
        self._settings = settings
        self._counters = counters
        self.offset = 0
        self._written_at_s = 0.0
        self._followed_at_s = 0.0
        self._followed_records = 0
        """How many of the records after `offset` were read by `follow_other_writers()`."""
        self._records_due = settings.checkpoint_records
        self._in_flight = 0
        """The number of records of the current checkpoint whose results are still to come."""
        self._results: list[AppendResult] = []
        self._positions: deque[int] = deque(maxlen=CHECKPOINTS_KEPT)
        """The offsets of the most recent checkpoints in the checkpoint topic."""

    def on_restored(self, restored: RestoredPartition, now_s: float) -> None:
        """Restart the schedule after the partition was restored from a checkpoint or read from its start."""
        self.offset = restored.dedup.next_offset - restored.records_read
        self._written_at_s = self._followed_at_s = now_s
        self._followed_records = 0
        self._positions.clear()
        self._positions.extend(restored.checkpoints)

    def is_follow_due(self, now_s: float) -> bool:
        """Return True if it is time to call `follow_other_writers()`."""
        state = self._reader.state
        if state is None or state.sessions_in_flight:
            return False  # The result of an append makes the bridge read all earlier records anyway.
        return now_s - self._followed_at_s >= self._settings.checkpoint_interval_s

    def follow_other_writers(self, client: ServiceLogClient, now_s: float) -> None:
        """Read what mappings and other bridges have appended, because the log is only trimmed up to a checkpoint.

        One call reads at most FOLLOW_RECORDS_MAX records. The next is due at once if there are more.
        """
        reader = self._reader
        assert reader.state is not None
        next_offset = reader.state.dedup.next_offset
        end = client.end(LOG_BATCHES, reader.number)
        until = min(end, next_offset + FOLLOW_RECORDS_MAX)

        if until != next_offset:
            reader.read_back(until)
            self._followed_records += until - next_offset
        if until == end:
            self.postpone_following(now_s)

    def postpone_following(self, now_s: float) -> None:
        self._followed_at_s = now_s

    def is_due(self, now_s: float, *, all_changed: bool) -> bool:
        """Return True if a checkpoint should be written now. With `all_changed`, any new record is enough."""
        if self._reader.state is None or self._in_flight:
            return False
        records = self._reader.state.dedup.next_offset - self.offset
        intervals = FOLLOWED_INTERVALS if records == self._followed_records else 1
        overdue = now_s - self._written_at_s >= intervals * self._settings.checkpoint_interval_s
        return bool(records and (all_changed or overdue or records >= self._records_due))

    def write(self, client: ServiceLogClient, now_s: float, append: Callable[[bytes], None]) -> None:
        """Start writing a checkpoint by calling `append` for each record. Pass the results to `on_append_result()`.

        Raise LogChangedError if the log no longer matches the deduplication state.
        """
        reader = self._reader
        state = reader.state
        assert state is not None
        self._written_at_s = now_s

        if client.topic_id(LOG_BATCHES) != reader.topic_id:
            raise LogChangedError(f"{LOG_BATCHES} was recreated while the bridge was running")
        # This reads nothing new. It verifies that the log still has the last record of the state.
        reader.read_back(state.dedup.next_offset)

        value = self._encode_checkpoint(reader.topic_id, state.dedup, reader.last_crc)
        size = CHECKPOINT_BYTES_MAX if value is None else len(value)
        self._records_due = self._settings.checkpoint_records * (1 + size // STEP_BYTES)

        if value is not None:
            crash_point("bridge.checkpoint.before")
            records = self._split(value)
            self._in_flight = len(records)
            self.offset = state.dedup.next_offset
            self._followed_records = 0
            for record in records:
                append(record)

    def replace_all(self, client: ServiceLogClient, producer: Producer, restored: RestoredPartition) -> None:
        """Write a checkpoint and delete all earlier ones, which date from before the log was truncated or recreated."""
        partition = self._reader.number
        value = self._encode_checkpoint(restored.topic_id, restored.dedup, restored.last_crc)
        if value is None:
            return  # The stale checkpoints stay. They are recognized by the checksum of their last record.

        crash_point("bridge.replace.before")
        offsets = [producer.append_now(LOG_CHECKPOINTS, partition, None, record) for record in self._split(value)]
        crash_point("bridge.replace.written")
        client.delete_records(LOG_CHECKPOINTS, partition, min(offsets))
        crash_point("bridge.replace.after")

    def _split(self, value: bytes) -> list[bytes]:
        return split_checkpoint(value, self._settings.kafka_client.record_bytes_max)

    def _encode_checkpoint(self, topic_id: str, dedup: PartitionDedup, last_crc: int | None) -> bytes | None:
        try:
            return encode_checkpoint(topic_id, dedup, last_crc)
        except LimitError as error:
            self._counters.alert(f"partition {self._reader.number} cannot be checkpointed: {error}")
            return None

    def on_append_result(self, client: ServiceLogClient | None, result: AppendResult) -> None:
        """Handle the result of an append. Once the checkpoint is complete, delete all but the last CHECKPOINTS_KEPT.

        `client` is None while the log is disconnected.
        """
        self._results.append(result)
        self._in_flight -= 1
        if self._in_flight:
            return

        results, self._results = self._results, []
        if client is None or any(part.error is not None for part in results):
            self.offset = 0  # No record counts as covered, so a checkpoint becomes due again.
            return
        crash_point("bridge.checkpoint.after")
        self._counters.checkpoints += 1

        position = min(part.offset for part in results)
        if position < 0:
            return  # The checkpoint is durable, but its offset is unknown.
        has_older = len(self._positions) == CHECKPOINTS_KEPT
        self._positions.append(position)
        if not has_older:
            return

        try:
            client.delete_records(LOG_CHECKPOINTS, self._reader.number, self._positions[0])
            crash_point("bridge.checkpoint.deleted")
        except (RetryError, LogChangedError) as failure:
            _log.info("could not delete older checkpoints of partition %d: %s", self._reader.number, failure)

"""When a bridge writes a partition's checkpoint, and which older ones it deletes.

**Delivery**: a checkpoint is written from the dedup state only, after the log was asked whether it still has the last
record in it. **Bounds**: a bridge takes no messages while it asks the log, so it remembers where its checkpoints are
instead of reading them.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable

from edgewater.errors import LimitError, RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.system.crash_points import crash_point
from stream_jobs.checkpoints.records import CHECKPOINTS_KEPT, encode_checkpoint
from stream_jobs.checkpoints.restore import Restored
from stream_jobs.kafka_client import LogChangedError, Producer

from .counters import Tally
from .in_flight import Answered
from .log_connections import Client
from .partition_reader import FollowedPartition
from .settings import BridgeSettings

__all__ = ["PartitionCheckpoints"]

_log = logging.getLogger(__name__)


class PartitionCheckpoints:
    """The checkpoints of one partition. `offset` is that of the last one."""

    def __init__(self, part: FollowedPartition, settings: BridgeSettings, tally: Tally) -> None:
        self._part = part
        self._settings = settings
        self._tally = tally
        self.offset = 0
        self._written_at_s = 0.0
        self._under_way = False
        self._kept: deque[int] = deque(maxlen=CHECKPOINTS_KEPT)
        """Where in their topic the last ones are."""

    def taken_up(self, found: Restored, now_s: float) -> None:
        """The partition was taken up from a checkpoint, or from its beginning."""
        self.offset, self._written_at_s = found.dedup.next_offset - found.records_read, now_s
        self._kept.clear()
        self._kept.extend(found.checkpoints)

    def due(self, now_s: float, *, all_changed: bool) -> bool:
        """Whether it is time for the next (`all_changed`: whether anything came since the last)."""
        if self._part.bridge is None or self._under_way:
            return False
        records = self._part.bridge.dedup.next_offset - self.offset
        late = now_s - self._written_at_s >= self._settings.checkpoint_interval_s
        return bool(records and (all_changed or late or records >= self._settings.checkpoint_records))

    def write(self, client: Client, now_s: float, append: Callable[[bytes], None]) -> None:
        """Write one; `append` starts the append, and `answered` is told how it went. LogChangedError where the log is
        not the one that the dedup state is of."""
        part, bridge = self._part, self._part.bridge
        assert bridge is not None
        self._written_at_s = now_s
        if client.topic_id(LOG_BATCHES) != part.topic_id:
            raise LogChangedError(f"{LOG_BATCHES} was made anew while the bridge was running")
        part.read_back(bridge.dedup.next_offset)
        value = self._encoded(part.topic_id, bridge.dedup, part.last_crc)
        if value is not None:
            crash_point("bridge.checkpoint.before")
            self._under_way = True
            self.offset = bridge.dedup.next_offset
            append(value)

    def replace(self, client: Client, producer: Producer, found: Restored) -> None:
        """Write one in the place of all that there are, which are of another history of the log."""
        number = self._part.number
        value = self._encoded(found.topic_id, found.dedup, found.last_crc)
        if value is None:
            return  # those of the other history stay, and are told apart by their last record
        crash_point("bridge.replace.before")
        position = producer.append_now(LOG_CHECKPOINTS, number, None, value)
        crash_point("bridge.replace.written")
        client.delete_records(LOG_CHECKPOINTS, number, position)
        crash_point("bridge.replace.after")

    def _encoded(self, topic_id: str, dedup: PartitionDedup, last_crc: int | None) -> bytes | None:
        try:
            return encode_checkpoint(topic_id, dedup, last_crc)
        except LimitError as error:
            self._tally.alarm(f"partition {self._part.number} cannot be checkpointed: {error}")
            return None

    def answered(self, client: Client | None, answer: Answered) -> None:
        """The checkpoint is durable, or failed; the ones before the last CHECKPOINTS_KEPT go. `client` is None where
        the log is not connected."""
        self._under_way = False
        if answer.error is not None or client is None:
            self.offset = 0
            return
        crash_point("bridge.checkpoint.after")
        self._tally.checkpoints += 1
        if answer.offset < 0:
            return  # durable, but nobody knows where
        older = len(self._kept) == CHECKPOINTS_KEPT
        self._kept.append(answer.offset)
        if not older:
            return
        try:
            client.delete_records(LOG_CHECKPOINTS, self._part.number, self._kept[0])
            crash_point("bridge.checkpoint.deleted")
        except (RetryError, LogChangedError) as failure:
            _log.info("older checkpoints of partition %d stay for now: %s", self._part.number, failure)

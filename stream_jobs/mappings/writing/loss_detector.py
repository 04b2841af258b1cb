"""Notice at a new connection that the message log has lost records which it had acknowledged."""

from __future__ import annotations

from edgewater.protocol.topics import LOG_BATCHES

from .shard_placement import WatcherLogClient

__all__ = ["LossDetector"]


class LossDetector:
    """Remembers the id of the batch topic, and how long each of its partitions must be."""

    def __init__(self) -> None:
        self.topic_id = ""
        self._ends: dict[int, int] = {}

    def note_durable(self, partition: int, offset: int) -> None:
        self._ends[partition] = max(self._ends.get(partition, 0), offset + 1)

    def detect_loss(self, client: WatcherLogClient) -> bool:
        """Return True if the log was recreated or truncated since the last call."""
        topic_id = client.topic_id(LOG_BATCHES)
        is_truncated = any(client.offsets(LOG_BATCHES, partition)[1] < end for partition, end in self._ends.items())
        has_lost_records = bool(self.topic_id) and (topic_id != self.topic_id or is_truncated)

        self.topic_id = topic_id
        if has_lost_records:
            self._ends.clear()
        return has_lost_records

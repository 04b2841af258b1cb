"""Notice at a new connection that the message log has lost records which it had acknowledged."""

from typing import NamedTuple

from edgewater.errors import RetryError
from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.kafka.client import LogChangedError

from .shard_placement import WatcherLogClient


class DurableBatch(NamedTuple):
    offset: int
    epoch: int


class LossDetector:
    """Remembers the id of the batch topic, and how long each of its partitions must be."""

    def __init__(self, topic_id: str = "", last_batches: dict[int, DurableBatch] | None = None) -> None:
        """The arguments are the attributes of an earlier process's detector."""
        self.topic_id = topic_id
        self.last_batches = last_batches or {}
        self._ends = {partition: batch.offset + 1 for partition, batch in self.last_batches.items()}
        self._is_restored = bool(last_batches)

    def note_durable(self, partition: int, offset: int, epoch: int | None) -> None:
        """Only a batch has an `epoch`."""
        self._ends[partition] = max(self._ends.get(partition, 0), offset + 1)
        if epoch is not None:
            self.last_batches[partition] = DurableBatch(offset, epoch)

    def detect_loss(self, client: WatcherLogClient) -> bool:
        """Return True if the log was recreated or truncated since the last call."""
        topic_id = client.topic_id(LOG_BATCHES)
        # The id comes first, because a new topic may lack some of the partitions.
        has_lost_records = bool(self.topic_id) and (topic_id != self.topic_id or self._is_truncated(client))

        self.topic_id = topic_id
        self._is_restored = False
        if has_lost_records:
            self._ends.clear()
            self.last_batches.clear()
        return has_lost_records

    def _is_truncated(self, client: WatcherLogClient) -> bool:
        if any(client.offsets(LOG_BATCHES, partition)[1] < end for partition, end in self._ends.items()):
            return True
        if not self._is_restored:
            return False
        # Between two processes, a repair or other writers may have filled the lost offsets.
        return any(_is_replaced(client, partition, batch) for partition, batch in self.last_batches.items())


def _is_replaced(client: WatcherLogClient, partition: int, batch: DurableBatch) -> bool:
    start, _ = client.offsets(LOG_BATCHES, partition)
    if batch.offset < start:
        return False  # It was trimmed.
    try:
        records = list(client.read(LOG_BATCHES, partition, batch.offset, batch.offset + 1))
    except LogChangedError as error:
        raise RetryError(f"{error}; reading it again") from None

    headers = [try_decode_header(record.value)[0] for record in records]
    return not any(header is not None and header.epoch == batch.epoch for header in headers)
